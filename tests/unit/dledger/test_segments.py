"""Files of one size, used as one address space."""

import errno
import os
import platform
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.dledger.errors import CallerError, DiskFullError, StorageError
from ledgermq.dledger.nowait import find_read
from ledgermq.dledger.store.segments import Segments
from tests.support.disks import FaultyDisk
from tests.unit.dledger.logs import overwrite

SIZE = 4096


def open_fds() -> int:
    return len(list(Path("/proc/self/fd").iterdir())) if Path("/proc/self/fd").exists() else 0


def test_new_file_is_named_by_offset_and_has_full_size(tmp_path: Path) -> None:
    s = Segments(tmp_path / "d", SIZE)
    s.write(3 * SIZE + 10, b"abc")
    s.write(10, b"abc")
    s.close()
    names = sorted(p.name for p in (tmp_path / "d").iterdir())
    assert names == ["00000000000000000000", "00000000000000012288"]
    assert {p.stat().st_size for p in (tmp_path / "d").iterdir()} == {SIZE}


def test_new_segment_is_sparse(tmp_path: Path) -> None:
    s = Segments(tmp_path, 1 << 30)
    s.write(0, b"x" * 1000)
    s.clear_after(1000)
    s.close()
    stat = (tmp_path / "00000000000000000000").stat()
    assert stat.st_size == 1 << 30
    assert stat.st_blocks * 512 < 1 << 20


def test_reads_end_at_segment_end(tmp_path: Path) -> None:
    s = Segments(tmp_path, SIZE)
    s.write(SIZE - 3, b"abc")
    s.write(SIZE, b"def")
    assert s.read(SIZE - 3, 100) == b"abc"
    assert s.read(5 * SIZE, 10) == b""
    assert s.read_nowait(5 * SIZE, 10) is None
    assert s.read_nowait(SIZE - 3, 6) is None
    assert s.bases == [0, SIZE]
    s.close()


def test_write_across_segment_end_is_refused(tmp_path: Path) -> None:
    s = Segments(tmp_path, SIZE)
    with pytest.raises(CallerError, match="cross the end"):
        s.write(SIZE - 2, b"abc")
    s.close()


@pytest.mark.parametrize(
    ("name", "size"),
    [
        pytest.param("00000000000000000000", 2 * SIZE, id="too long"),
        pytest.param("00000000000000000000", SIZE - 1, id="too short"),
        pytest.param("00000000000000001000", SIZE, id="not at a multiple"),
    ],
)
def test_another_segment_size_is_refused(tmp_path: Path, name: str, size: int) -> None:
    (tmp_path / name).write_bytes(bytes(size))
    before = open_fds()
    with pytest.raises(CallerError, match=f"{name} has {size} bytes.*mappedFileSizeCommitLog"):
        Segments(tmp_path, SIZE, names=BROKER_NAMES)
    assert open_fds() == before


def test_other_files_and_empty_files_are_accepted(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("mine")
    (tmp_path / "00000000000000000000").touch()
    s = Segments(tmp_path, SIZE)
    assert s.read(0, SIZE) == bytes(SIZE)
    s.close()


def test_shortened_file_is_extended_if_size_is_known(tmp_path: Path) -> None:
    (tmp_path / "00000000000000000000").write_bytes(b"x" * 100)
    (tmp_path / "00000000000000004096").write_bytes(bytes(SIZE))
    with pytest.raises(CallerError, match="100 bytes"):
        Segments(tmp_path, SIZE)
    s = Segments(tmp_path, SIZE, repair_size=True)
    assert s.whole == {SIZE}
    assert s.read(90, 20) == b"x" * 10 + bytes(10)
    s.close()
    (tmp_path / "00000000000000000000").write_bytes(bytes(SIZE + 1))
    with pytest.raises(CallerError, match="4097 bytes"):
        Segments(tmp_path, SIZE, repair_size=True)


def test_removed_files_are_closed_later(tmp_path: Path) -> None:
    s = Segments(tmp_path, SIZE)
    before = open_fds()
    for _ in range(100):
        s.write(0, b"abc")
        s.write(SIZE, b"def")
        s.drop_below(SIZE)
        assert s.bases == [SIZE]
        s.drop_from(0)
    assert s.bases == []
    assert open_fds() - before <= 64
    assert list(tmp_path.iterdir()) == []
    s.close()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("call", ["pwrite", "truncate"])
def test_full_disk_raises_disk_full_error_and_leaks_no_descriptor(
    tmp_path: Path, call: str, number: int
) -> None:
    disk = FaultyDisk()
    s = Segments(tmp_path, SIZE, disk=disk)
    s.write(0, b"abc")
    before = open_fds()
    disk.fail(call, number)
    pos = SIZE if call == "truncate" else 3
    for _ in range(3):
        with pytest.raises(DiskFullError, match="no room"):
            s.write(pos, b"def")
    assert open_fds() == before
    assert s.read(0, 6) == b"abc\0\0\0"
    disk.repair()
    s.write(pos, b"def")
    assert s.read(pos, 3) == b"def"
    s.close()


def test_other_failures_raise_storage_error_with_advice(tmp_path: Path) -> None:
    disk = FaultyDisk()
    s = Segments(tmp_path, SIZE, disk=disk)
    s.write(0, b"abc")
    disk.fail(("pwrite", "fdatasync", "pread", "pread_cached"))
    with pytest.raises(StorageError, match="write failed: Input"):
        s.write(0, b"abc")
    with pytest.raises(StorageError, match="fdatasync failed: Input"):
        s.sync()
    with pytest.raises(StorageError, match="read at 0 failed: Input"):
        s.read(0, 1)
    with pytest.raises(StorageError, match="read at 0 failed: Input"):
        s.read_nowait(0, 1)
    s.close()


def test_after_failed_sync_all_later_ones_fail(tmp_path: Path) -> None:
    """The kernel reports a failed write-back once, and may drop the pages."""
    disk = FaultyDisk()
    s = Segments(tmp_path, SIZE, disk=disk)
    s.write(0, b"abc")
    disk.fail("fdatasync", times=1)
    for _ in range(2):
        with pytest.raises(StorageError, match="fdatasync failed"):
            s.sync()
    s.close()


def test_short_write_is_continued(tmp_path: Path) -> None:
    disk = FaultyDisk()
    disk.halves = True
    s = Segments(tmp_path, SIZE, disk=disk)
    s.write(5, b"0123456789" * 100)
    assert s.read(5, 1000) == b"0123456789" * 100
    assert len(disk.writes) > 3
    s.close()


@pytest.mark.parametrize(
    ("got", "expected"),
    [
        pytest.param(BlockingIOError(), None, id="nothing in memory"),
        pytest.param(2, None, id="a part in memory"),
        pytest.param(OSError(errno.EOPNOTSUPP, "no"), None, id="not supported here"),
    ],
)
def test_read_nowait_returns_none_if_it_would_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, got: Any, expected: object
) -> None:
    s = Segments(tmp_path, SIZE)
    s.write(0, b"abcdef")

    def preadv(*_: Any) -> int:
        if isinstance(got, OSError):
            raise got
        return int(got)

    monkeypatch.setattr("ledgermq.dledger.disk._read_nowait", preadv)
    for _ in range(2):
        assert s.read_nowait(0, 6) is expected
    s.close()


@pytest.mark.skipif(find_read() is None, reason="not on this system")
def test_read_nowait_returns_recent_writes(tmp_path: Path) -> None:
    s = Segments(tmp_path, SIZE)
    s.write(7, b"abc")
    assert s.read_nowait(7, 3) in (b"abc", None)  # None: the file system cannot tell
    s.close()


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_a_python_without_the_flag_reads_without_waiting(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    read, buffer = find_read(), bytearray(9)
    with pytest.raises(OSError, match="Bad file"):
        read(-1, buffer, 0)
    with (tmp_path / "log").open("w+b", buffering=0) as file:
        os.pwrite(file.fileno(), b"abc", 5 << 30)
        try:
            assert buffer[: read(file.fileno(), buffer, 5 << 30)] == b"abc"
        except OSError as e:
            if e.errno != errno.EOPNOTSUPP:  # the file system cannot tell
                raise


def test_new_file_is_synced_only_with_next_sync(tmp_path: Path) -> None:
    disk = FaultyDisk()
    s = Segments(tmp_path, SIZE, disk=disk)
    path = tmp_path / f"{0:020d}"
    disk.calls.clear()
    s.write(0, b"abc")
    assert disk.synced == []
    s.sync()
    assert disk.synced == [path, tmp_path]
    s.write(3, b"def")
    s.sync()
    assert disk.synced == [path, path, tmp_path]
    disk.fail("sync_folder")
    s.write(SIZE, b"abc")
    for _ in range(2):
        with pytest.raises(StorageError, match="fsync failed"):
            s.sync()
    s.close()


def test_sync_covers_each_file_written_since_the_last(tmp_path: Path) -> None:
    disk = FaultyDisk()
    s = Segments(tmp_path, SIZE, disk=disk)
    s.write(0, b"a")
    s.write(SIZE, b"a")
    s.sync()
    synced = disk.paths("fdatasync")
    assert len(synced) == len(set(synced)) == 2
    s.sync()
    assert len(disk.paths("fdatasync")) == 2
    s.write(SIZE, b"b")
    s.drop_from(SIZE)
    s.sync()
    assert len(disk.paths("fdatasync")) == 2
    s.close()


def test_zero_and_clear(tmp_path: Path) -> None:
    s = Segments(tmp_path, SIZE)
    s.write(0, b"x" * SIZE)
    s.write(SIZE, b"y" * SIZE)
    s.zero(SIZE - 10, SIZE + 10)
    s.zero(5 * SIZE, 5 * SIZE + 10)  # no file there: nothing to do
    assert s.read(SIZE - 11, 11) == b"x" + bytes(10)
    assert s.read(SIZE, 11) == bytes(10) + b"y"
    s.clear_after(SIZE + 100)
    assert s.read(SIZE + 99, 3) == b"y\0\0"
    assert not any(s.read(SIZE + 100, SIZE))
    s.clear_after(7 * SIZE)
    s.close()


def test_running_read_never_gets_data_of_another_file(tmp_path: Path) -> None:
    """A thread may still use the descriptor of a removed file."""
    s = Segments(tmp_path, SIZE)
    s.write(SIZE, b"old" * 100)
    fd = s._fds[SIZE]
    s.drop_from(SIZE)
    other = os.open(tmp_path / "stranger", os.O_RDWR | os.O_CREAT)
    assert other != fd
    assert os.pread(fd, 10, 0) == b""
    os.close(other)
    s.close()


def test_wipe_zeros_existing_files(tmp_path: Path) -> None:
    s = Segments(tmp_path, SIZE)
    s.write(0, b"abcdef")
    s.wipe(2, 4)
    s.wipe(SIZE, SIZE + 5)
    assert s.read(0, 6) == b"ab\0\0ef"
    assert s.bases == [0]
    s.close()


def test_wipe_begins_at_the_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A kill in between must not leave whole entries behind zeros, which would look like damage."""
    s = Segments(tmp_path, 4 << 20)
    for pos in (5000, 1 << 20, (1 << 20) + 70_000, 3 << 20):
        s.write(pos, b"x")
    zeroed: list[int] = []
    monkeypatch.setattr(s, "write", lambda pos, _data: zeroed.append(pos))
    s.wipe(100, 4 << 20)
    assert len(zeroed) == 4
    assert zeroed == sorted(zeroed, reverse=True)
    s.close()


def test_holes_are_skipped_or_read_as_zeros(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    s = Segments(tmp_path, 1 << 20)
    s.write(0, b"abc")
    s.close()
    overwrite(tmp_path / "00000000000000000000", 700_000, b"stale")
    for seek in (os.lseek, Mock(side_effect=OSError(errno.EINVAL, "no"))):
        monkeypatch.setattr(os, "lseek", seek)
        s = Segments(tmp_path, 1 << 20)
        s.clear_after(3)
        assert s.read(0, 1 << 20) == b"abc" + bytes((1 << 20) - 3)
        s.close()


def test_only_the_newest_files_stay_open(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("ledgermq.dledger.store.segments.file_limit", lambda: 32)
    disk = FaultyDisk()
    bases = [n * SIZE for n in range(20)]
    s = Segments(tmp_path, SIZE, disk=disk)
    for base in bases:
        s.write(base, b"%9d" % base)
    s.sync()
    assert disk.paths("fdatasync") == [s.path_of(base) for base in bases]
    assert len(disk.opened) == 4
    s.close()
    s = Segments(tmp_path, SIZE, disk=disk)
    assert [int(s.read_around(base, 9)) for base in s.bases] == bases
    assert (s.read_nowait(0, 9), len(disk.opened)) == (None, 4)
    s.drop_below(2 * SIZE)
    s.drop_from(4 * SIZE)
    s.zero(2 * SIZE, 2 * SIZE + 9)
    s.clear_after(3 * SIZE + 2)
    assert [s.read(base, 9) for base in bases[1:5]] == [b"", bytes(9), b"  " + bytes(7), b""]
    s.close()
    assert not disk.opened


def test_a_file_stays_open_while_a_thread_reads_it(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("ledgermq.dledger.store.segments.file_limit", lambda: 32)
    disk = FaultyDisk()
    s = Segments(tmp_path, SIZE, disk=disk)
    s.write(0, b"first")

    def write_others(_call) -> bool:
        for n in range(1, 20):
            s.write(n * SIZE, b"other")
        return False

    disk.fail("pread", when=write_others)
    assert s.read(0, 5) == b"first"
    s.close()


def test_only_the_removal_of_old_files_is_expected_to_free_space(tmp_path: Path) -> None:
    """A cut may remove nearly empty files, and a full disk would then seem to keep their space."""
    sizes = []
    with closing(Segments(tmp_path, SIZE)) as files:
        files.freeing = lambda size: nullcontext(sizes.append(size))
        for base in range(0, 4 * SIZE, SIZE):
            files.write(base, b"x")
        files.drop_from(2 * SIZE)
        assert not sizes
        files.drop_below(SIZE)
        assert (sizes, files.bases) == ([SIZE], [SIZE])
