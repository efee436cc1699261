"""Old files of a standalone commitlog: which go, when, and what holds them back."""

import asyncio
import errno
import os
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.retention.cleaning.cleaner import REQUESTED_CHECKS
from ledgermq.broker.retention.cleaning.standalone import ReadsUnderWay, StandaloneCleaner
from ledgermq.broker.retention.room.gauge import Sources
from ledgermq.dledger.errors import StorageError
from ledgermq.dledger.host import Host
from ledgermq.dledger.store.segments import Segments
from tests.support import until
from tests.support.disks import FaultyDisk, disk_at

SIZE = 4096
HOUR_MS = 3_600_000
NOW_MS = 1_700_000_000_000


class Log:
    """Files of one size, and the reports about them."""

    def __init__(self, folder: Path, ages_h: list[float], **config: Any) -> None:
        self.disk = FaultyDisk()
        self.segments = Segments(folder, SIZE, disk=self.disk)
        self.now_ms, self.mono_ms, self.hour, self.used_ratio = NOW_MS, 0, 4, 0.1
        for n, age in enumerate(ages_h):
            self.segments.write(n * SIZE, b"x")
            written_s = (NOW_MS - age * HOUR_MS) / 1000
            os.utime(self.segments.path_of(n * SIZE), (written_s, written_s))
        self.dispatched = len(ages_h) * SIZE
        self.begins: list[int] = []
        self.stops: list[Exception] = []
        self.pauses: list[float] = []
        self.reads = ReadsUnderWay(SIZE)
        # How much a removed file empties the disk.
        self.share = 0.0
        self.disk_bytes = 100 * SIZE
        self.retention = StandaloneCleaner(
            self,
            BrokerConfig(store_path_root_dir=folder, mapped_file_size_commit_log=SIZE, **config),
            Host(wall_ms=lambda: self.now_ms, mono_ms=lambda: self.mono_ms),
            read_disks=lambda: disk_at(self.used_ratio, self.disk_bytes),
            sources=Sources(
                lambda: (min(self.segments.bases, default=0), self.dispatched),
                lambda: self.dispatched,
            ),
            save_soon=lambda: None,
            dispatched=lambda: self.dispatched,
            on_begin_moved=self._moved,
            on_stop=self.stops.append,
            reads=self.reads,
            hour_of=lambda _: self.hour,
            pause=self._pause,
        )

    def drop_below(self, base: int) -> None:
        self.segments.drop_below(base)

    def _moved(self, begin: int) -> None:
        assert min(self.segments.bases) == begin
        self.begins.append(begin)
        self.used_ratio -= self.share

    async def _pause(self, seconds: float) -> None:
        self.pauses.append(seconds)
        await asyncio.sleep(0)

    async def gone(self) -> int:
        """How many files one look removes."""
        before = len(self.segments.bases)
        await self.retention.check()
        names = sorted(p.name for p in self.segments.folder.glob("0*"))
        assert names == [f"{base:020d}" for base in self.segments.bases]
        return before - len(self.segments.bases)


async def test_expired_files_are_removed_one_by_one(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 80, 72, 71, 0])
    assert await log.gone() == 3
    assert log.begins == [SIZE, 2 * SIZE, 3 * SIZE]
    assert log.pauses == [0.1, 0.1, 0.1]
    assert log.segments.read(0, 1) == b""
    assert log.segments.read(3 * SIZE, 1) == b"x"


async def test_a_clock_that_jumps_costs_no_young_file(tmp_path: Path) -> None:
    log = Log(tmp_path, [60, 1, 0])
    log.now_ms += 96 * HOUR_MS
    assert await log.gone() == 0
    log.now_ms += 12 * HOUR_MS
    log.mono_ms += 12 * HOUR_MS
    assert await log.gone() == 1


async def test_full_disk_removes_expired_files_at_any_hour(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 80, 1, 0], delete_when=("04", "16"))
    log.hour, log.used_ratio = 5, 0.75
    assert await log.gone() == 0
    log.used_ratio = 0.76
    assert await log.gone() == 2
    log.hour = 16
    assert await log.gone() == 0


@pytest.mark.parametrize(
    ("batch", "gone"), [pytest.param(10, 10, id="ten"), pytest.param(3, 3, id="three")]
)
async def test_one_check_removes_limited_number_of_files(
    tmp_path: Path, batch: int, gone: int
) -> None:
    log = Log(tmp_path, [99.0] * 12, delete_file_batch_max=batch)
    assert await log.gone() == gone
    assert await log.gone() == min(batch, 11 - gone)


async def test_forced_removal_stops_once_there_is_room(tmp_path: Path) -> None:
    log = Log(tmp_path, [1.0] * 8)
    # The spare file takes a hundredth of the disk, and causes no removal.
    log.hour, log.used_ratio, log.share = 5, 0.88, 0.01
    assert await log.gone() == 2
    assert await log.gone() == 0


async def removed_within(log: Log, seconds: int, written: float = 0.0) -> int:
    """Check every second, while another program fills a share of the disk."""
    count = 0
    for _ in range(seconds):
        count += await log.gone()
        log.mono_ms += 1000
        log.used_ratio += written
    return count


def needing_three_files(folder: Path) -> Log:
    """Return a log of young files, each a hundredth of its disk; a removal frees nothing."""
    log = Log(folder, [1.0] * 20)
    # The spare file takes a further hundredth, and causes no removal.
    log.hour, log.used_ratio = 5, 0.881
    return log


async def test_forced_removal_waits_for_space_that_is_freed_late(tmp_path: Path) -> None:
    log = needing_three_files(tmp_path)
    assert await removed_within(log, 30) == 3
    log.used_ratio += 0.01
    assert await removed_within(log, 5) == 1
    log.used_ratio -= 0.04
    assert await removed_within(log, 60) == 0


async def test_forced_removal_that_frees_nothing_stops_until_it_helps(tmp_path: Path) -> None:
    log = needing_three_files(tmp_path)
    assert await removed_within(log, 50) == 3
    assert await removed_within(log, 40, written=0.001) == 0
    assert "has freed no space" in log.retention.gauge.status.futile_removal
    os.utime(log.segments.path_of(3 * SIZE), (0, 0))
    assert await removed_within(log, 20) == 1, "an expired file"
    log.used_ratio, log.share = log.used_ratio - 0.04, 0.01  # the snapshot is deleted
    assert await removed_within(log, 20) == 3
    assert not log.retention.gauge.status.futile_removal


async def test_space_that_another_program_takes_at_once_counts_as_freed(tmp_path: Path) -> None:
    log = needing_three_files(tmp_path)
    truncate, log.share = log.disk.truncate, -0.01

    def free(fd: int, size: int) -> None:
        truncate(fd, size)
        log.used_ratio -= 0.01

    log.disk.truncate = free
    assert await removed_within(log, 55) == 19, "all but the last file"
    assert not log.retention.gauge.status.futile_removal


async def test_forced_removal_can_be_disabled(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 1, 0], clean_file_forcibly_enable=False)
    log.hour, log.used_ratio = 5, 0.95
    assert await log.gone() == 1
    assert log.retention.gauge.refusal()


async def test_last_file_is_never_removed(tmp_path: Path) -> None:
    log = Log(tmp_path, [999])
    log.used_ratio = 0.99
    assert await log.gone() == 0
    assert await Log(tmp_path / "none", []).gone() == 0


async def test_undispatched_files_stay(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 80, 0])
    log.dispatched = SIZE - 1
    assert await log.gone() == 0
    log.dispatched = SIZE
    assert await log.gone() == 1


async def test_externally_removed_file_is_dropped(tmp_path: Path) -> None:
    log = Log(tmp_path, [1, 0])
    log.segments.path_of(0).unlink()
    await log.retention.check()
    assert log.begins == [SIZE]


# --- held back ----------------------------------------------------------------------------------


async def test_a_removal_that_failed_is_tried_again_later(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    log = Log(tmp_path, [90, 80, 0], redelete_hanged_file_interval_ms=120_000)
    log.disk.fail("remove", errno.EBUSY)
    assert await log.gone() == 0
    assert "cannot be removed: Device or resource busy. Next try in 120000 ms" in caplog.text
    assert log.segments.read(0, 1) == b"x"
    log.disk.repair()
    log.mono_ms = 119_999
    assert await log.gone() == 0
    log.mono_ms = 120_000
    assert await log.gone() == 2
    assert log.begins == [SIZE, 2 * SIZE]


async def test_a_file_that_is_read_is_left_for_a_while(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 80, 0], destroy_mapped_file_interval_forcibly_ms=120_000)
    with log.reads.reading(SIZE - 1), log.reads.reading(0):
        assert await log.gone() == 0
        log.mono_ms = 119_999
        assert await log.gone() == 0
    with log.reads.reading(SIZE):
        assert await log.gone() == 1
        # The second file is being read, and only since that check.
        log.mono_ms += 119_999
        assert await log.gone() == 0
        log.mono_ms += 1
        assert await log.gone() == 1
        assert log.segments.read(SIZE, 1) == b""


async def test_a_new_read_has_its_own_time(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 0], destroy_mapped_file_interval_forcibly_ms=1000)
    log.hour = 4
    with log.reads.reading(0):
        assert await log.gone() == 0
    log.mono_ms = 5000
    log.disk.fail("remove", errno.EBUSY)
    assert await log.gone() == 0  # not read, but it cannot be removed
    log.mono_ms = 125_000
    log.disk.repair()
    with log.reads.reading(0):
        assert await log.gone() == 0
    assert await log.gone() == 1


async def test_a_disk_that_fails_stops_the_node(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 0])
    log.disk.fail("sync_folder")
    with pytest.raises(StorageError, match=r"0{20}: removal failed: "):
        await log.retention.check()


async def test_unreadable_file_time_stops_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log(tmp_path, [90, 0])
    monkeypatch.setattr(
        Path, "stat", lambda _, **__: (_ for _ in ()).throw(OSError(errno.EIO, "bad"))
    )
    with pytest.raises(StorageError, match=r"0{20}: look failed: bad"):
        await log.retention.check()


# --- life ---------------------------------------------------------------------------------------


async def test_retention_checks_at_interval(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 80, 1, 0], clean_resource_interval_ms=7)
    log.used_ratio = 0.95
    log.retention.start()
    # A node must not take messages before the first interval is over.
    assert log.retention.gauge.refusal()
    await until(lambda: len(log.begins) > 2)
    assert log.begins == [SIZE, 2 * SIZE, 3 * SIZE]
    log.used_ratio = 0.2
    await until(lambda: not log.retention.gauge.refusal())
    await log.retention.close()
    looks = len(log.pauses)
    await asyncio.sleep(0)
    assert len(log.pauses) == looks


async def test_retention_reports_failure(tmp_path: Path) -> None:
    log = Log(tmp_path, [90, 0])
    log.disk.fail("sync_folder")
    log.retention.start()
    await until(lambda: log.stops)
    assert isinstance(log.stops[0], StorageError)
    await log.retention.close()


async def test_closed_before_it_was_started(tmp_path: Path) -> None:
    await Log(tmp_path, []).retention.close()


@pytest.mark.parametrize("waits", [0, REQUESTED_CHECKS])
async def test_an_operator_may_remove_expired_files_at_any_hour(tmp_path: Path, waits: int) -> None:
    """Also if copying their messages takes many checks."""
    log = Log(tmp_path, [90, 80, 1, 0])
    log.hour = 5
    log.retention.remove_expired()
    for _ in range(waits):
        with patch.object(log.retention, "_before_removal", AsyncMock(return_value=False)):
            assert await log.gone() == 0
    assert await log.gone() == 2
