"""Flushes files and folders to the disk; no other module calls fsync."""

import errno
import fcntl
import os
from pathlib import Path

# The file system has no F_FULLFSYNC, for example a network share. SQLite falls back to fsync after
# any error; here a failed write must stay an error, since a second flush may not report it again.
_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})
_FULL_FSYNC: int = getattr(fcntl, "F_FULLFSYNC", 0)
_HAS_FDATASYNC = hasattr(os, "fdatasync")


def flush_to_disk(fd: int, *, data_only: bool = False) -> None:
    """Make what was written to a file, or the names in a folder, survive a loss of power.

    On macOS fsync leaves the data in the drive's cache, and F_FULLFSYNC empties it. Source: Apple's
    fsync(2).

    Args:
        fd: the open file or folder.
        data_only: the file's times need not be flushed.

    Raises:
        OSError: the data may be lost.
    """
    if _FULL_FSYNC:
        try:
            fcntl.fcntl(fd, _FULL_FSYNC)
        except OSError as e:
            if e.errno not in _UNSUPPORTED:
                raise
            os.fsync(fd)
    elif data_only and _HAS_FDATASYNC:
        os.fdatasync(fd)
    else:
        os.fsync(fd)


def flush_folder(folder: os.PathLike[str]) -> None:
    """Make the names in a folder survive a loss of power."""
    fd = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    try:
        flush_to_disk(fd)
    finally:
        os.close(fd)


def replace_durably(fresh: Path, path: Path) -> None:
    """Rename `fresh`, whose content is flushed to disk, to `path`, and fsync the folder.

    Raises:
        OSError: the file may have either content after a loss of power.
    """
    fresh.replace(path)
    flush_folder(path.parent)


def write_durably(
    path: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None
) -> None:
    """Replace a file in one step. It never has another mode or owner, and no link is followed.

    Args:
        owner: the ids of a user and a group; by default those of this process.

    Raises:
        OSError: the file cannot be written; it is unchanged.
    """
    import tempfile  # noqa: PLC0415 (slow, and most commands write no file)

    fd, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(fd, "wb") as file:
            if owner:
                os.fchown(fd, *owner)
            os.fchmod(fd, mode)
            file.write(data)
            file.flush()
            flush_to_disk(fd)
        replace_durably(Path(name), path)
    finally:
        Path(name).unlink(missing_ok=True)
