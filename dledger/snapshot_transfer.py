"""Both ends of a snapshot's transfer, in pieces, to a follower that lacks the log's beginning.

One piece is sent at a time. The follower's reply says how many bytes it has, and requests the next
piece.
"""

from dataclasses import dataclass

from ledgermq.base.errors import FrameError

from .errors import SnapshotTooLargeError
from .ids import NodeId
from .raft.messages import InstallSnapshot, InstallSnapshotReply, PushReply
from .store.begin import Begin
from .store.snapshots import Snapshot

PIECE_BYTES = 512 << 10
# More than any group's metadata. No node saves a larger snapshot, or accepts one from a leader.
MAX_SNAPSHOT_BYTES = 512 << 20
_REPEAT_MS = 1000


def check_saved_size(snapshot: Snapshot) -> None:
    """Raise `SnapshotTooLargeError` for a snapshot that could not be sent to a follower."""
    if len(snapshot.payload) > MAX_SNAPSHOT_BYTES:
        raise SnapshotTooLargeError(
            f"the snapshot of entry {snapshot.index} has {len(snapshot.payload)} bytes, and the"
            f" limit is {MAX_SNAPSHOT_BYTES}. It is not saved, and the log grows until the state"
            " is smaller"
        )


def check_announced_size(message: InstallSnapshot) -> None:
    """Raise `FrameError` for a snapshot over the limit."""
    if message.total_bytes > MAX_SNAPSHOT_BYTES:
        raise FrameError(
            f"leader {message.sender} sends a snapshot of {message.total_bytes} bytes; this"
            f" node accepts {MAX_SNAPSHOT_BYTES}"
        )


@dataclass(slots=True)
class SnapshotSender:
    """The leader's end, for one follower in one session."""

    self_id: NodeId
    term: int
    session: int
    begin: Begin
    snapshot: Snapshot
    # Where the last piece that was sent starts, and when it was sent.
    offset: int = 0
    sent_ms: int = 0

    def piece(self, offset: int) -> tuple[InstallSnapshot, bytes]:
        """Return the message for the piece that starts at `offset`, and the piece."""
        payload = self.snapshot.payload
        message = InstallSnapshot(
            sender=self.self_id,
            term=self.term,
            session=self.session,
            base_index=self.begin.index - 1,
            base_term=self.begin.term,
            base_pos=self.begin.pos,
            base_chain=self.begin.chain,
            snapshot_index=self.snapshot.index,
            snapshot_term=self.snapshot.term,
            total_bytes=len(payload),
            offset=offset,
        )
        return message, payload[offset : offset + PIECE_BYTES]

    def follows(self, reply: InstallSnapshotReply) -> bool:
        """Return whether `reply` requests another piece of this snapshot."""
        same = (reply.term, reply.session) == (self.term, self.session)
        return same and self.offset < reply.received_bytes < len(self.snapshot.payload)

    def is_stuck(self, reply: PushReply, now_ms: int) -> bool:
        """Return whether a request was lost: the follower refuses a probe long after a piece."""
        same = (reply.term, reply.session) == (self.term, self.session)
        has_more = self.offset + PIECE_BYTES < len(self.snapshot.payload)
        return same and has_more and not reply.success and now_ms - self.sent_ms >= _REPEAT_MS


class SnapshotReceiver:
    """The follower's end. A piece of another snapshot replaces the one received so far."""

    def __init__(self) -> None:
        self._key: tuple[object, ...] = ()
        self._data = bytearray()

    def take(self, message: InstallSnapshot, payload: bytes) -> int:
        """Add a piece; return how many bytes have been received."""
        key = (message.sender, message.term, message.session, message.snapshot_index)
        if key != self._key:
            self._key, self._data = key, bytearray()
        if message.offset == len(self._data):
            self._data += payload
        return len(self._data)

    def whole(self, message: InstallSnapshot) -> Snapshot | None:
        """Return and release the snapshot if all of it has been received, else None."""
        if len(self._data) < message.total_bytes:
            return None
        payload, self._data, self._key = bytes(self._data), bytearray(), ()
        return Snapshot(message.snapshot_index, message.snapshot_term, payload, complete=False)
