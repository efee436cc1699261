"""Divides a channel's prefetch limit among its queues. No I/O."""

from collections.abc import Iterable
from typing import Final, Protocol

# Maximum number of messages per request, and per channel without a prefetch limit.
MAX_REQUEST: Final = 32
MAX_HELD: Final = 256


class Holder(Protocol):
    """A queue that is consumed."""

    @property
    def held(self) -> int:
        """Number of messages that are not settled."""

    @property
    def asked(self) -> int:
        """Maximum number of messages that the pending request may return."""


def room(limit: int, own: Holder, queues: Iterable[Holder]) -> int:
    """Return how many messages a queue may request now.

    The limit counts for all queues of the channel together (`prefetch_count`; 0: none). But a queue
    that holds none may always ask for one: the long poll of an empty queue must not keep the others
    waiting.
    """
    others = [queue for queue in queues if queue is not own]
    taken = own.held + sum(queue.held + queue.asked for queue in others)
    minimum = 1 if others and not own.held else 0
    return min(max((limit or MAX_HELD) - taken, minimum), MAX_REQUEST)
