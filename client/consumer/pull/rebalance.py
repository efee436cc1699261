"""Assigns the queues of a topic to the members of a consumer group. No I/O.

Each member computes its own share; the shares fit together because all members sort the same names.
"""

from collections.abc import Collection
from itertools import chain, repeat

from ledgermq.client.result import MessageQueue


def owners_of(
    queues: Collection[MessageQueue], members: Collection[str]
) -> dict[MessageQueue, str]:
    """Return the member that each queue belongs to, in contiguous blocks.

    The first members get any remainder. Source: AllocateMessageQueueAveragely of RocketMQ 4.9, the
    default strategy of its clients, which may be members of the same group.
    """
    names, ordered = sorted(set(members)), sorted(set(queues))
    share, extra = divmod(len(ordered), max(len(names), 1))
    shares = (share + (rank < extra) for rank in range(len(names)))
    blocks = (repeat(name, count) for name, count in zip(names, shares, strict=True))
    return dict(zip(ordered, chain.from_iterable(blocks), strict=False))


def allocate(
    queues: Collection[MessageQueue], members: Collection[str], me: str
) -> list[MessageQueue]:
    """Return the queues of member `me`.

    A member that the broker does not list yet gets no queues, because the others do not count it.
    """
    return [queue for queue, owner in owners_of(queues, members).items() if owner == me]
