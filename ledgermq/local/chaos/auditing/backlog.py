"""Counts the messages that a consumer group has yet to finish, without those that it filters."""

from collections import deque
from collections.abc import Callable, Iterator

from ledgermq import MessageExt, MessageQueue, QueueLag
from ledgermq.broker.filter.sql import compile_filter
from ledgermq.remoting.bodies.heartbeat import SubscriptionData

# Maximum number of messages that one count reads, and of offsets that are kept, for each queue.
_MAX_SCANNED = 1000

Filter = Callable[[MessageExt], bool]
Read = Callable[[MessageQueue, int, int], Iterator[MessageExt]]


def filter_of(subscription: SubscriptionData | None) -> Filter | None:
    """Return the predicate of a subscription; None if it takes all messages."""
    if subscription is None:
        return None
    if subscription.expression_type == "SQL92":
        sql = compile_filter(subscription.sub_string)
        return lambda message: sql.matches(message.properties)
    tags = {tag.strip() for tag in subscription.sub_string.split("||")} - {""}
    return None if not tags or "*" in tags else lambda message: message.tag in tags


class FilteredBacklog:
    """The backlog of one queue under a filter; it reads each message once."""

    def __init__(self) -> None:
        self._committed = self._scanned_until = 0
        self._wanted = deque[int]()

    def count(self, lag: QueueLag, wants: Filter, read: Read) -> int:
        """Return the number of subscribed messages; those that are not read yet count too."""
        if not self._committed <= lag.committed <= self._scanned_until <= lag.end:
            self._wanted.clear()
            self._scanned_until = lag.committed
        self._committed = lag.committed
        while self._wanted and self._wanted[0] < lag.committed:
            self._wanted.popleft()
        end = min(lag.end, self._scanned_until + _MAX_SCANNED - len(self._wanted))
        for message in read(lag.queue, self._scanned_until, end):
            self._scanned_until = message.queue_offset + 1
            if wants(message):
                self._wanted.append(message.queue_offset)
        return len(self._wanted) + max(0, lag.end - self._scanned_until)
