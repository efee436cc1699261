"""Errors of the log."""

import errno
from typing import Final

from ledgermq.base.errors import CallerError, LedgerMQError, StorageError

from .names import Names


class InvariantError(StorageError):
    """An invariant is broken; the node stops before it damages the log."""


class DamagedError(StorageError):
    """Bytes that were on disk are no longer what was written.

    Attributes:
        path: the damaged file.
        offset: byte in that file where the damage starts.
        what: description of the damage.
    """

    def __init__(self, path: object, offset: int, what: str) -> None:
        super().__init__(f"{path}: damaged at byte {offset}: {what}")
        self.path = path
        self.offset = offset
        self.what = what


class FencedError(CallerError):
    """The group has replaced this node's store, and continues without it.

    Attributes:
        store_id: id of that store.
    """

    def __init__(self, folder: object, store_id: str, names: Names) -> None:
        super().__init__(
            f"the store in {folder} is fenced: its group has replaced it. Keep it, because it may"
            f" have the only copy of acknowledged {names.entries}{names.list_fenced}. If the group"
            f" still needs this node, start it with another {names.folder}. If this is the right"
            f" store after all, {names.unfence}"
        )
        self.store_id = store_id


class DiskFullError(LedgerMQError):
    """The disk is full; nothing was appended, and reads still work."""


class SnapshotTooLargeError(DiskFullError):
    """No follower would accept this snapshot. As on a full disk, the older ones stay."""


_NO_ACCESS: Final = "Give the user that runs this node the right to read and write there"
_ADVICE: Final = {
    errno.EACCES: _NO_ACCESS,
    errno.EPERM: _NO_ACCESS,
    errno.EROFS: "Find out why its file system is read-only (dmesg), repair it, and start again",
    errno.EMFILE: "Raise the number of files that a process may open (ulimit -n)",
}
_CHECK_DISK: Final = (
    "Check the system's messages about this disk (dmesg), repair or replace it, and start again"
)


def storage_error(error: OSError, path: object, what: str) -> StorageError:
    """Return the error for a failed call on `path`; `what` names the call ("read", "write")."""
    elsewhere = f" ({error.filename})" if error.filename not in (None, str(path)) else ""
    advice = _ADVICE.get(error.errno or 0, _CHECK_DISK)
    return StorageError(f"{path}: {what} failed: {error.strerror}{elsewhere}. {advice}")


class HandshakeError(LedgerMQError):
    """The other node is not a member of this group, or has a different configuration."""


__all__ = [
    "CallerError",
    "DamagedError",
    "DiskFullError",
    "FencedError",
    "HandshakeError",
    "InvariantError",
    "SnapshotTooLargeError",
    "StorageError",
    "storage_error",
]
