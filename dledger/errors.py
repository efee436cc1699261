"""Errors of the log."""

import errno
from typing import Final

from ledgermq.base.errors import CallerError, LedgerMQError, StorageError

# The next step for a node that cannot use its store. It never asks to remove one.
REFILL: Final = (
    "Keep this store, because it may have the only copy of acknowledged messages. If the other"
    " nodes have a leader and all messages, start this node with another storePathRootDir, and the"
    " leader fills it"
)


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

    def __init__(self, folder: object, store_id: str) -> None:
        super().__init__(
            f"the store in {folder} is fenced: its group has replaced it. Keep it, because it may"
            " have the only copy of acknowledged messages; mqadmin fencedMessages lists them. If"
            " the group still needs this node, start it with another storePathRootDir. If this is"
            " the right store after all, see mqadmin unfenceStore"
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
    "REFILL",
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
