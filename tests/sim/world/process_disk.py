"""The disk as a process uses it: descriptors, locks and the duration of calls."""

import errno
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from ledgermq.dledger.disk import gather_cached

from .inode import Inode
from .names import Folder, Node, error

if TYPE_CHECKING:
    from .process import Process
    from .sim_disk import SimDisk


class Killed(BaseException):
    """Unwinds the code of a killed process."""


class ProcessDisk:
    """Implements `Disk`. In a thread, simulated time passes before each call takes effect.

    After the process was killed, calls raise `Killed` and do nothing.
    """

    can_ask_cache = True
    gather_cached = gather_cached

    def __init__(self, process: Process, disk: SimDisk) -> None:
        self._process = process
        self._disk = disk
        self._files: dict[int, Inode] = {}
        self._locks: dict[int, Node] = {}
        # Whether calls must be checked, because the process is dead or a trap is set.
        self._odd = False
        self._dead = False
        self._trap: tuple[Callable[[], None], str | None] | None = None
        self._trap_in = 0

    @property
    def is_slow(self) -> bool:
        """Whether writes and syncs are slow."""
        return self._disk.slow_us > 0

    def set_trap(self, n: int, action: Callable[[], None], kind: str | None) -> None:
        self._trap, self._trap_in, self._odd = (action, kind), n, True

    def clear_trap(self) -> None:
        self._trap, self._odd = None, self._dead

    def release(self) -> None:
        """Release descriptors and locks of a dead process."""
        self._dead = self._odd = True
        self._trap = None
        for node in self._locks.values():
            self._disk.locks.pop(node, None)
        self._locks.clear()
        self._files.clear()

    def _look(self, kind: str) -> None:
        if self._dead:
            raise Killed
        if self._trap is None or self._trap[1] not in (None, kind):
            return
        self._trap_in -= 1
        if self._trap_in <= 0:
            action, self._trap, self._odd = self._trap[0], None, False
            action()
            if self._dead:
                raise Killed

    def _wait(self, kind: str) -> None:
        """Check a call and let its time pass; frequent calls and syncs do that themselves."""
        if self._odd:
            self._look(kind)
        job = self._process.job
        if job is not None:
            job.wait(self._disk.call_us())

    def _file(self, fd: int) -> Inode:
        file = self._files.get(fd)
        if file is None:
            raise error(errno.EBADF)
        return file

    # --- files ----------------------------------------------------------------------------------

    def open(self, path: Path, *, create: bool = False) -> int:
        self._wait("open")
        inode = self._disk.open(path, create=create)
        fd = self._disk.next_fd()
        self._files[fd] = inode
        return fd

    def close(self, fd: int) -> None:
        # Do not raise `Killed`: a dead process closes its files while it unwinds.
        if self._dead:
            return
        if self._files.pop(fd, None) is not None:
            return
        node = self._locks.pop(fd, None)
        if node is None:
            raise error(errno.EBADF)
        self._disk.locks.pop(node, None)

    def pread(self, fd: int, size: int, offset: int) -> bytes:
        self._wait("pread")
        return self._disk.read(self._file(fd), size, offset)

    def pread_cached(self, fd: int, size: int, offset: int) -> bytes | None:
        if self._odd:
            self._look("pread_cached")
        disk = self._disk
        chance = disk.world.random()
        if chance < disk.miss_chance:
            # In half of the cases the first pages are cached.
            is_partly = size > 1 and chance < disk.miss_chance / 2
            return disk.read(self._file(fd), size // 2, offset) if is_partly else None
        return disk.read(self._file(fd), size, offset)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> int:
        if self._odd:
            self._look("pwrite")
        process, disk = self._process, self._disk
        if process.job is not None:
            process.job.wait(disk.call_us() + disk.slow_us)
        elif disk.slow_us:
            process.owed_us += disk.slow_us
        return disk.write(self._file(fd), bytes(data), offset)

    def truncate(self, fd: int, size: int) -> None:
        self._wait("truncate")
        self._disk.cut(self._file(fd), size)

    def size(self, fd: int) -> int:
        self._wait("size")
        return self._file(fd).cache.length

    def make_hole(self, fd: int, start: int, end: int) -> None:
        """This disk cannot free a part of a file."""

    def next_data(self, fd: int, offset: int) -> int | None:
        self._wait("next_data")
        return self._file(fd).next_data(offset)

    def fdatasync(self, fd: int) -> None:
        if self._odd:
            self._look("fdatasync")
        process, disk = self._process, self._disk
        inode, up_to = self._file(fd), disk.number
        disk.counts["syncs"] += 1
        if process.job is not None:
            process.job.wait(disk.sync_us())
        elif disk.slow_us:
            process.owed_us += disk.slow_us
        disk.sync(inode, up_to)

    # --- names ----------------------------------------------------------------------------------

    def lock(self, path: Path, *, folder: bool = False) -> int:
        self._wait("lock")
        disk = self._disk
        node: Node = disk.names.folder(path) if folder else disk.open(path, create=True)
        if node in disk.locks:
            raise BlockingIOError(errno.EAGAIN, "locked", str(path))
        fd = disk.next_fd()
        self._locks[fd] = node
        disk.locks[node] = fd
        return fd

    def names(self, folder: Path) -> list[str]:
        self._wait("names")
        node = self._disk.names.find(folder)
        return sorted(node.entries) if isinstance(node, Folder) else []

    def exists(self, path: Path) -> bool:
        self._wait("exists")
        return self._disk.names.find(path) is not None

    def file_id(self, path: Path) -> str:
        return "" if self._disk.names.find(path) is None else str(self._disk.copies)

    def make_folder(self, folder: Path) -> None:
        self._wait("make_folder")
        self._disk.make_folder(folder)

    def remove(self, path: Path) -> None:
        self._wait("remove")
        self._disk.remove(path)

    def remove_folder(self, folder: Path) -> None:
        self._wait("remove_folder")
        self._disk.remove_folder(folder)

    def rename(self, old: Path, new: Path) -> None:
        self._wait("rename")
        self._disk.rename(old, new)

    def sync_folder(self, folder: Path) -> None:
        if self._odd:
            self._look("sync_folder")
        process, disk = self._process, self._disk
        disk.counts["syncs"] += 1
        if process.job is not None:
            process.job.wait(disk.sync_us())
        elif disk.slow_us:
            process.owed_us += disk.slow_us
        disk.sync_folder(folder)
