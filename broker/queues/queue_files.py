"""The files of all consume queues: all of the same size, with a limited number open."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from pathlib import Path

from ledgermq.base.errors import StorageError
from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import storage_error
from ledgermq.dledger.host import finish_in_thread
from ledgermq.dledger.store.segments import translated_error

# Beyond this number, the least recently used queue file is closed.
_MAX_OPEN_FILES = 256


class QueueFiles:
    """Reads and writes files by path and keeps the most recently used ones open.

    Not thread-safe, except for `read` and `size`, which open the file themselves.

    Attributes:
        segment_bytes: size of each file.
    """

    def __init__(self, segment_bytes: int, disk: Disk, threads: Executor) -> None:
        """`threads` run the calls that may wait for the disk."""
        self.segment_bytes = segment_bytes
        self.disk = disk
        self._threads = threads
        self._fds: OrderedDict[Path, int] = OrderedDict()

    async def in_thread[T](self, function: Callable[..., T], *args: object) -> T:
        """Call a function that may wait for the disk, in a thread."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, function, *args)

    # --- reading ------------------------------------------------------------------------------

    def read_cached(self, path: Path, size: int, offset: int) -> bytes | None:
        """Return `size` bytes if all are in the page cache, else None."""
        try:
            fd = self._get(path, create=False)
            data = None if fd is None else self.disk.pread_cached(fd, size, offset)
        except OSError as e:
            raise translated_error(e, path, "read") from e
        # The cache may have only the first of several pages.
        return data if data is not None and len(data) == size else None

    def read(self, path: Path, size: int, offset: int) -> bytes:
        """Return up to `size` bytes, b"" if the file does not exist; may wait for the disk.

        It opens a descriptor of its own. Another thread could close a shared one, and its number
        could then belong to another file.
        """
        try:
            fd = self.disk.open(path)
        except FileNotFoundError:
            return b""
        except OSError as e:
            raise translated_error(e, path, "open") from e
        try:
            return self.disk.pread(fd, size, offset)
        except OSError as e:
            raise translated_error(e, path, "read") from e
        finally:
            self.disk.close(fd)

    def size(self, path: Path) -> int | None:
        """Return the length of a file in bytes, or None if it does not exist."""
        try:
            fd = self.disk.open(path)
        except FileNotFoundError:
            return None
        except OSError as e:
            raise translated_error(e, path, "open") from e
        try:
            return self.disk.size(fd)
        except OSError as e:
            raise translated_error(e, path, "read") from e
        finally:
            self.disk.close(fd)

    # --- writing ------------------------------------------------------------------------------

    def write(self, path: Path, data: memoryview, offset: int) -> None:
        """Write into a file; create it if it is missing.

        Raises:
            DiskFullError: no room.
        """
        try:
            fd = self._get(path, create=True)
            if fd is None:
                raise StorageError(f"{path}: the file cannot be created")
            while data:
                done = self.disk.pwrite(fd, data, offset)
                data, offset = data[done:], offset + done
        except OSError as e:
            raise translated_error(e, path, "write") from e

    def _get(self, path: Path, *, create: bool) -> int | None:
        fd = self._fds.get(path)
        if fd is not None:
            self._fds.move_to_end(path)
            return fd
        fd = self._open(path, create=create)
        if fd is None:
            return None
        self._fds[path] = fd
        if len(self._fds) > _MAX_OPEN_FILES:
            self.disk.close(self._fds.popitem(last=False)[1])
        return fd

    def _open(self, path: Path, *, create: bool) -> int | None:
        try:
            fd = self.disk.open(path, create=create)
        except FileNotFoundError:
            if not create:
                return None
            self.disk.make_folder(path.parent)
            fd = self.disk.open(path, create=True)
        try:
            if create and self.disk.size(fd) < self.segment_bytes:
                self.disk.truncate(fd, self.segment_bytes)
        except BaseException:
            self.disk.close(fd)
            raise
        return fd

    # --- removing -----------------------------------------------------------------------------

    async def remove_file(self, path: Path) -> None:
        """Remove a file."""
        self._forget(path)
        await finish_in_thread(self._threads, self.disk.remove, path)

    async def remove_folder(self, folder: Path) -> None:
        """Remove a folder with its files."""
        self._forget(folder)
        await finish_in_thread(self._threads, self.disk.remove_folder, folder)

    def _forget(self, where: Path) -> None:
        """Close a file, or all files in a folder, before its removal."""
        # Text is compared: `is_relative_to` would take a millisecond, for each topic deleted.
        for path in [p for p in self._fds if f"{p}/".startswith(f"{where}/")]:
            self.disk.close(self._fds.pop(path))

    def close(self) -> None:
        """Close every file."""
        for fd in self._fds.values():
            self.disk.close(fd)
        self._fds.clear()


def sync_paths(disk: Disk, files: Iterable[Path], folders: Iterable[Path]) -> None:
    """Sync the content of files and the file names in folders; skip what has been removed.

    Waits for the disk; may run in a thread.
    """
    for path in files:
        try:
            fd = disk.open(path)
        except FileNotFoundError:
            continue
        except OSError as e:
            raise storage_error(e, path, "open") from e
        try:
            disk.fdatasync(fd)
        except OSError as e:
            raise storage_error(e, path, "fdatasync") from e
        finally:
            disk.close(fd)
    for folder in folders:
        try:
            disk.sync_folder(folder)
        except FileNotFoundError:
            continue
        except OSError as e:
            raise storage_error(e, folder, "fsync") from e
