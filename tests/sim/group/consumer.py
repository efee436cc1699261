"""A consumer that pops messages, and acknowledges most of them."""

import asyncio
from random import Random
from typing import TYPE_CHECKING

from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers.pop import (
    AckMessageRequest,
    ChangeInvisibleTimeRequest,
    PopMessageRequest,
    PopMessageResponse,
)
from ledgermq.remoting.message import MessageExt, decode_records

from .client import Client
from .deliveries import Deliveries
from .marks import Mark
from .subscriptions import Subscription

if TYPE_CHECKING:
    from .group import Group

# The last one is longer than log files are kept.
_INVISIBLE_MS = (500, 500, 2000, 2000, 9000)
_POLL_MS = 2500


class Consumer:
    """The only member of its group.

    Attributes:
        is_draining: pop without pauses, and acknowledge everything.
    """

    def __init__(
        self, group: "Group", deliveries: Deliveries, rng: Random, subscription: Subscription
    ) -> None:
        self.is_draining = False
        self._group = group
        self._deliveries = deliveries
        self._rng = rng
        self._subscription = subscription
        self._client = Client(group, rng)

    async def run(self) -> None:
        """Consume until the task is cancelled."""
        while True:
            if not self.is_draining:
                await asyncio.sleep(self._rng.uniform(0, 3))
            if self.is_draining or not self._subscription.absent:
                invisible_ms = 2000 if self.is_draining else self._rng.choice(_INVISIBLE_MS)
                await self._process(await self._pop(invisible_ms))

    async def abandon(self) -> None:
        """Pop messages with the longest invisible time, and acknowledge none."""
        await self._pop(_INVISIBLE_MS[-1])

    async def _pop(self, invisible_ms: int) -> RemotingCommand:
        header = PopMessageRequest(
            consumer_group=self._subscription.group,
            topic=self._subscription.topic,
            queue_id=-1,
            max_msg_nums=32 if self.is_draining else self._rng.choice((2, 32)),
            invisible_time=invisible_ms,
            poll_time=_POLL_MS,
            order=self._subscription.in_order,
        )
        reply = await self._client.call(RequestCode.POP_MESSAGE, header.to_ext())
        if reply.code == ResponseCode.POLLING_TIMEOUT:
            await asyncio.sleep(0.1)  # a node that hands over responds at once
        return reply

    async def _process(self, reply: RemotingCommand) -> None:
        if reply.code != ResponseCode.SUCCESS:
            return
        pop_ms = PopMessageResponse.of(reply).pop_time
        # The handle of a message has the first offset that the pop has read in its queue.
        starts: dict[tuple[str, int], int] = {}
        requests, has_failed = [], False
        messages = decode_records(reply.body)
        if self._subscription.by_priority:
            self._deliveries.check_levels(messages)
        for message in messages:
            start = starts.setdefault((message.topic, message.queue_id), message.queue_offset)
            sent = self._deliveries.received(self._subscription, message.body)
            self._group.marks[Mark.POPPED_AGAIN] += message.topic != self._subscription.topic
            if self._subscription.in_order:
                if has_failed:
                    continue
                self._deliveries.check_order(sent)
            fields = self._ack_fields(message, f"{start} {pop_ms}")
            if self.is_draining or self._rng.random() < 0.8:
                sent.consumed = True
                requests.append((RequestCode.ACK_MESSAGE, AckMessageRequest(**fields)))
                continue
            has_failed = True
            if self._rng.random() < 0.5:
                change = ChangeInvisibleTimeRequest(**fields, invisible_time=1000)
                requests.append((RequestCode.CHANGE_MESSAGE_INVISIBLETIME, change))
        node = self._client.choose_node()
        await asyncio.gather(*(self._client.call(c, h.to_ext(), node=node) for c, h in requests))

    def _ack_fields(self, message: MessageExt, handle: str) -> dict[str, object]:
        return {
            "consumer_group": self._subscription.group,
            "topic": message.topic,
            "queue_id": message.queue_id,
            "offset": message.queue_offset,
            "extra_info": handle,
        }
