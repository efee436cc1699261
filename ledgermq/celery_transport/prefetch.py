"""How many messages a queue of a channel may ask for. Pure."""

from collections.abc import Iterable
from typing import Final, Protocol

# Most messages of one request, and of a channel without a limit.
MAX_REQUEST: Final = 32
MAX_HELD: Final = 256


class Holder(Protocol):
    """A queue that is consumed."""

    @property
    def held(self) -> int:
        """Number of messages that are not settled."""

    @property
    def asked(self) -> int:
        """Most messages that a request under way may bring."""


def room(limit: int, own: Holder, queues: Iterable[Holder]) -> int:
    """Return how many messages a queue may ask for now.

    The limit counts for all queues of the channel together (`prefetch_count`; 0: none). But a queue
    that holds none may always ask for one: the long poll of an empty queue must not keep the others
    waiting.
    """
    others = [queue for queue in queues if queue is not own]
    taken = own.held + sum(queue.held + queue.asked for queue in others)
    least = 1 if others and not own.held else 0
    return min(max((limit or MAX_HELD) - taken, least), MAX_REQUEST)
