"""Folders and disks for the tests of the stores."""

import errno
import os
import subprocess
import tempfile
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from ledgermq.broker.retention.room.limits import DiskUse
from ledgermq.dledger.disk import OsDisk, gather_cached
from ledgermq.dledger.server import LogServer

# Calls that change what is on the disk.
CHANGES = ("pwrite", "truncate", "fdatasync", "rename", "remove", "sync_folder")
CALLS = (
    *CHANGES, "open", "lock", "pread", "pread_cached", "size", "names", "exists", "make_folder",
)  # fmt: skip
_BLOCK = 4096
# Files of constant size, to which writes succeed on a full disk.
_IN_PLACE = ("life", "checkpoint")


@contextmanager
def fresh_folder() -> Iterator[Path]:
    """A folder for one test; in memory if possible, because syncs are slow on a real disk."""
    memory = Path("/dev/shm")
    with tempfile.TemporaryDirectory(dir=memory if os.access(memory, os.W_OK) else None) as name:
        yield Path(name)


@contextmanager
def small_disk(folder: Path, size: int) -> Iterator[None]:
    """Mount a file system of so many bytes at a new folder; skip the test without that right."""
    folder.mkdir()
    options = ["-t", "tmpfs", "-o", f"size={size}", "small", str(folder)]
    if os.geteuid() or subprocess.run(["mount", *options], check=False).returncode:
        pytest.skip("needs the right to mount a small disk")
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(folder)], check=True)


@contextmanager
def large_disk(folder: Path, size: int) -> Iterator[None]:
    """Like `small_disk`, but with ext4 in a file beside the folder."""
    folder.mkdir()
    image = folder.with_suffix(".ext4")
    subprocess.run(["mkfs.ext4", "-q", image, f"{size >> 10}k"], check=True)
    try:
        mount = ["mount", "-o", "loop", str(image), str(folder)]
        if os.geteuid() or subprocess.run(mount, check=False).returncode:
            pytest.skip("needs the right to mount a disk")
        try:
            yield
        finally:
            subprocess.run(["umount", "-l", folder], check=True)
    finally:
        image.unlink()


def disk_at(used_ratio: float, size: int = 1_000_000_000) -> list[DiskUse]:
    """A result of `read_disks`."""
    used = round(used_ratio * size)
    return [DiskUse(used, size - used)]


def disk_percents(log_server: LogServer) -> tuple[int, ...]:
    """How full the fullest disk of a group is, and the fullest one that a majority needs."""
    core = log_server.core
    heard = sorted([core._s.disk.report, *core.follower_disks.values()])
    return heard[-1].percent, heard[: core._s.config.quorum][-1].percent


class PowerCut(BaseException):
    """The process ends."""


class Call(NamedTuple):
    """A call of the disk; for the numbers see `_place`."""

    name: str
    path: Path
    offset: int = 0
    size: int = 0

    @property
    def is_in_thread(self) -> bool:
        return threading.current_thread() is not threading.main_thread()


@dataclass
class _Rule:
    """Concerns some calls: `after` so many of them, the next `times`."""

    names: Collection[str]
    path: str
    when: Callable[[Call], bool]
    after: int = 0
    times: int = 1 << 60

    def concerns(self, call: Call) -> bool:
        if call.name not in self.names or self.path not in str(call.path) or not self.when(call):
            return False
        self.after -= 1
        self.times -= self.after < 0
        return self.after < 0 <= self.times


def _always(_: Call) -> bool:
    return True


class FaultyDisk(OsDisk):
    """The disk of this machine, whose calls fail or wait as a test says.

    Syncs take no time: a killed process leaves its writes in the page cache.

    Attributes:
        calls: those that succeeded, in order.
        failed: those that failed, but for a missing file.
        room: number of bytes that can still be written; None: any number. Zeros and writes to files
            of constant size need no room.
        rewrites: whether writes to allocated blocks need no room either.
        halves: whether a signal interrupts each longer write, but not within a number.
        cached_bytes: how much of each read is in the page cache; None: all.
        waiting: how many calls `hold` has held back.
        opened: the open files by descriptor.
    """

    def __init__(self, *, dies_after: int | None = None) -> None:
        """`dies_after`: see `die_after`."""
        super().__init__()
        self.calls: list[Call] = []
        self.failed: list[Call] = []
        self.room: int | None = None
        self.rewrites = self.halves = False
        self.cached_bytes: int | None = None
        self.waiting = 0
        self._faults: list[tuple[_Rule, int | BaseException]] = []
        self._held: tuple[_Rule, threading.Event] | None = None
        self._bad_block: tuple[str, int] | None = None
        self.opened: dict[int, Path] = {}
        for name in CALLS:
            setattr(self, name, partial(self._call, name, getattr(self, name)))
        if dies_after is not None:
            self.die_after(dies_after)

    # --- the script -----------------------------------------------------------------------------

    def fail(
        self,
        names: str | Collection[str],
        error: int | BaseException = errno.EIO,
        *,
        path: str = "",
        when: Callable[[Call], bool] = _always,
        after: int = 0,
        times: int = 1 << 60,
    ) -> None:
        """Let calls fail with an errno or exception.

        Args:
            names: of the calls.
            error: what they raise.
            path: a text in the paths concerned.
            when: which of these calls are concerned.
            after: so many of them succeed before.
            times: so many fail.
        """
        names = (names,) if isinstance(names, str) else names
        self._faults.append((_Rule(names, path, when, after, times), error))

    def die_after(self, changes: int) -> None:
        """Let the process end after so many changes of the disk."""
        self.fail(CHANGES, PowerCut(), after=changes)

    def break_block(self, path: str, begin: int) -> None:
        """Make 4096 bytes unreadable until all are written again, or their file is removed."""
        self._bad_block = path, begin

    def repair(self) -> None:
        """End all faults."""
        self._faults.clear()
        self.room = self._bad_block = None

    def hold(
        self, path: str = "", name: str = "fdatasync", when: Callable[[Call], bool] = _always
    ) -> None:
        """Hold back calls until `release`; those held before continue."""
        self.release()
        self._held = _Rule((name,), path, when), threading.Event()

    def release(self) -> None:
        """Let all held calls continue."""
        held, self._held = self._held, None
        if held is not None:
            held[1].set()

    def paths(self, name: str, part: str = "") -> list[Path]:
        """The files of all successful calls of this name, with `part` in their path."""
        return [c.path for c in self.calls if c.name == name and part in str(c.path)]

    @property
    def synced(self) -> list[Path]:
        """The files and folders of all successful syncs."""
        return self.paths("fdatasync") + self.paths("sync_folder")

    @property
    def writes(self) -> list[tuple[int, int]]:
        """Offset and size of all successful writes."""
        return [(call.offset, call.size) for call in self.calls if call.name == "pwrite"]

    def close_all(self) -> None:
        """Close all files, as the end of a process does."""
        for fd in list(self.opened):
            self.close(fd)

    # --- calls ----------------------------------------------------------------------------------

    def _call(self, name: str, real: Any, target: Any, *args: Any, **more: Any) -> Any:
        path = target if isinstance(target, Path) else self.opened.get(target, Path())
        call = Call(name, path, *_place(name, args))
        held = self._held
        if held is not None and held[0].concerns(call):
            self.waiting += 1
            assert held[1].wait(30)
        try:
            for rule, error in self._faults:
                if rule.concerns(call):
                    raise _os_error(error) if isinstance(error, int) else error
            result = real(target, *args, **more)
        except FileNotFoundError:
            raise
        except BaseException:
            self.failed.append(call)
            raise
        if name in {"open", "lock"}:
            self.opened[result] = path
        self.calls.append(call)
        return result

    def close(self, fd: int) -> None:
        self.opened.pop(fd, None)
        os.close(fd)

    def pread(self, fd: int, size: int, offset: int) -> bytes:
        bad = self._bad_place(fd, offset, size)
        if bad is not None and bad <= offset:
            raise _os_error(errno.EIO)
        return os.pread(fd, size if bad is None else bad - offset, offset)

    gather_cached = gather_cached

    def pread_cached(self, fd: int, size: int, offset: int) -> bytes | None:
        # Not `super()`: file systems in memory do not support cached reads.
        known = size if self.cached_bytes is None else min(size, self.cached_bytes)
        return os.pread(fd, known, offset) if known else None

    def pwrite(self, fd: int, data: Any, offset: int) -> int:
        bad = self._bad_place(fd, offset, len(data))
        if bad is not None:
            if offset > bad or offset + len(data) < bad + _BLOCK:
                raise _os_error(errno.EIO)
            self._bad_block = None
        if self.room is not None and any(data) and not self._is_in_place(fd, offset, len(data)):
            if not self.room:
                raise _os_error(errno.ENOSPC)
            data = data[: self.room]
            self.room -= len(data)
        if self.halves and len(data) > 40:
            data = data[: len(data) // 8 * 4]
        return OsDisk.pwrite(fd, data, offset)

    def remove(self, path: Path) -> None:
        super().remove(path)
        if self._bad_block is not None and self._bad_block[0] in str(path):
            self._bad_block = None

    def fdatasync(self, fd: int) -> None:
        pass

    def sync_folder(self, folder: Path) -> None:
        pass

    def _is_in_place(self, fd: int, offset: int, size: int) -> bool:
        return self.opened[fd].name in _IN_PLACE or (
            self.rewrites
            and offset < os.fstat(fd).st_size
            and os.lseek(fd, offset, os.SEEK_HOLE) >= offset + size
        )

    def _bad_place(self, fd: int, offset: int, size: int) -> int | None:
        """The begin of the unreadable block if it is among these bytes."""
        if self._bad_block is None or self._bad_block[0] not in str(self.opened[fd]):
            return None
        begin = self._bad_block[1]
        return begin if offset < begin + _BLOCK and offset + size > begin else None


def _place(name: str, args: tuple[Any, ...]) -> tuple[int, int]:
    """Offset and size of a read or write, and the new size of a file that is cut."""
    if name == "pwrite":
        return args[1], len(args[0])
    if name in {"pread", "pread_cached"}:
        return args[1], args[0]
    return 0, args[0] if name == "truncate" else 0


def _os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
