"""The pulled but unacknowledged messages of one queue. No I/O."""

from collections import OrderedDict
from collections.abc import Hashable, Iterable

from ledgermq.client.consumer.handlers.key_order import KeyOf, sender_key
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.message import MessageExt


class ProcessQueue:
    """Tracks the messages between the committable offset and the next offset to pull.

    Messages are added in offset order and acknowledged in any order. The oldest unacknowledged
    message is therefore the first in an insertion-ordered map; no sorting is needed.

    Attributes:
        queue: the queue.
        next_pull: the next offset to pull.
        cached_bytes: size of the bodies of the unacknowledged messages.
        dropped: the queue was reassigned or reset; do not deliver or commit its messages.
        retired: the queue goes to another member; finish what is in progress, deliver no more.
        sending: the number of messages that are being sent back.
        last: offset and store time of the last message that was added.
        committed: the offset of the last acknowledged commit, to commit each offset once.
        finished: `Finished.messages` of this member and earlier holders; None without an order.

    Invariant: every stored offset is < `next_pull`, and `committable` never decreases.
    """

    def __init__(
        self,
        queue: MessageQueue,
        start: int,
        finished: dict[int, int] | None = None,
        key_of: KeyOf = sender_key,
    ) -> None:
        self.finished = finished
        self._key_of = key_of
        self._last_noted = max(finished or (), default=-1)
        # Keys with an unfinished message. Their later ones repeat, as after a change of the filter.
        self._reopened: set[Hashable] = set()
        self.queue = queue
        self.next_pull = start
        self.cached_bytes = 0
        self.dropped = False
        self.retired = False
        self.sending = 0
        self.last: tuple[int, int] | None = None
        self.committed: int | None = None
        # By offset: how many messages came before, and the message.
        self._unacked: OrderedDict[int, tuple[int, MessageExt]] = OrderedDict()
        self._added = 0
        self._last_acked = -1

    def __len__(self) -> int:
        return len(self._unacked)

    @property
    def committable(self) -> int:
        """The offset to commit: all messages before it are acknowledged."""
        return next(iter(self._unacked), self.next_pull)

    @property
    def span(self) -> tuple[int, int] | None:
        """First and last unacknowledged offset; None if there is none."""
        if not self._unacked:
            return None
        return next(iter(self._unacked)), next(reversed(self._unacked))

    @property
    def overtaken(self) -> list[MessageExt]:
        """The unacknowledged messages before the last acknowledged one; they hold back commits."""
        return [m for offset, (_, m) in self._unacked.items() if offset < self._last_acked]

    @property
    def done_ahead(self) -> int:
        """The number of acknowledged messages that come again if this process is killed."""
        if not self._unacked:
            return 0
        before, _ = next(iter(self._unacked.values()))
        return self._added - before - len(self._unacked)

    def is_open(self, offset: int) -> bool:
        """Return whether the message may be delivered: it waits for its acknowledgement."""
        return not self.dropped and offset in self._unacked

    def add(self, messages: Iterable[MessageExt], next_pull: int) -> list[MessageExt]:
        """Add the messages of a pull; return the new ones in order."""
        new: list[MessageExt] = []
        for message in messages:
            # A follower's reply may start before the requested offset.
            if message.queue_offset >= self.next_pull:
                self._unacked[message.queue_offset] = self._added, message
                self._added += 1
                self.cached_bytes += len(message._raw_body)
                self.next_pull = message.queue_offset + 1
                new.append(message)
        if new:
            self.last = new[-1].queue_offset, new[-1].store_timestamp_ms
        self.next_pull = max(self.next_pull, next_pull)
        return self._without_finished(new, self.finished) if self.finished else new

    def _without_finished(
        self, new: list[MessageExt], finished: dict[int, int]
    ) -> list[MessageExt]:
        for message in new:
            if message.queue_offset > self._last_noted:
                self._reopened.clear()
                break
            key, noted = self._key_of(message), finished.pop(message.queue_offset, None)
            if noted == _identity(message) and key not in self._reopened:
                self.acknowledge(message.queue_offset)
            else:
                self._reopened.add(key)
        if len(finished) > 2 * self.done_ahead:
            first = self.committable
            self.finished = {at: identity for at, identity in finished.items() if at >= first}
        return [message for message in new if message.queue_offset in self._unacked]

    def acknowledge(self, offset: int) -> bool:
        """Remove one message; return False if it is not stored."""
        entry = self._unacked.pop(offset, None)
        if entry is None:
            return False
        self.cached_bytes -= len(entry[1]._raw_body)
        if self.finished is not None:
            self.finished[offset] = _identity(entry[1])
        if offset > self._last_acked:  # noqa: PLR1730 (faster than max)
            self._last_acked = offset
        return True

    def is_full(self, max_messages: int, max_bytes: int) -> bool:
        """Return True if pulling should pause."""
        return len(self._unacked) >= max_messages or self.cached_bytes >= max_bytes


def _identity(message: MessageExt) -> int:
    return message.store_timestamp_ms + message.physical_offset
