"""Keeps the order of the messages that share a key's lease, in a run or a batch."""

from collections import defaultdict
from collections.abc import Hashable
from itertools import zip_longest
from typing import override

from ledgermq.client.consumer.handlers.key_order import KeyOrder
from ledgermq.remoting.message import MessageExt, PropertyName
from ledgermq.remoting.message.properties import order_key

from .leases import Leased
from .pop_handle import PopHandle

# A key with so many messages or bytes has a backlog, which waits for their acks.
_BACKLOG_COUNT, _BACKLOG_BYTES = 32, 64 << 10


def _key_of(message: MessageExt) -> Hashable:
    return message.topic, message.broker_name, message.queue_id, order_key(message.properties)


class SharedLeases(KeyOrder[Leased]):
    """Orders the messages within each lease; the broker orders the leases.

    Attributes:
        has_batches: a key's new lease also waits for a batch whose lease was lost. It waits for no
            single message, which an operator may have skipped because its handler hangs.
    """

    def __init__(self) -> None:
        super().__init__(self._lease_of)
        self.has_batches = False

    def _lease_of(self, message: MessageExt) -> Hashable:
        if self.has_batches:
            return _key_of(message)
        return _key_of(message), PopHandle.parse(message.properties[PropertyName.POP_CK]).pop_time

    def count_waiting(self) -> int:
        """Return the number of messages behind the first one of their key."""
        return len(self._keys) - len(self._waiting)

    @override
    def enter(self, received: Leased) -> bool:
        return not received.is_shared or super().enter(received)


def link(arrived: list[Leased], per_key: int, batch_size: int) -> None:
    """Link the messages of each key in the response to a pop that has asked for `per_key`."""
    by_key: dict[Hashable, list[Leased]] = defaultdict(list)
    for leased in arrived:
        by_key[_key_of(leased.message)].append(leased)
    for own in by_key.values():
        max_batch = 0
        if own[0].expiries and len(own) > 1:
            max_batch = 1  # brokers count a crash against the first unacknowledged message
        elif (
            own[0].expiries
            or len(own) >= min(per_key, _BACKLOG_COUNT)
            or sum(len(e.message._raw_body) for e in own) >= _BACKLOG_BYTES
        ):
            max_batch = batch_size
        for leased, following in zip_longest(own, own[1:]):
            leased.is_shared, leased.following = len(own) > 1, following
            leased.max_batch = max_batch
