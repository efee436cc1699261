"""A program or a tool that pulls in several runs, and commits only sometimes or never."""

import asyncio
from collections import defaultdict
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from ledgermq.broker.requests.pull.rules import COMMIT_BIT
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.offset import UpdateConsumerOffsetRequest
from ledgermq.remoting.headers.pop import PopMessageRequest
from ledgermq.remoting.headers.pull import SUBSCRIPTION_BIT, PullMessageResponse
from ledgermq.remoting.message import decode_records
from tests.sim.invariants import require
from tests.support.requests import pull_request

from .client import Client
from .holds import Use
from .producer import QUEUES

if TYPE_CHECKING:
    from .group import Group

_POLL_S = 0.4
_ANSWERED = ResponseCode.SUCCESS, ResponseCode.PULL_NOT_FOUND, ResponseCode.POLLING_TIMEOUT


class Habits(NamedTuple):
    """How a poller works.

    Attributes:
        commit_share: the share of its polls that end with a commit.
        heartbeat: "subscription", "empty" for one without a topic, or "" if it sends none.
        at_followers: it pulls only there; otherwise mostly at the leader.
        is_program: it is neither a `Reader` nor a tool.
    """

    group: str
    commit_share: float = 0
    heartbeat: str = ""
    at_followers: bool = False
    is_program: bool = True


class Poller:
    """The only member of its group. It tells `Holds` what a program does.

    Attributes:
        topic: the topic of the present run; "" between two runs.
        used: all topics that it may have used.
    """

    def __init__(self, group: Group, rng: Random, habits: Habits) -> None:
        self.habits, self.topic, self.used = habits, "", dict[str, None]()
        self._group, self._rng = group, rng
        self._client = Client(group, rng)
        # By topic and queue id: where the next run begins.
        self._committed = defaultdict[str, list[int]](lambda: [0] * QUEUES)

    async def run(self, topic: str, polls: int) -> None:
        """Pull all that is not committed, go on polling, and close the connections."""
        self._open(topic)
        try:
            offsets = list(self._committed[topic])
            for _ in range(polls):
                node = self._choose_node()
                await self._heartbeat(node)
                commits = self._rng.random() < self.habits.commit_share
                for queue_id in range(QUEUES):
                    offsets[queue_id] = await self._pull(node, queue_id, offsets[queue_id])
                    if commits:
                        await self._commit(node, queue_id, offsets[queue_id])
                await asyncio.sleep(_POLL_S)
        finally:
            await self._close()

    async def visit(self, topic: str, way: str) -> None:
        """Use a topic with a single request: "heartbeat", "pull" or "pop"."""
        self._open(topic)
        if way == "pull":
            await self._pull(self._choose_node(), 0, 0)
        elif way == "pop":
            header = PopMessageRequest(
                consumer_group=self.habits.group,
                topic=topic,
                queue_id=-1,
                max_msg_nums=1,
                invisible_time=1000,
            )
            await self._use(request(RequestCode.POP_MESSAGE, header.to_ext()), self._choose_node())
        else:
            await self._heartbeat(self._client.choose_node())
        await self._close()

    def _open(self, topic: str) -> None:
        self.topic, self.used[topic] = topic, None

    async def _close(self) -> None:
        client, self._client = self._client, Client(self._group, self._rng)
        self.topic = ""
        await client.close()

    def _choose_node(self) -> str:
        if not self.habits.at_followers:
            return self._client.choose_node()
        leader = self._group.leader()
        return self._rng.choice([m for m in self._group.all if m is not leader]).config.address

    async def _heartbeat(self, node: str) -> None:
        """Register at a node and at the leader, as the official clients do."""
        if not self.habits.heartbeat:
            return
        subscribes = self.habits.heartbeat == "subscription"
        data = ConsumerData(
            group_name=self.habits.group,
            consume_type="CONSUME_ACTIVELY",
            consume_from_where="CONSUME_FROM_FIRST_OFFSET",
            subscription_data_set=[SubscriptionData(topic=self.topic)] * subscribes,
        )
        body = HeartbeatData(client_id="poller", consumer_data_set=[data]).encode()
        leader = self._group.leader()
        for address in dict.fromkeys([node, leader.config.address if leader else node]):
            if subscribes and leader and address == leader.config.address:
                await self._use(request(RequestCode.HEART_BEAT, body=body), address)
            else:
                await self._client.call(RequestCode.HEART_BEAT, {}, body, address)

    async def _use(self, command: RemotingCommand, node: str) -> RemotingCommand:
        holds, use = self._group.holds, Use(self.habits.group, self.topic)
        claim = holds.claim(use, node) if self.habits.is_program else None
        reply = await self._client.call(command.code, command.ext, command.body, node)
        if reply.code in _ANSWERED:
            holds.confirm(claim)
        return reply

    async def _pull(self, node: str, queue_id: int, offset: int, flags: int = 0) -> int:
        """Return the offset of the next pull."""
        command = pull_request(
            self.topic,
            offset,
            queue_id=queue_id,
            consumer_group=self.habits.group,
            max_msg_nums=1 if flags else 32,
            sys_flag=SUBSCRIPTION_BIT | flags,
            commit_offset=offset if flags else 0,
        )
        reply, truth = await self._use(command, node), self._group.truth
        if reply.code == ResponseCode.PULL_OFFSET_MOVED:
            header = PullMessageResponse.of(reply)
            if offset < header.next_begin_offset == header.min_offset:
                self._group.holds.skipped(node, self.topic, queue_id, header.min_offset)
                return header.min_offset
        queue = truth.queue(self.topic, truth.metadata.creation_index(self.topic), queue_id)
        for message in decode_records(reply.body) if reply.code == ResponseCode.SUCCESS else ():
            what = f"{self.habits.group} gets {message.body[:12]!r} at {offset}"
            require(message.body == queue[offset].body, "reads_are_true", what)
            offset += 1
        return offset

    async def _commit(self, node: str, queue_id: int, offset: int) -> None:
        """Commit with a pull, or with a request of its own."""
        self._committed[self.topic][queue_id] = offset
        if self.habits.is_program:
            self._group.holds.commit(Use(self.habits.group, self.topic), queue_id, offset)
        if self._rng.random() < 0.3:
            await self._pull(node, queue_id, offset, COMMIT_BIT)
            return
        header = UpdateConsumerOffsetRequest(
            consumer_group=self.habits.group,
            topic=self.topic,
            queue_id=queue_id,
            commit_offset=offset,
            of_consumer=self._rng.choice((True, None)),
        )
        await self._client.call(RequestCode.UPDATE_CONSUMER_OFFSET, header.to_ext(), node=node)
