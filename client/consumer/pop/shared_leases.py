"""Keeps the order of the messages that share a key's lease, as those of a batch handler do."""

from collections import defaultdict
from collections.abc import Hashable
from itertools import zip_longest

from ledgermq.base.override import override
from ledgermq.client.consumer.handlers.key_order import KeyOrder
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.message.properties import order_key

from .leases import Leased

# A key with so many messages or bytes has a backlog, which waits for their acks.
_BACKLOG_COUNT, _BACKLOG_BYTES = 32, 64 << 10


def _key_of(message: MessageExt) -> Hashable:
    return message.topic, message.broker_name, message.queue_id, order_key(message.properties)


class SharedLeases(KeyOrder[Leased]):
    """Orders the messages within each lease; the broker orders the leases."""

    def __init__(self) -> None:
        super().__init__(_key_of)

    @override
    def enter(self, received: Leased) -> bool:
        return not received.is_shared or super().enter(received)


def link(arrived: list[Leased], batch_size: int) -> None:
    """Link the messages of each key in the response to a pop."""
    by_key: dict[Hashable, list[Leased]] = defaultdict(list)
    for leased in arrived:
        by_key[_key_of(leased.message)].append(leased)
    for own in by_key.values():
        max_batch = 0
        if own[0].expiries:
            max_batch = 1  # brokers count a crash against the first unacknowledged message
        elif len(own) >= _BACKLOG_COUNT or sum(len(e.message.body) for e in own) >= _BACKLOG_BYTES:
            max_batch = batch_size
        for leased, following in zip_longest(own, own[1:]):
            leased.is_shared, leased.following = len(own) > 1, following
            leased.max_batch = max_batch
