"""Pops, acknowledgements and lost consumers while leaders are killed or hand over."""

import asyncio
from collections import defaultdict
from itertools import count
from pathlib import Path
from random import Random
from typing import ClassVar

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.app import BrokerApp
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.message import MessageExt, decode_records
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.pops import ack_request, pop_request
from tests.support.requests import send_request

pytestmark = pytest.mark.thorough

CHANGES, BETWEEN = 8, 300
SOON_MS, LATER_MS = 700, 15_000


class Run:
    """Sends and consumes messages.

    Attributes:
        sent: acknowledged by the broker.
        confirmed: bodies of messages whose acknowledgement was confirmed.
        done: those for which that happened within the lease.
        tried: bodies of messages whose acknowledgement was sent.
        wrong: messages that came again although they were acknowledged, or too early.
        history: the deliveries and acks of each body, which explain a wrong one.
        sending: false: no new messages.
        running: false: the consumers end.
        more: fields of the pops.
    """

    more: ClassVar[dict[str, str]] = {}

    def __init__(self, group: Brokers, random: Random) -> None:
        self.sent: set[bytes] = set()
        self.confirmed: set[bytes] = set()
        self.done: set[bytes] = set()
        self.tried: set[bytes] = set()
        self.wrong: list[bytes] = []
        self.history: dict[bytes, list[str]] = defaultdict(list)
        # Queue -> the messages of its last pop in order, and the end of their invisible time.
        self._last: dict[int, tuple[list[MessageExt], int]] = {}
        self.sending = self.running = True
        self._group = group
        self._random = random
        self._numbers = count()

    async def _leader(self) -> BrokerApp:
        apps = self._group.apps
        found: BrokerApp = await until(
            lambda: next((a for a in apps.values() if a.node.ready), None), 30, "a leader"
        )
        return found

    async def progress(self) -> None:
        """Wait until so many more messages are acknowledged."""
        enough = len(self.done) + BETWEEN
        await until(lambda: len(self.done) >= enough, 60, "acknowledged messages")

    async def send(self) -> None:
        while self.sending:
            await until(lambda: len(self.sent) - len(self.confirmed) < BETWEEN, 60, "consumers")
            body = b"%d" % next(self._numbers)
            command = send_request("T", body, self._random.randrange(2))
            try:
                reply = await self._group.ask(await self._leader(), command)
            except LedgerMQError:
                continue
            if reply.code == 0:
                self.sent.add(body)

    async def consume(self) -> None:
        while self.running:
            is_lost = self._random.random() < 0.2
            wanted = {
                "invisibleTime": SOON_MS if is_lost else LATER_MS,
                "maxMsgNums": self._random.randrange(1, 32),
                "pollTime": 300,
                "queueId": self._random.choice((-1, -1, 0, 1)),
            } | self.more
            try:
                popped = await self._group.ask(await self._leader(), pop_request(**wanted))
                if popped.code:
                    continue
                messages = decode_records(popped.body)
                for m in messages:
                    place = f"{m.topic}/{m.queue_offset}, retry {m.reconsume_times}"
                    self.history[m.body].append(f"{wall_ms()} pop of {place}: {popped.ext}")
                self._check(popped, messages)
                if not is_lost:
                    await self._acknowledge(popped, messages)
            except LedgerMQError:
                continue

    def _check(self, popped: RemotingCommand, messages: list[MessageExt]) -> None:
        self.wrong += [m.body for m in messages if m.body in self.done]

    async def _acknowledge(self, popped: RemotingCommand, messages: list[MessageExt]) -> None:
        for message in messages:
            for _ in range(100):
                self.tried.add(message.body)
                try:
                    ack = ack_request(popped, message)
                    reply = await self._group.ask(await self._leader(), ack)
                except LedgerMQError:
                    continue
                self.history[message.body].append(f"{wall_ms()} ack: code {reply.code}")
                if reply.code == 0:
                    # A broker confirms a late ack too, although it redelivers the message.
                    if wall_ms() < int(popped.ext["popTime"]) + LATER_MS:
                        self.done.add(message.body)
                    self.confirmed.add(message.body)
                    break


class InOrder(Run):
    """The same with pops in order: a message comes only after all in front of it."""

    more: ClassVar = {"order": "true"}

    def _check(self, popped: RemotingCommand, messages: list[MessageExt]) -> None:
        for queue_id in {message.queue_id for message in messages}:
            found = [m for m in messages if m.queue_id == queue_id]
            before, until_ms = self._last.get(queue_id, ([], 0))
            left = [m for m in before if m.body not in self.tried]
            if left and (wall_ms() < until_ms or left[0].queue_offset != found[0].queue_offset):
                self.wrong.append(left[0].body)
            if found[0].body in self.done:
                self.wrong.append(found[0].body)
            until_ms = int(popped.ext["popTime"]) + int(popped.ext["invisibleTime"])
            self._last[queue_id] = (found, until_ms)


async def consume_through_changes(folder: Path, seed: int, kind: type[Run]) -> Run:
    """Let leaders be killed and hand over until all messages are acknowledged."""
    random = Random(seed)
    async with Brokers(
        folder,
        nodes=3,
        mapped_file_size_commit_log=32 << 20,
        mapped_file_size_consume_queue=20_000,
    ) as group:
        await group.create_topic("T", queues=2)
        run = kind(group, random)
        sending = asyncio.gather(*(run.send() for _ in range(4)))
        consuming = asyncio.gather(*(run.consume() for _ in range(6)))
        for _ in range(CHANGES):
            await run.progress()
            leader = await group.leader()
            if random.random() < 0.5:
                leader.log.transfer()
                continue
            (name,) = (name for name, app in group.apps.items() if app is leader)
            await group.crash(name)
            await group.start(name)
        run.sending = False
        await sending
        await until(lambda: run.sent <= run.confirmed, 90, "the end")
        run.running = False
        await consuming
    return run


@pytest.mark.parametrize("seed", range(3))
async def test_each_message_is_acknowledged_once(tmp_path: Path, seed: int) -> None:
    run = await consume_through_changes(tmp_path, seed, Run)
    assert not run.wrong, "\n".join(run.history[run.wrong[0]])


@pytest.mark.parametrize("seed", range(3))
async def test_the_next_messages_come_after_the_acknowledgements(tmp_path: Path, seed: int) -> None:
    assert not (await consume_through_changes(tmp_path, seed, InOrder)).wrong
