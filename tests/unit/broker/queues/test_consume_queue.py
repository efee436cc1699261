"""Consume queues: file format, bounds, removal and disk errors."""

import asyncio
import errno
import os
import random
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Protocol

import pytest

from ledgermq.base.errors import StorageError
from ledgermq.broker.queues import queue_files
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.queues.queue_table import ConsumeQueues, QueueRow
from ledgermq.dledger.errors import DiskFullError
from tests.golden.captured import files, manifest
from tests.support import until
from tests.support.disks import FaultyDisk

END = 1 << 62


class Make(Protocol):
    def __call__(self, *rows: QueueRow, segment_bytes: int = 200) -> ConsumeQueues: ...


@pytest.fixture
def disk() -> FaultyDisk:
    return FaultyDisk()


@pytest.fixture
def queues(tmp_path: Path, disk: FaultyDisk) -> Iterator[Make]:
    """A function that opens the queues of a folder with the bounds of these rows."""
    threads = ThreadPoolExecutor(1)
    made: list[ConsumeQueues] = []

    def make(*rows: QueueRow, segment_bytes: int = 200) -> ConsumeQueues:
        made.append(ConsumeQueues(tmp_path, segment_bytes, disk, threads))
        made[-1].restore(rows)
        return made[-1]

    yield make
    for owner in made:
        owner.close()
    threads.shutdown()


def fill(owner: ConsumeQueues, count: int, topic: str = "T", queue_id: int = 0) -> list[Unit]:
    queue = owner.get(topic, queue_id)
    units = [Unit(1000 * n + 48, 100 + n, -n) for n in range(count)]
    for unit in units:
        owner.append(queue, *unit)
    return units


def on_disk(folder: Path) -> list[Path]:
    return sorted(p for p in folder.rglob("*") if p.is_file())


def row(count: int, begin: int = 0, topic: str = "T") -> QueueRow:
    return QueueRow(topic, 0, begin, count)


# --- units and files --------------------------------------------------------------------------


def test_unit_n_is_stored_at_byte_20_n(tmp_path: Path, queues: Make) -> None:
    owner = queues()
    fill(owner, 12)
    owner.flush(9)
    first = (tmp_path / "T/0/00000000000000000000").read_bytes()
    second = (tmp_path / "T/0/00000000000000000200").read_bytes()
    assert (len(first), len(second)) == (200, 200)
    assert first[20:40] == struct.pack(">qiq", 1048, 101, -1)
    assert second[20:40] == struct.pack(">qiq", 11_048, 111, -11)
    assert second[40:] == bytes(160)


@pytest.mark.parametrize("count", [0, 1, 9, 10, 11, 20, 25])
def test_reopened_queue_continues_at_its_end(queues: Make, count: int) -> None:
    owner = queues()
    units = fill(owner, count)
    owner.flush(9)
    again = queues(*owner.rows())
    assert owner.rows() == ([row(count)] if count else [])
    assert again.get("T", 0).max_offset == count
    assert again.get("T", 0).read(0, 100) == units
    again.append(again.get("T", 0), 99_000, 5, 7)
    assert again.get("T", 0).read(count, 5) == [Unit(99_000, 5, 7)]


@pytest.mark.parametrize(("begin", "end"), [(0, 0), (0, 7), (3, 3), (10, 12), (14, 25), (25, 25)])
def test_bounds_come_from_the_snapshot(queues: Make, begin: int, end: int) -> None:
    owner = queues()
    units = fill(owner, 25)
    owner.flush(9)
    queue = queues(row(end, begin)).get("T", 0)
    assert (queue.min_offset, queue.max_offset) == (begin, end)
    assert queue.read(begin, 100) == queue.read_nowait(begin, 100) == units[begin:end]
    assert queue.read(begin - 1, 100) == []
    assert queue.read(end, 100) == []
    assert queue.pick_nowait([begin, begin - 1]) is queue.pick_nowait([begin, end]) is None


def test_reads_span_files_and_memory(queues: Make) -> None:
    rng = random.Random(5)
    owner = queues()
    queue = owner.get("T", 3)
    units: list[Unit] = []
    for _ in range(60):
        for _ in range(rng.randrange(8)):
            unit = Unit(len(units) * 10, 10, rng.randrange(-(2**31), 2**31))
            owner.append(queue, *unit)
            units.append(unit)
        if rng.random() < 0.5:
            owner.flush(5)
        at, count = rng.randrange(len(units) + 2), rng.randrange(40)
        assert queue.read(at, count) == units[at : at + count]
        assert queue.read_nowait(at, count) == units[at : at + count]
        picked = [rng.randrange(len(units) + 1) for _ in range(3)]
        expected = None if len(units) in picked else [units[offset] for offset in picked]
        assert queue.pick_nowait(picked) == expected
    assert queue.read(-1, 5) == []
    assert queue.read(len(units), 5) == []


async def test_units_not_in_memory_are_read_in_a_thread(queues: Make, disk: FaultyDisk) -> None:
    owner = queues()
    units = fill(owner, 15)
    owner.flush(9)
    units += [Unit(99_000, 100, 1)]
    owner.append(owner.get("T", 0), *units[-1])
    disk.cached_bytes = 0
    queue = owner.get("T", 0)
    assert queue.read_nowait(8, 20) is queue.pick_nowait([15, 8]) is None
    assert queue.read_nowait(15, 20) == units[15:]  # not written yet
    assert await queue.read_later(8, 20) == units[8:]
    assert await queue.read_later(8, 3) == units[8:11]


@pytest.mark.parametrize("cached_bytes", [0, 1, 20, 90])
async def test_partly_cached_units_are_read_in_a_thread(
    queues: Make, disk: FaultyDisk, cached_bytes: int
) -> None:
    owner = queues()
    units = fill(owner, 15)
    owner.flush(9)
    disk.cached_bytes = cached_bytes
    queue = owner.get("T", 0)
    assert queue.read_nowait(2, 10) is None
    assert await queue.read_later(2, 10) == units[2:12]


def test_empty_queue_has_no_file(tmp_path: Path, queues: Make) -> None:
    owner = queues()
    assert owner.get("T", 0).max_offset == 0
    assert owner.empty_queue.read(0, 5) == []
    owner.flush(9)
    assert list(tmp_path.iterdir()) == []


async def test_sync_covers_every_written_file_and_its_folders(
    tmp_path: Path, queues: Make, disk: FaultyDisk
) -> None:
    """Including files that `append` wrote because much was waiting."""
    owner = queues(segment_bytes=60_000)
    fill(owner, 10_000)
    owner.flush(10)
    await owner.sync()
    written = on_disk(tmp_path)
    assert len(written) == 4
    # Also the folders: without its name on disk, a file is lost after a power loss.
    folder = tmp_path / "T" / "0"
    assert set(disk.synced) == {*written, folder, *folder.parents[:3]}
    disk.calls.clear()
    await owner.sync()
    assert disk.synced == []


async def test_sync_fails_after_an_earlier_sync_failed(queues: Make, disk: FaultyDisk) -> None:
    owner = queues()
    fill(owner, 3)
    owner.flush(9)
    disk.fail("fdatasync")
    with pytest.raises(StorageError, match=r"T/0/0+: fdatasync failed: Input/output error"):
        await owner.sync()
    disk.repair()
    # The disk works again, but the kernel does not report lost writes twice.
    with pytest.raises(StorageError, match=r"T/0/0+: fdatasync failed: Input/output error"):
        await owner.sync()


async def test_next_sync_repeats_a_cancelled_one(queues: Make, disk: FaultyDisk) -> None:
    owner = queues()
    fill(owner, 3)
    owner.flush(9)
    disk.fail("fdatasync", asyncio.CancelledError(), times=1)
    with pytest.raises(asyncio.CancelledError):
        await owner.sync()
    await owner.sync()
    assert any(p.name.isdigit() for p in disk.synced)


def test_more_queues_than_open_files(queues: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_files, "_MAX_OPEN_FILES", 3)
    owner = queues()
    for queue_id in range(20):
        fill(owner, 12, queue_id=queue_id)
    owner.flush(100)
    for queue_id in range(20):
        assert len(owner.get("T", queue_id).read_nowait(0, 50) or []) == 12
    assert len(owner._files._fds) <= 3


# --- the begin --------------------------------------------------------------------------------


async def yes(*_: Any) -> bool:
    return True


@pytest.mark.parametrize("pos", [0, 1, 48, 49, 5048, 9049, 10_048, 24_048, 24_049, 1 << 40])
async def test_trim_sets_the_begin_to_that_of_the_log(queues: Make, pos: int) -> None:
    owner = queues()
    units = fill(owner, 25)
    owner.flush(9)
    await owner.trim(pos, yes)
    wanted = [u for u in units if u.physical_offset >= pos]
    queue = owner.get("T", 0)
    assert (queue.min_offset, queue.max_offset) == (25 - len(wanted), 25)
    assert queue.read(queue.min_offset, 100) == wanted


async def test_files_below_the_begin_are_removed(tmp_path: Path, queues: Make) -> None:
    owner = queues()
    units = fill(owner, 35)
    fill(owner, 35, topic="U")
    owner.flush(9)
    owner.get("T", 0).min_offset = 20
    await owner.remove_below()
    assert sorted(int(p.name) for p in (tmp_path / "T/0").iterdir()) == [400, 600]
    assert len(list((tmp_path / "U/0").iterdir())) == 4
    assert owner.get("T", 0).read(20, 100) == units[20:]
    assert await owner.find_problem(units[20].physical_offset, END) is not None  # U
    owner.get("U", 0).min_offset = 20
    assert await owner.find_problem(units[20].physical_offset, END) is None


@pytest.mark.parametrize("wrong", [9, 10])
async def test_trim_rejects_a_wrong_unit_at_the_begin(queues: Make, wrong: int) -> None:
    owner = queues()
    units = fill(owner, 25)

    async def verify(topic: str, queue_id: int, offset: int, unit: Unit) -> bool:
        assert (topic, queue_id, unit) == ("T", 0, units[offset])
        return offset != wrong

    with pytest.raises(StorageError, match=f"T/0: unit {wrong} is wrong"):
        await owner.trim(10_048, verify)
    assert owner.get("T", 0).min_offset == 0


@pytest.mark.parametrize(
    ("harm", "says"),
    [
        pytest.param("none", None, id="none"),
        pytest.param("file", "is missing or has another size", id="a file is missing"),
        pytest.param("size", "is missing or has another size", id="a file is short"),
        pytest.param("first", "has no units at its ends", id="no first unit"),
        pytest.param("last", "has no units at its ends", id="no last unit"),
        pytest.param("order", "holds units of another log", id="not in order"),
        pytest.param("early", "holds units of another log", id="before the log"),
        pytest.param("late", "holds units of another log", id="behind the log"),
    ],
)
async def test_find_problem_reports_files_that_do_not_match_the_log(
    tmp_path: Path, queues: Make, harm: str, says: str | None
) -> None:
    owner = queues()
    fill(owner, 25)
    owner.flush(9)
    paths = sorted((tmp_path / "T/0").iterdir())
    if harm == "file":
        paths[1].unlink()
    elif harm == "size":
        os.truncate(paths[1], 180)
    elif harm in ("first", "last", "order"):
        path, at = (paths[2], 80) if harm == "last" else (paths[0], 0)
        unit = struct.pack(">qiq", 24_000, 100, 0) if harm == "order" else bytes(20)
        data = path.read_bytes()
        path.write_bytes(data[:at] + unit + data[at + 20 :])
    begin_pos, end_pos = 49 if harm == "early" else 48, 24_048 + 124 - (harm == "late")
    problem = await queues(row(25)).find_problem(begin_pos, end_pos)
    assert problem is None if says is None else problem is not None and says in problem


# --- removing ---------------------------------------------------------------------------------


async def test_queue_of_a_recreated_topic_begins_at_0(tmp_path: Path, queues: Make) -> None:
    owner = queues()
    fill(owner, 15)
    owner.flush(10)
    fill(owner, 0, topic="Other")
    old = owner.get("T", 0)
    owner.detach("T")
    assert (tmp_path / "T").exists()  # a restart from an older snapshot needs it
    assert owner.rows() == []
    await owner.remove_topic("T")
    assert not (tmp_path / "T").exists()
    assert old.dropped
    assert await old.read_later(0, 5) == []
    assert owner.get("T", 0).max_offset == 0
    assert not owner.dirty
    await owner.sync()
    assert fill(owner, 3) == owner.get("T", 0).read(0, 10)


async def test_unknown_topics_are_removed(tmp_path: Path, queues: Make) -> None:
    owner = queues()
    for topic in ("T", "U", "V"):
        fill(owner, 3, topic=topic)
    owner.flush(9)
    await owner.remove_unknown({"T", "V", "W"})
    assert sorted({p.relative_to(tmp_path).parts[0] for p in on_disk(tmp_path)}) == ["T", "V"]
    owner.detach_all()
    await owner.remove_all()
    assert on_disk(tmp_path) == []


async def test_recreated_queues_sync_the_names_of_all_folders(
    tmp_path: Path, queues: Make, disk: FaultyDisk
) -> None:
    """Also that of the top folder, or a power loss would bring the old folder back."""
    owner = queues()
    fill(owner, 3)
    await owner.flush_all()
    owner.detach_all()
    await owner.remove_all()
    fill(owner, 3)
    await owner.flush_all()
    disk.calls.clear()
    await owner.sync()
    folder = tmp_path / "T" / "0"
    assert {folder, *folder.parents[:3]} <= set(disk.synced)


# --- a disk that fails ------------------------------------------------------------------------


def test_flush_continues_a_short_write(queues: Make, disk: FaultyDisk) -> None:
    owner = queues()
    units = fill(owner, 9)
    disk.halves = True
    owner.flush(10)
    assert queues(row(9)).get("T", 0).read(0, 20) == units


def test_units_stay_in_memory_and_readable_while_the_disk_is_full(
    queues: Make, disk: FaultyDisk
) -> None:
    owner = queues()
    units = fill(owner, 9)
    disk.fail("pwrite", errno.ENOSPC)
    with pytest.raises(DiskFullError, match="T/0"):
        owner.flush(10)
    many = fill(owner, 4000, topic="U")  # enough to be written at once
    assert owner.get("T", 0).read(0, 20) == units
    assert owner.get("U", 0).read(0, 5000) == many
    disk.repair()
    owner.flush(10)
    assert not owner.dirty
    again = queues(*owner.rows())
    assert again.get("T", 0).read(0, 20) == units
    assert again.get("U", 0).read(0, 5000) == many


def test_disk_error_names_the_path(queues: Make, disk: FaultyDisk) -> None:
    owner = queues()
    fill(owner, 1)
    disk.fail("pwrite", times=1)
    with pytest.raises(StorageError, match=r"T/0/0+: write failed: Input/output error"):
        owner.flush(10)
    owner.flush(10)
    disk.fail(("pread", "pread_cached"))
    for read in (owner.get("T", 0).read, owner.get("T", 0).read_nowait):
        with pytest.raises(StorageError, match="read failed: Input/output error"):
            read(0, 1)


async def test_missing_units_are_reported_with_file_and_byte(tmp_path: Path, queues: Make) -> None:
    owner = queues()
    fill(owner, 25)
    owner.flush(10)
    queue = queues(row(25)).get("T", 0)
    (tmp_path / "T/0/00000000000000000200").unlink()
    with pytest.raises(StorageError, match="0200: 60 bytes of queue units at byte 0 are missing"):
        queue.read(8, 5)
    with pytest.raises(StorageError, match="are missing"):
        await queue.read_later(8, 5)


# --- Java's files -----------------------------------------------------------------------------


@pytest.mark.parametrize("store", ["dledger-4.9.5/clean", "plain-4.9.5/clean"])
def test_reads_units_written_by_java(store: str, tmp_path: Path, queues: Make) -> None:
    folder = "consumequeue/GoldA/0"
    wanted: list[Unit] = []
    for name, content in files(store, folder):
        (tmp_path / "GoldA/0").mkdir(parents=True, exist_ok=True)
        (tmp_path / f"GoldA/0/{name:020d}").write_bytes(content.ljust(200, b"\0"))
        wanted += [Unit._make(u) for u in struct.iter_unpack(">qiq", content) if u[1]]
    assert manifest(store)["mappedFileSizeConsumeQueue"] == 200
    assert len(wanted) >= 10
    owner = queues(row(len(wanted), topic="GoldA"))
    assert owner.get("GoldA", 0).read(0, 100) == wanted


async def test_folder_is_synced_once_per_file_and_process(
    tmp_path: Path, queues: Make, disk: FaultyDisk
) -> None:
    """Syncing a folder takes as long as syncing a file, and there may be thousands."""
    owner, folder = queues(), tmp_path / "T/0"

    async def synced() -> int:
        before = disk.synced.count(folder)
        owner.flush(9)
        await owner.sync()
        return disk.synced.count(folder) - before

    fill(owner, 5)
    assert await synced() == 1
    fill(owner, 4)
    assert await synced() == 0
    fill(owner, 2)
    assert await synced() == 1, "another file"
    again = queues(*owner.rows())
    again.append(again.get("T", 0), 99_000, 5, 7)
    again.flush(9)
    before = disk.synced.count(folder)
    await again.sync()
    assert disk.synced.count(folder) == before + 1, (
        "the earlier process may have been killed before its sync"
    )


async def test_cancelled_removal_ends_with_its_thread(
    queues: Make, disk: FaultyDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A leader's second snapshot ends the first rebuild; the thread must not remove new files."""
    begun, may_end = threading.Event(), threading.Event()

    def remove_folder(_folder: Path) -> None:
        begun.set()
        may_end.wait(10)

    monkeypatch.setattr(disk, "remove_folder", remove_folder)
    owner = queues()
    fill(owner, 1)
    owner.flush(1)
    removal = asyncio.create_task(owner.remove_all())
    await until(begun.is_set, what="the removal")
    removal.cancel()
    done, _ = await asyncio.wait([removal], timeout=0.05)
    may_end.set()
    await asyncio.wait([removal])
    assert not done
    assert removal.cancelled()
