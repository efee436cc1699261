"""A consumer that pulls a topic and commits its offsets, and a reader of unread messages."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import TYPE_CHECKING

from ledgermq.broker.state.topics import dlq_topic
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.send import SendBackRequest
from ledgermq.remoting.message import MessageExt, decode_records
from tests.sim.invariants import require
from tests.support.requests import heartbeat_request, pull_request

from .client import Client
from .producer import QUEUES
from .subscriptions import Subscription
from .work import Work

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

_IDLE_S = 0.3
# Of so many steps, one sends a heartbeat, and repeats the commits that a failover may have lost.
_HEARTBEAT_STEPS = 5


class Worker:
    """The only member of its group. It checks that it gets each message of a queue, in order.

    Attributes:
        pause_s: the time between two steps, which then take few messages.
    """

    def __init__(
        self,
        group: Group,
        rng: Random,
        to: Subscription,
        forward: Callable[[], Awaitable[bool]] | None = None,
        *,
        rejects: bool = False,
        replays: bool = False,
    ) -> None:
        """Create a worker.

        Args:
            forward: sends a result; a message is processed only after its success.
            rejects: each message becomes a dead letter.
            replays: another consumer group reads those dead letters.
        """
        self.pause_s = 0.0
        self._group, self._to = group, to
        self._client = Client(group, rng)
        self._forward, self._rejects = forward, rejects
        self._name = "replaying" if replays else to.group
        self._topic = dlq_topic(to.group) if replays else to.topic
        self._subscribed = self._topic
        self._offsets = [0] * (1 if replays else QUEUES)
        self._steps = self._created = 0

    async def run(self) -> None:
        """Consume until the task is cancelled."""
        while True:
            waited_s = 0.0
            while waited_s < self.pause_s:
                await asyncio.sleep(_IDLE_S)
                waited_s += _IDLE_S
            if not await self.step():
                await asyncio.sleep(_IDLE_S)

    async def step(self) -> bool:
        """Pull each queue that has messages once; return whether one was processed."""
        truth = self._group.truth
        is_due, self._steps = self._steps % _HEARTBEAT_STEPS == 0, self._steps + 1
        if (created := truth.metadata.creation_index(self._topic)) is None:
            return False
        if created != self._created:
            self._created, self._offsets = created, [0] * len(self._offsets)
        before = list(self._offsets)
        if is_due:
            await self._ask(heartbeat_request("worker", self._name, self._subscribed, pops=False))
        for queue_id, offset in enumerate(before):
            if offset < len(truth.queue(self._topic, created, queue_id)):
                await self._pull(queue_id, created)
            if is_due or self._offsets[queue_id] > offset:
                fields = {"consumerGroup": self._name, "topic": self._topic}
                fields |= {"queueId": str(queue_id), "commitOffset": str(self._offsets[queue_id])}
                await self._ask(request(RequestCode.UPDATE_CONSUMER_OFFSET, fields))
        return before != self._offsets

    async def _ask(self, command: RemotingCommand) -> RemotingCommand:
        return await self._client.call(command.code, command.ext, command.body)

    async def _pull(self, queue_id: int, created: int) -> None:
        offset, count = self._offsets[queue_id], 1 if self.pause_s else 32
        more = {"queue_id": queue_id, "consumer_group": self._name, "max_msg_nums": count}
        reply = await self._ask(pull_request(self._topic, offset, **more))
        if self._group.truth.metadata.creation_index(self._topic) != created:
            return
        if reply.code == ResponseCode.PULL_OFFSET_MOVED:
            following = int(reply.ext["nextBeginOffset"])
            what = f"{self._name} is moved from {offset} to {following} in queue {queue_id}"
            require(following <= offset, "unread_messages_stay", what)
        queue = self._group.truth.queue(self._topic, created, queue_id)
        for message in decode_records(reply.body) if reply.code == ResponseCode.SUCCESS else ():
            is_next = message.body == queue[self._offsets[queue_id]].body
            require(is_next, "reads_are_true", f"{self._name} gets {message.body[:12]!r}")
            if not await self._process(message):
                return
            self._offsets[queue_id] += 1

    async def _process(self, message: MessageExt) -> bool:
        sent = self._group.deliveries.received(self._to, message.body)
        if self._rejects:
            header = SendBackRequest(
                offset=message.physical_offset, group=self._name, delay_level=-1
            )
            reply = await self._ask(request(RequestCode.CONSUMER_SEND_MSG_BACK, header.to_ext()))
            return reply.code == ResponseCode.SUCCESS
        if self._forward and not await self._forward():
            return False
        sent.consumed = True
        return True


async def read_unread(group: Group, member: Member, topic: str, rng: Random) -> None:
    """Read a queue at a node, from its first offset on; `Work` checks the bytes and any skip."""
    work, queue_id, offset = Work(group), rng.randrange(QUEUES), 0
    for _ in range(3):
        offset = await work.read_at(member, topic, queue_id, offset)
