"""Bytes behind the end of a log: records after a broken one, and records that Java has cut off."""

import shutil
from pathlib import Path

import pytest

from ledgermq.broker.standalone.checkpoint import StoreTimes
from ledgermq.dledger.errors import DamagedError, DiskFullError
from tests.support.disks import Call, FaultyDisk
from tests.unit.dledger.logs import flip, overwrite
from tests.unit.remoting.messages import record

from .standalone_logs import file_of, mark, open_standalone, put, records

BODIES = [bytes([65 + i]) * 300 for i in range(8)]


@pytest.mark.parametrize("aborted", [True, False])
def test_leftovers_of_java_truncation_are_not_damage(tmp_path: Path, aborted: bool) -> None:
    """After a loss of power the log ends before the broken record; later ones are dropped."""
    log, _ = open_standalone(tmp_path, segment_bytes=8192)
    placed = put(log, BODIES, store_timestamp_ms=1000)
    log.sync()
    log.close()
    pos = placed[5][0]
    newer = record(body=b"newer", physical_offset=pos, store_timestamp_ms=90_000)
    overwrite(file_of(tmp_path, 0, 8192), pos, newer)
    mark(tmp_path, 0, times=StoreTimes(90_000, 90_000, 0))
    overwrite(tmp_path / "checkpoint", 64, bytes(100))
    log, _ = open_standalone(tmp_path, segment_bytes=8192, aborted=aborted)
    assert records(log) == [*placed[:5], (pos, newer)]
    log.close()


@pytest.mark.parametrize("sizes", [(4 << 20, 4 << 20), (15 << 20, 100), (100, 15 << 20)])
def test_an_intact_record_is_found_behind_a_broken_one_however_long_they_are(
    tmp_path: Path, sizes: tuple[int, int]
) -> None:
    log, _ = open_standalone(tmp_path, segment_bytes=64 << 20)
    placed = put(log, [b"a", *map(bytes, sizes)])
    log.sync()
    log.close()
    flip(file_of(tmp_path, 0, 64 << 20), placed[1][0] + 90)
    with pytest.raises(DamagedError, match="an intact record follows"):
        open_standalone(tmp_path, aborted=True, lost_power=False, segment_bytes=64 << 20)


def test_kill_during_cleanup_of_full_disk_allows_start(tmp_path: Path) -> None:
    """Bytes of a refused write are zeroed from the end; otherwise they look like damage."""
    disk, copies = FaultyDisk(), list[Path]()

    def copied(_: Call) -> bool:
        """What a kill would leave now, while the full disk is cleaned up."""
        if disk.room == 0:
            copies.append(tmp_path / f"copy-{len(copies)}")
            shutil.copytree(tmp_path / "store", copies[-1])
        return False

    disk.fail("pwrite", when=copied)
    log, _ = open_standalone(tmp_path / "store", segment_bytes=64 << 10, disk=disk)
    kept = put(log, [b"kept"])
    disk.room = 20_000
    with pytest.raises(DiskFullError):
        put(log, [b"x" * 3000] * 10)
    log.close()
    assert len(copies) > 3
    for copy in copies:
        log, _ = open_standalone(copy, aborted=True, lost_power=False, segment_bytes=64 << 10)
        assert records(log)[:1] == kept
        log.close()
