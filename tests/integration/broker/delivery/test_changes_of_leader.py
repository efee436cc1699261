"""Delayed messages and transactions while leaders are killed or hand over, again and again."""

import asyncio
import time
from collections import Counter
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.delivery.transactions import open_transactions
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.message import decode_record, encode_properties
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.requests import send_request

from .test_transactions import COMMIT, ROLLBACK, UNKNOWN, Producer

pytestmark = pytest.mark.thorough

CHANGES, BETWEEN = 8, 300
LEVEL_MS = 700
SETTINGS: dict[str, Any] = {
    "message_delay_levels_ms": (LEVEL_MS,),
    "transaction_timeout_ms": 1000,
    "transaction_check_interval_ms": 500,
    "transaction_check_max": 1000,
    "mapped_file_size_commit_log": 32 << 20,
    "mapped_file_size_consume_queue": 20_000,
}


class Client(Producer):
    """Sends each message once, without a second try.

    Attributes:
        delayed: acknowledged messages with a delay; each begins with the time when it is due.
        halves: acknowledged half messages; each begins with the outcome of its transaction.
        running: false: the jobs end.
    """

    def __init__(self, group: Brokers, random: Random) -> None:
        super().__init__()
        self.delayed: set[bytes] = set()
        self.halves: set[bytes] = set()
        self.running = True
        self._group = group
        self._random = random
        self._numbers = count()

    def _answer(self, connection: Any, command: RemotingCommand) -> None:
        body = decode_record(command.body).body
        self.outcome = self._random.choice((UNKNOWN, int(body.split()[0])))
        super()._answer(connection, command)

    async def _leader(self) -> BrokerApp:
        apps = self._group.apps
        app: BrokerApp = await until(
            lambda: next((a for a in apps.values() if a.node.ready), None), 30, "a leader"
        )
        return app

    async def send_delayed(self) -> None:
        while self.running:
            app = await self._leader()
            delay_ms = self._random.choice((LEVEL_MS, 5, 400, 2000, 12_000))
            name, value = ("DELAY", 1) if delay_ms == LEVEL_MS else ("TIMER_DELAY_MS", delay_ms)
            body = b"%d %d" % (time.time_ns() // 1_000_000 + delay_ms, next(self._numbers))
            properties = encode_properties({name: str(value)})
            try:
                reply = await self.ask(app, send_request("D", body, properties=properties))
            except LedgerMQError:
                continue
            if reply.code == 0:
                self.delayed.add(body)

    async def send_transactions(self) -> None:
        while self.running:
            app = await self._leader()
            outcome = self._random.choice((COMMIT, ROLLBACK))
            body = b"%d %d" % (outcome, next(self._numbers))
            try:
                half = await self.half(app, body)
                self.halves.add(body)
                for _ in range(self._random.choice((0, 1, 1, 1, 2))):
                    await self.end(await self._leader(), half, outcome)
            except LedgerMQError, AssertionError:
                continue

    async def stay_connected(self) -> None:
        """Let the leader know the producer, as heartbeats do."""
        while True:
            try:
                await self.connect(await self._leader())
            except LedgerMQError, AssertionError:
                continue
            await asyncio.sleep(0.3)


async def change_leader(group: Brokers, client: Client, random: Random) -> None:
    """Kill the leader or let it hand over, once so many more messages are acknowledged."""
    enough = len(client.delayed) + BETWEEN
    await until(lambda: len(client.delayed) >= enough, 60, "messages")
    leader = await group.leader()
    if random.random() < 0.5:
        leader.log.transfer()
        return
    (name,) = (name for name, app in group.apps.items() if app is leader)
    await group.crash(name)
    await group.start(name)


def is_idle(group: Brokers) -> bool:
    """Whether nothing waits at the leader."""
    leaders = [a for a in group.apps.values() if a.node.ready]
    return len(leaders) == 1 and all(s.is_idle for s in leaders[0].delivery.all)


@pytest.mark.parametrize("seed", range(3))
async def test_delayed_messages_and_transactions_are_delivered_once_and_on_time(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The client stays connected, and leaves some transactions to the checks.
    monkeypatch.setattr(open_transactions, "ASKED_AGAIN_MS", 3000)
    random = Random(seed)
    async with Brokers(tmp_path, nodes=3, **SETTINGS) as group:
        await group.create_topic("T")
        await group.create_topic("D")
        client = Client(group, random)
        async with asyncio.TaskGroup() as connected:
            staying = connected.create_task(client.stay_connected())
            async with asyncio.TaskGroup() as sending:
                for _ in range(4):
                    sending.create_task(client.send_delayed())
                    sending.create_task(client.send_transactions())
                for _ in range(CHANGES):
                    await change_leader(group, client, random)
                client.running = False
            await until(lambda: is_idle(group), 60, "the end of all waits")
            staying.cancel()
        await client.client.close()
        delayed, committed = await pull_all(group, "D"), await pull_all(group, "T")
    assert client.delayed <= {m.body for m in delayed}
    assert max(Counter(m.body for m in delayed).values()) == 1
    assert all(m.store_timestamp_ms >= int(m.body.split()[0]) for m in delayed)
    assert {b for b in client.halves if b.startswith(b"8 ")} <= {m.body for m in committed}
    assert max(Counter(m.body for m in committed).values()) == 1
    assert all(m.body.startswith(b"8 ") for m in committed)
