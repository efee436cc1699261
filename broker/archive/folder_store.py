"""A folder as an `ObjectStore`: NFS, or a large slow disk.

A call on a hung mount never returns. So each call runs in a daemon thread of its own, which neither
the caller nor the end of the process waits for, and the number of these threads is limited.
"""

import asyncio
import errno
import fcntl
import heapq
import mmap
import os
import secrets
import stat
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, override

from ledgermq.base.flush import flush_folder, flush_to_disk
from ledgermq.base.threads import start_thread

from .store import PAGE, DeniedError, Listed, MissingError, ObjectStore, UnavailableError

MARK = "ledgermq-archive"
MAX_THREADS = 8
_PART_BYTES = 4 << 20
# From this size on, direct I/O saves more than its additional write costs.
_DIRECT_BYTES = 1 << 20
# A put writes its file here, and renames it when it is complete.
_INCOMING = ".incoming"
# An incoming file of this age is what a killed process has left.
_ABANDONED_S = 24 * 3600


class UnmarkedError(UnavailableError):
    """The folder lacks `MARK`: it is not mounted, or no group has used it yet."""


class FolderStore(ObjectStore):
    """Objects as files below `root`, which must exist. A call fails after `timeout_s`."""

    def __init__(self, root: Path, timeout_s: float) -> None:
        self.place = str(root)
        self._root, self._timeout_s = root, timeout_s
        self._threads = asyncio.Semaphore(MAX_THREADS)

    @override
    async def prepare(self) -> None:
        await self._in_thread(MARK, self._write_mark)

    @override
    async def put(self, name: str, data: bytes | memoryview) -> None:
        await self._call(name, lambda: self._write(self._root / name, data))

    @override
    async def get(self, name: str) -> bytes:
        return await self._call(name, lambda: self._read(name, 0, -1))

    @override
    async def get_range(self, name: str, start: int, end: int) -> bytes:
        return await self._call(name, lambda: self._read(name, start, max(end - start, 0)))

    @override
    async def list(self, prefix: str, after: str = "", limit: int = PAGE) -> list[Listed]:
        return await self._call(prefix, lambda: [*islice(self._walk(prefix, after), limit)])

    @override
    async def delete(self, name: str) -> None:
        await self._call(name, lambda: (self._root / name).unlink(missing_ok=True))

    async def _call[T](self, name: str, work: Callable[[], T]) -> T:
        """Run `work`; its result or error counts only if the mark exists before and after it."""

        def while_mounted() -> T:
            self._require_mark(name)
            try:
                return work()
            finally:
                self._require_mark(name)

        return await self._in_thread(name, while_mounted)

    async def _in_thread[T](self, name: str, work: Callable[[], T]) -> T:
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._threads.acquire()
                return await asyncio.wrap_future(self._start(work))
        except TimeoutError as e:
            cause = f"no response within {self._timeout_s:g} s. Check the mount and its server"
            raise UnavailableError(self.place, name, cause) from e
        except PermissionError as e:
            cause = f"{e.strerror}. Let user {os.getuid()} read and write the folder"
            raise DeniedError(self.place, name, cause) from e
        except OSError as e:
            raise UnavailableError(self.place, name, e.strerror or str(e)) from e

    def _start[T](self, work: Callable[[], T]) -> Future[T]:
        """Start a thread, which releases its place in `_threads` when it ends."""
        loop = asyncio.get_running_loop()

        def release(_: object = None) -> None:
            with suppress(RuntimeError):  # the event loop is closed
                loop.call_soon_threadsafe(self._threads.release)

        try:
            result = start_thread("archive-folder", work)
        except OSError:
            release()
            raise
        result.add_done_callback(release)
        return result

    def _require_mark(self, name: str) -> None:
        try:
            (self._root / MARK).stat()
        except FileNotFoundError:
            cause = (
                f"the folder has no file {MARK}, so it is not mounted or it is no archive. Mount"
                " the same folder on all nodes"
            )
            raise UnmarkedError(self.place, name, cause) from None

    def _write_mark(self) -> None:
        try:
            (self._root / MARK).touch()
        except FileNotFoundError:
            cause = "the folder does not exist. Create or mount it"
            raise UnavailableError(self.place, "", cause) from None
        flush_folder(self._root)

    def _read(self, name: str, start: int, size: int) -> bytes:
        try:
            with (self._root / name).open("rb") as file:
                file.seek(start)
                return file.read(size)
        except FileNotFoundError:
            raise MissingError(self.place, name, "the object is missing") from None

    def _write(self, path: Path, data: bytes | memoryview) -> None:
        incoming = self._root / _INCOMING
        self._make_folder(incoming)
        _remove_abandoned(incoming)
        self._make_folder(path.parent)
        temporary = incoming / secrets.token_hex(8)
        # The log has passwords. A group that may write the folder is that of the other nodes.
        mode = 0o640 if self._root.stat().st_mode & stat.S_IWGRP else 0o600
        try:
            with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT, mode), "wb") as file:
                _write_through(file, memoryview(data)[_write_direct(file.fileno(), data) :])
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)
        # Every level: a killed process may have created a folder without flushing its name.
        for folder in path.relative_to(self._root).parents:
            flush_folder(self._root / folder)

    def _make_folder(self, folder: Path) -> None:
        """Create a folder and its parents, but never the root."""
        if folder != self._root and not folder.is_dir():
            self._make_folder(folder.parent)
            folder.mkdir(exist_ok=True)

    def _walk(self, prefix: str, after: str) -> Iterator[Listed]:
        """Yield the files below a folder in the order of their whole names."""
        for name in self._children(prefix, after):
            if name.endswith("/"):
                yield from self._walk(name, after)
                continue
            try:
                found = (self._root / name).stat()
            except FileNotFoundError:
                continue  # deleted meanwhile
            yield Listed(name, found.st_size)

    def _children(self, prefix: str, after: str) -> Iterator[str]:
        """Yield the files, and the folders with "/", that can have a name above `after`."""
        last = ""
        while True:
            try:
                entries = os.scandir(self._root / prefix)
            except FileNotFoundError:
                return
            with entries:
                visible = (e for e in entries if e.name[0] != "." and e.name != MARK)
                names = (prefix + e.name + "/" * e.is_dir() for e in visible)
                page = heapq.nsmallest(PAGE, (n for n in names if n > last and _reaches(n, after)))
            yield from page
            if len(page) < PAGE:
                return
            last = page[-1]


def _reaches(name: str, after: str) -> bool:
    return name > after or (name.endswith("/") and after.startswith(name))


def _write_direct(fd: int, data: bytes | memoryview) -> int:
    """Write the whole pages of `data` without a copy in the page cache; return how many bytes.

    That is 0 if the file system has no direct I/O, or if `data` does not start at a page.
    """
    if sys.platform != "linux" or len(data) < _DIRECT_BYTES:
        return 0
    flags = fcntl.fcntl(fd, fcntl.F_GETFL)
    try:
        fcntl.fcntl(fd, fcntl.F_SETFL, flags | os.O_DIRECT)
        return os.write(fd, memoryview(data)[: len(data) - len(data) % mmap.PAGESIZE])
    except OSError as e:
        if e.errno != errno.EINVAL:
            raise
        return 0
    finally:
        fcntl.fcntl(fd, fcntl.F_SETFL, flags)


def _write_through(file: BinaryIO, data: memoryview) -> None:
    """Write and flush in parts, and drop each from the page cache.

    The next part reuses the pages, which takes a third of the CPU time and leaves the log cached.
    """
    for at in range(0, len(data) or 1, _PART_BYTES):
        file.write(data[at : at + _PART_BYTES])
        file.flush()
        flush_to_disk(file.fileno(), data_only=True)
        if hasattr(os, "posix_fadvise"):  # not on macOS
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _remove_abandoned(incoming: Path) -> None:
    for path in incoming.iterdir():
        with suppress(FileNotFoundError):
            if path.stat().st_mtime < time.time() - _ABANDONED_S:
                path.unlink()
