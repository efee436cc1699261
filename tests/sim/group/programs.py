"""Pollers, tools and consumer groups that change their topics, and an operator who releases holds.

Each topic has one holder that the broker could mistake for none. `Holds` checks that its messages
stay, and `check_released` that nothing holds them after the operator's commands.
"""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import cycle
from random import Random
from typing import TYPE_CHECKING

from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.offset import LeaveTopicRequest
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import HOLD_UNREAD, TOOLS_GROUP
from tests.support.requests import group_request, topic_request

from .client import Client
from .holds import SETTLING_LOOKS, Use
from .marks import Mark
from .poller import Habits, Poller
from .producer import QUEUES, Producer
from .subscriptions import Subscription

if TYPE_CHECKING:
    from .group import Group

# A program commits all of this topic, and another one has used it only once.
SHARED = "shared"
# A poller commits rarely or never.
POLLED = "polled"
# A consumer group reads these in turn, or moves from the first to the second.
TURNS = "former", "latter"
# Only `Reader`s and tools read it.
BROWSED = "browsed"
TOPICS = SHARED, POLLED, *TURNS, BROWSED

_HEARTBEATS = "subscription", "subscription", "empty", ""
_BODY_BYTES = 200, 2000, 8000, 24_000
# Held messages refuse their topic at three quarters of the room, which is less than the disk.
_PROOF_SHARE, _PROOF_BYTES = 0.8, 40_000
_LOOK_S = 0.25
_LEFT = ResponseCode.SUCCESS, ResponseCode.QUERY_NOT_FOUND


class Programs:
    """Further clients of `Carrying`, with a random source of their own."""

    def __init__(
        self, group: Group, producer: Producer, spawn: Callable[[Coroutine], asyncio.Task]
    ) -> None:
        self._group, self._holds = group, group.holds
        self._producer, self._spawn = producer, spawn
        self._rng = rng = Random(group.seed ^ 0x706F6C6C)
        self._admin = Client(group, rng)
        self._disk_bytes = min(member.disk_bytes for member in group.all)
        # The held bytes at which each producer pauses, as a share of the smallest disk.
        self._shares = dict.fromkeys(TOPICS, 0.04) | {rng.choice(TOPICS): rng.choice((0.1, 0.3, 1))}

        def poller(name: str, *shares: float, is_program: bool = True) -> Poller:
            heartbeat, at_followers = rng.choice(_HEARTBEATS), rng.random() < 0.3
            habits = Habits(name, rng.choice(shares), heartbeat, at_followers, is_program)
            return Poller(group, rng, habits)

        self._steady = Poller(group, rng, Habits("steady", 1, "subscription"))
        self._visit = ("heartbeat", "pull", "pop", "pull")[group.seed % 4]
        heartbeat = "subscription" if self._visit == "heartbeat" else ""
        self._visitor = Poller(group, rng, Habits("visiting", 0, heartbeat, rng.random() < 0.5))
        self._polling, self._turning = poller("polling", 0, 0, 0.05), poller("turning", 0.3, 1)
        if rng.random() < 0.7:
            self._turning.habits = self._turning.habits._replace(heartbeat="subscription")
        self._tools = [
            Poller(group, rng, Habits(TOOLS_GROUP, is_program=False)),
            poller(rng.choice(("ledgermq-load-1", "benchmark_consumer")), 1, is_program=False),
        ]
        self._holders = self._visitor, self._polling, self._turning
        self._tasks: list[asyncio.Task] = []

    async def set_up(self) -> None:
        """Create the topics, and let each program begin, without faults."""
        self._spawn(self._look())
        for topic in TOPICS:
            await self._insist(topic_request(topic, QUEUES))
            self._holds.await_reader(topic)
        await self._insist(group_request(self._visitor.habits.group))
        await self._begin(TURNS[0])
        if self._group.seed // 4 % 2:
            await self._leave(Use(self._visitor.habits.group, SHARED))
            await self._leave(Use(self._polling.habits.group, POLLED))
            await self._begin(TURNS[1])
        await asyncio.sleep((SETTLING_LOOKS + 1) * _LOOK_S)
        if self._rng.random() < 0.7:
            await self._mark_read(POLLED)
        for topic in TOPICS * QUEUES:
            await self._send(topic, 2000)
        await self._turning.run(TURNS[0], 1)

    async def _begin(self, turn: str) -> None:
        await asyncio.sleep(_LOOK_S)  # until the followers know the last change
        await asyncio.gather(
            self._visitor.visit(SHARED, self._visit),
            self._polling.run(POLLED, 1),
            self._turning.run(turn, 1),
        )

    def start(self) -> None:
        """Start all clients; the faults begin now."""
        self._holds.is_calm = False
        rng, moves = self._rng, self._rng.random() < 0.3
        self._spawn(self._steady.run(SHARED, 1 << 30))
        runs = [
            self._repeat(self._polling, [POLLED], rng.choice((1, 4, 20))),
            self._repeat(self._turning, [TURNS[1]] if moves else [*TURNS[::-1]], 1),
            *(self._repeat(tool, [BROWSED, rng.choice(TOPICS)], 4) for tool in self._tools),
        ]
        self._tasks = [*map(self._spawn, (*runs, self._produce(), self._operate()))]

    async def _look(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_S)
            self._holds.look()

    async def _repeat(self, poller: Poller, topics: list[str], longest_pause_s: float) -> None:
        for topic in cycle(topics):
            await poller.run(
                topic, self._rng.choice((1, 4, 12) if poller in self._holders else (1,))
            )
            await asyncio.sleep(self._rng.uniform(0, longest_pause_s))

    async def _produce(self) -> None:
        while True:
            held = self._holds.held_bytes
            wanted = [t for t, share in self._shares.items() if held(t) < share * self._disk_bytes]
            large = [topic for topic in wanted if self._shares[topic] >= 0.3]
            await asyncio.gather(
                *(self._send(topic, _PROOF_BYTES) for topic in large),
                *map(self._send, self._rng.sample(wanted, min(len(wanted), 1))),
                asyncio.sleep(self._rng.expovariate(1 / _LOOK_S)),
            )

    async def _send(self, topic: str, size: int = 0) -> bool:
        to = Subscription("", topic)
        return (await self._producer.single(to, size or self._rng.choice(_BODY_BYTES))).owed

    # --- the operator -------------------------------------------------------------------------

    async def _operate(self) -> None:
        """Release a few holds among the faults; a group that has left a topic may return."""
        while True:
            await asyncio.sleep(self._rng.uniform(1, 6))
            poller, draw = self._rng.choices(self._holders, (1, 3, 3))[0], self._rng.random()
            if draw < 0.1:
                await self._exempt(poller.habits.group)
            elif draw < 0.3:
                await self._mark_read(self._rng.choice(TOPICS))
            elif dropped := [topic for topic in poller.used if topic != poller.topic]:
                await self._leave(Use(poller.habits.group, self._rng.choice(dropped)))

    async def _ask(self, command: RemotingCommand) -> RemotingCommand:
        return await self._admin.call(command.code, command.ext, command.body)

    async def _insist(self, command: RemotingCommand) -> None:
        while (await self._ask(command)).code:
            continue

    async def _exempt(self, name: str) -> None:
        self._holds.exempt(name)
        await self._insist(group_request(name, f"+{HOLD_UNREAD}=false"))

    async def _mark_read(self, topic: str) -> None:
        self._holds.mark_read(topic)
        await self._insist(request(RequestCode.MARK_TOPIC_READ, TopicRequest(topic=topic).to_ext()))

    async def _leave(self, use: Use) -> bool:
        self._holds.leave(use)
        header = LeaveTopicRequest(group=use.group, topic=use.topic)
        reply = await self._ask(request(RequestCode.LEAVE_TOPIC, header.to_ext()))
        if reply.code in (*_LEFT, ResponseCode.INVALID_PARAMETER):
            self._holds.left(use)
        return reply.code in _LEFT

    # --- after the faults ---------------------------------------------------------------------

    async def stop(self) -> None:
        """Stop all clients but the program that commits all its messages."""
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)

    async def release(self) -> None:
        """Release each hold of the stopped programs; tools get no command."""
        for poller in self._holders:
            name = poller.habits.group
            if self._rng.random() < 0.4:
                await self._exempt(name)
                continue
            for topic in poller.used:
                while not await self._leave(Use(name, topic)):
                    continue
        for topic in (one for one in TOPICS if one != SHARED):
            await self._mark_read(topic)

    async def check_released(self, topic: str) -> None:
        """Send more to a topic than any remaining hold would allow."""
        for _ in range(int(_PROOF_SHARE * self._disk_bytes) // _PROOF_BYTES):
            while not await self._send(topic, _PROOF_BYTES):
                continue
        self._group.marks[Mark.HOLDS_RELEASED] += 1
