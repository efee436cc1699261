"""Files of one fixed size, named by their start offset, used as one address space.

Files are not memory-mapped: a page fault would hold the interpreter's lock, and a write on a full
disk would raise SIGBUS. Reads on the event loop use `preadv(RWF_NOWAIT)`.

Only the newest files stay open. An older one is opened for each call, and counts as not cached.
"""

import errno
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from itertools import islice
from pathlib import Path

from ledgermq.base.net.open_files import file_limit
from ledgermq.dledger.disk import Disk, OsDisk, Ranges, ensure_folder
from ledgermq.dledger.errors import CallerError, DiskFullError, StorageError, storage_error
from ledgermq.dledger.names import NODE_NAMES, Names

_NAME_DIGITS = 20
_ZERO_CHUNK = bytes(1 << 20)
# Linux caches a write as one unit, and each later fsync there visits all of its blocks.
_ZERO_WRITE_BYTES = 64 << 10
# The smallest unit that common file systems allocate.
_BLOCK_BYTES = 4096
_NO_ROOM = (errno.ENOSPC, errno.EDQUOT)
# Removed files that are kept open: more than there can be reads in threads.
_KEPT_OPEN = 64
# The files of a log take one in so many of the descriptors that the process may have.
OPEN_SHARE = 8

Freeing = Callable[[int], AbstractContextManager[object]]


class Segments:
    """Sparse files of `segment_bytes` each in one folder.

    Not safe for concurrent writes; `sync` and `read` may run in a thread.

    Attributes:
        threads: threads that free the space of removed files, which takes a second for a GiB on
            some disks. Without them it is freed immediately. Shut them down before `close`.
        on_failed_append: gets the error of each append that has found no room.
        freeing: returns a context for each call that frees a file of `drop_below`, from its size.
            The newest files do not count, because they may have no content that could be freed.
    """

    def __init__(
        self,
        folder: Path,
        segment_bytes: int,
        *,
        repair_size: bool = False,
        disk: Disk | None = None,
        names: Names = NODE_NAMES,
    ) -> None:
        """Open the existing files.

        Args:
            folder: created if missing.
            segment_bytes: size of each file.
            repair_size: `segment_bytes` is known to be right, so a shorter file has lost its end:
                extend it with zeros.
            disk: this machine's disk unless given.
            names: the owner's words for advice.

        Raises:
            CallerError: the files were created with another size.
        """
        self.folder, self.names = folder, names
        self.segment_bytes = segment_bytes
        self.disk: Disk = disk or OsDisk()
        with translated_errors(folder, "open"):
            ensure_folder(self.disk, folder)
            files = self.disk.names(folder)
        # Start offsets of all files, and the descriptors of the open ones.
        self._bases: set[int] = set()
        self._fds: dict[int, int] = {}
        self._max_open = file_limit() // OPEN_SHARE
        # The files that a call is using, perhaps in a thread; they must not be closed.
        self._in_use: list[int] = []
        # Start offsets of the files that had their full size when they were opened.
        self.whole: set[int] = set()
        self.threads: Executor | None = None
        self.freeing: Freeing = nullcontext
        self.on_failed_append: Callable[[Exception], None] = lambda _error: None
        # Descriptors of removed files: those that still take space, and those that are empty.
        self._to_empty: deque[tuple[int, Freeing]] = deque()
        self._dropped: deque[int] = deque()
        # Those of the first kind, until their space is freed.
        self._emptying: set[int] = set()
        self._dirty: set[int] = set()
        # A file was created whose name may not be on disk yet.
        self._has_new_names = False
        # The error of the first sync that failed: no later one can prove that data is on disk.
        self._failed: str | None = None
        found = [n for n in files if len(n) == _NAME_DIGITS and n.isdigit()]
        try:
            for name in found:
                self._open(folder / name, repair_size=repair_size)
            for base in self._bases - self.whole:
                with translated_errors(self.path_of(base), "write"):
                    self._on_file(base, lambda fd: self.disk.truncate(fd, segment_bytes))
        except BaseException:
            self.close()
            raise

    def _open(self, path: Path, *, repair_size: bool) -> None:
        base = int(path.name)
        with translated_errors(path, "open"):
            size = self.disk.size(self._keep_open(base, self.disk.open(path)))
        fits = size in (0, self.segment_bytes) or (repair_size and size < self.segment_bytes)
        if base % self.segment_bytes or not fits:
            raise CallerError(
                f"{path} has {size} bytes and starts at {base}; the configured segment size is"
                f" {self.segment_bytes}. Set the size the store was created with"
                f" ({self.names.file_bytes}), or choose another {self.names.folder}."
            )
        if size == self.segment_bytes:
            self.whole.add(base)

    def _keep_open(self, base: int, fd: int) -> int:
        """Add a file's descriptor, and close the oldest other one if there are too many."""
        self._bases.add(base)
        self._fds[base] = fd
        for old in list(islice(self._fds, max(len(self._fds) - self._max_open, 0))):
            # In this order, because a thread marks a file before it looks for the descriptor.
            old_fd = self._fds.pop(old)
            if old in self._in_use:
                self._fds[old] = old_fd
            else:
                self.disk.close(old_fd)
        return fd

    def _on_file[T](self, base: int, call: Callable[[int], T]) -> T | None:
        """Call with a file's descriptor; None without the file. May run in a thread."""
        self._in_use.append(base)
        fd, own = self._fds.get(base), None
        try:
            if fd is None and base in self._bases:
                with suppress(FileNotFoundError):  # it was removed a moment ago
                    fd = own = self.disk.open(self.path_of(base))
            return None if fd is None else call(fd)
        finally:
            self._in_use.remove(base)
            if own is not None:
                self.disk.close(own)

    @property
    def bases(self) -> list[int]:
        """Start offsets of the existing files, ascending."""
        return sorted(self._bases)

    def path_of(self, pos: int) -> Path:
        """Return the path of the file that holds `pos`."""
        return self.folder / f"{pos - pos % self.segment_bytes:0{_NAME_DIGITS}d}"

    # --- writing ------------------------------------------------------------------------------

    def write(self, pos: int, data: bytes | memoryview) -> None:
        """Write at `pos`; data must not cross a segment's end.

        Raises:
            DiskFullError: no room; part of the data may have been written.
            StorageError: the disk failed.
        """
        offset = pos % self.segment_bytes
        base = pos - offset
        if offset + len(data) > self.segment_bytes:
            raise CallerError(f"{len(data)} bytes at {pos} cross the end of a segment")
        try:
            fd = self._fds.get(base)
            if fd is None:
                is_new = base not in self._bases
                fd = self._create(base) if is_new else self.disk.open(self.path_of(base))
                self._keep_open(base, fd)
            done = self.disk.pwrite(fd, data, offset)
            while done < len(data):
                done += self.disk.pwrite(fd, memoryview(data)[done:], offset + done)
        except OSError as e:
            raise translated_error(e, self.path_of(pos)) from e
        self._dirty.add(base)

    def _create(self, base: int) -> int:
        path = self.path_of(base)
        fd = self.disk.open(path, create=True)
        try:
            self.disk.truncate(fd, self.segment_bytes)
        except BaseException:
            self.disk.close(fd)
            raise
        self._has_new_names = True
        return fd

    def zero(self, start: int, end: int) -> None:
        """Overwrite start..end (exclusive) with zeros, last bytes first.

        In this order a crash in between leaves a log that is too long, not one with old entries
        behind a gap.
        """
        pos = end
        while pos > start:
            base = (pos - 1) - (pos - 1) % self.segment_bytes
            low = max(start, base, pos - _ZERO_WRITE_BYTES)
            if base in self._bases:
                self.write(low, _ZERO_CHUNK[: pos - low])
            pos = low

    def wipe(self, start: int, end: int) -> None:
        """Zero the bytes that writes to start..end (exclusive, in one segment) have left.

        Last bytes first, as in `zero`: the next start takes whole entries behind zeros for damage.
        Only bytes that are not zero are written: for the others the disk may have no room.
        """
        for pos in reversed(range(start, end, len(_ZERO_CHUNK))):
            self._wipe_chunk(pos, min(len(_ZERO_CHUNK), end - pos))

    def _wipe_chunk(self, start: int, size: int) -> None:
        # A block that cannot be read is overwritten as a whole: the disk refuses to write a part.
        data = self.read_around(start, size, b"\1")
        if data == _ZERO_CHUNK[:size]:
            return
        stop = size
        while stop > 0:
            # Block by block, because the next one may be a hole.
            at = max(stop - 1 - (start + stop - 1) % _BLOCK_BYTES, 0)
            if any(data[at:stop]):
                self.write(start + at, _ZERO_CHUNK[: stop - at])
            stop = at

    def clear_after(self, pos: int) -> None:
        """Zero the bytes from `pos` to the end of its segment; holes stay holes."""
        for start, size in self.written_after(pos):
            self._wipe_chunk(start, size)

    def written_after(self, pos: int) -> Iterator[tuple[int, int]]:
        """Yield (position, size) of each range from `pos` to its segment's end that is no hole."""
        base = pos - pos % self.segment_bytes
        end = base + self.segment_bytes
        while pos < end:
            with translated_errors(self.path_of(base), "open"):
                data = self._on_file(base, lambda fd: self.disk.next_data(fd, pos - base))  # noqa: B023
            if data is None:
                return
            pos = base + data
            size = min(len(_ZERO_CHUNK), end - pos)
            yield pos, size
            pos += size

    def drop_from(self, base: int) -> None:
        """Remove the files that start at `base` or later, in descending order."""
        self._drop([b for b in reversed(self.bases) if b >= base], nullcontext)

    def drop_below(self, base: int) -> None:
        """Remove the files that start before `base`, in ascending order."""
        self._drop([b for b in self.bases if b < base], self.freeing)

    def move_out(self, base: int, folder: Path) -> None:
        """Move a file into another folder of its file system; the caller syncs both folders."""
        self.disk.rename(self.path_of(base), folder / self.path_of(base).name)
        self._dirty.discard(base)
        self._bases.remove(base)
        if base in self._fds:
            self._dropped.append(self._fds.pop(base))

    def _drop(self, bases: list[int], freeing: Freeing) -> None:
        """Remove files, in this order.

        They are emptied after the removal of their names is synced: a loss of power must not bring
        back an empty file. They are closed much later, because a thread may still read from one,
        and must not find another file under its descriptor.
        """
        self._bases.difference_update(bases)
        removed = [self._fds.pop(base) for base in bases if base in self._fds]
        for base in bases:
            self._dirty.discard(base)
            self.disk.remove(self.path_of(base))
        # Even without files to remove: an earlier process may have been killed before this sync.
        self.disk.sync_folder(self.folder)
        self._emptying.update(removed)
        self._to_empty += [(fd, freeing) for fd in removed]
        if self.threads is None:
            self._empty_dropped()
        elif removed:
            with suppress(RuntimeError):  # the threads are shut down: `close` frees the space
                self.threads.submit(self._empty_dropped)
        while len(self._dropped) > _KEPT_OPEN:
            self.disk.close(self._dropped.popleft())

    @property
    def emptying(self) -> int:
        """The number of removed files that still take space."""
        return len(self._emptying)

    def _empty_dropped(self) -> None:
        """Free the space of removed files. May run in several threads."""
        with suppress(IndexError):
            while True:
                fd, freeing = self._to_empty.popleft()
                with freeing(self.segment_bytes):
                    self.disk.truncate(fd, 0)
                self._emptying.discard(fd)
                # Only now may it be closed: the system can reuse a closed descriptor at any time.
                self._dropped.append(fd)

    def sync(self) -> None:
        """Put everything written so far on disk. May run in a thread.

        Raises:
            StorageError: it may not be on disk, and the page cache can no longer be trusted.
        """
        if self._failed is not None:
            # The kernel reports a failed write-back only once: a second sync would succeed although
            # the data is lost.
            raise StorageError(self._failed)
        # In ascending order: some file systems store the name of a new file with its first sync,
        # and after a loss of power a gap between two files would look like a removed file.
        dirty = [*self._dirty]
        dirty.sort()
        for base in dirty:
            self._dirty.discard(base)
            self.sync_file(base)
        if self._has_new_names:
            self._has_new_names = False
            try:
                self.disk.sync_folder(self.folder)
            except OSError as e:
                raise self._note_failure(e, self.folder, "fsync") from e

    def sync_file(self, pos: int) -> None:
        """Sync the file that holds `pos`, even if a thread is syncing it at the same time.

        Raises:
            StorageError: see `sync`.
        """
        try:
            self._on_file(pos - pos % self.segment_bytes, self.disk.fdatasync)
        except OSError as e:
            raise self._note_failure(e, self.path_of(pos), "fdatasync") from e

    def _note_failure(self, e: OSError, path: Path, what: str) -> StorageError:
        error = storage_error(e, path, what)
        self._failed = str(error)
        return error

    # --- reading ------------------------------------------------------------------------------

    def read(self, pos: int, size: int) -> bytes:
        """Return up to `size` bytes at `pos`: fewer at a segment's end, none without a file.

        May block on the disk.
        """
        offset = pos % self.segment_bytes
        size = min(size, self.segment_bytes - offset)
        try:
            return self._on_file(pos - offset, lambda fd: self.disk.pread(fd, size, offset)) or b""
        except OSError as e:
            raise storage_error(e, self.path_of(pos), f"read at {pos}") from e

    def read_around(self, pos: int, size: int, lost: bytes = b"\0") -> bytes:
        """`read`, with `lost` in place of each byte that the disk cannot read.

        A read that meets a bad sector returns only the bytes before it, so `read` alone would miss
        the bytes behind it.
        """
        base = pos - pos % self.segment_bytes
        end = min(pos + size, base + self.segment_bytes) if base in self._bases else pos
        parts: list[bytes] = []
        while pos < end:
            part = b""
            with suppress(StorageError):
                part = self.read(pos, end - pos)
            parts.append(part or lost * min(_BLOCK_BYTES - pos % _BLOCK_BYTES, end - pos))
            pos += len(parts[-1])
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def read_nowait(self, pos: int, size: int) -> bytes | None:
        """Return `size` bytes at `pos` if the page cache has all of them, else None."""
        offset = pos % self.segment_bytes
        fd = self._fds.get(pos - offset)
        if fd is None or offset + size > self.segment_bytes:
            return None
        try:
            data = self.disk.pread_cached(fd, size, offset)
        except OSError as e:
            raise storage_error(e, self.path_of(pos), f"read at {pos}") from e
        return data if data is not None and len(data) == size else None

    def gather_nowait(self, ranges: Ranges, head_bytes: int) -> tuple[bytes, bytes] | None:
        """Return the headers before these ranges, and the ranges; see `disk.gather_cached`."""
        return self.disk.gather_cached(self._fds, self.segment_bytes, ranges, head_bytes)

    def close(self) -> None:
        """Close the files."""
        for fd in (*self._fds.values(), *(fd for fd, _ in self._to_empty), *self._dropped):
            self.disk.close(fd)
        for closed in (self._bases, self._fds, self._to_empty, self._dropped):
            closed.clear()


def translated_error(e: OSError, path: Path, what: str = "write") -> DiskFullError | StorageError:
    """Return the error of this package for a failed call on `path`; `what` names the call."""
    if e.errno in _NO_ROOM:
        return DiskFullError(f"{path}: no room left on the device; free some or move the store")
    return storage_error(e, path, what)


@contextmanager
def translated_errors(path: Path, what: str) -> Iterator[None]:
    """Translate an OSError raised inside by `translated_error`."""
    try:
        yield
    except OSError as e:
        raise translated_error(e, path, what) from e
