"""Workers fail for every message of a backlog that fills the disks, and then work again.

Each failure appends a copy, and a message that waits for its retry holds the ones behind it.
"""

import asyncio
from contextlib import closing
from dataclasses import replace
from itertools import product
from random import Random

import pytest

from ledgermq.remoting.bodies.pop import BatchAck, BatchAckRequest, BatchFailure, FailuresRequest
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.pop import PopMessageResponse
from ledgermq.remoting.message import decode_records
from tests.sim.world import S
from tests.support.requests import group_request, topic_request

from .calm import QUIET
from .client import Client, spawn
from .consumer import Consumer, _batch
from .group import Group
from .producer import QUEUES, Producer
from .run import Run
from .subscriptions import Subscription

FILE_BYTES = 128 << 10
SETTINGS = replace(QUIET, clients=True, carries=True, clean_forcibly=True, segment_bytes=FILE_BYTES)
OUTAGE_US, RECOVERY_US = 12 * S, 40 * S


class FailingWorker(Consumer):
    """It fails until `is_draining`, with delays that differ by a factor of `spread`."""

    def __init__(self, group: Group, rng: Random, name: str, spread: int) -> None:
        super().__init__(group, group.deliveries, rng, Subscription(name, "orders"))
        self.handled: set[bytes] = set()
        self._spread = spread

    async def run(self) -> None:
        while True:
            if (reply := await self._pop(3000)).code:
                continue
            messages = decode_records(reply.body)
            batches = map(_batch, self._receipts(messages, PopMessageResponse.of(reply).pop_time))
            if self.is_draining:
                self.handled.update(message.body for message in messages)
                body = BatchAckRequest(acks=[BatchAck(**batch) for batch in batches])
                await self._client.call(RequestCode.BATCH_ACK_MESSAGE, {}, body.encode())
            else:
                delay_ms = self._rng.randint(1000, 1000 * self._spread)
                failures = [BatchFailure(**b, delay_ms=delay_ms, error="down") for b in batches]
                body = FailuresRequest(acks=failures)
                await self._client.call(RequestCode.FAIL_MESSAGES, {}, body.encode())


FURTHER = [(6, 300, 2, 8), (12, 20_000, 1, 8), *product((12, 30), [6000], (1, 2), (1, 8))]


@pytest.mark.parametrize(
    ("files", "size", "groups", "spread"),
    [(6, 6000, 1, 8), *(pytest.param(*case, marks=pytest.mark.thorough) for case in FURTHER)],
)
def test_all_messages_are_handled_and_sends_work_again(files, size, groups, spread) -> None:
    with closing(Group(1, replace(SETTINGS, nodes=1, disk_files=(files,)))) as group:
        run, world, rng = Run(group), group.world, Random(files)
        run.form()
        process, admin = run.traffic._process, Client(group, rng)
        producer, to = Producer(group, group.deliveries, rng), Subscription("", "orders")
        # `Deliveries` follows one group for each message, so this test has its own lists.
        workers = [FailingWorker(group, rng, f"g{n}", spread) for n in range(groups)]
        bodies: set[bytes] = set()

        async def send() -> bool:
            sent = await producer.single(to, size)
            bodies.update([sent.body] * sent.owed)
            return sent.owed

        async def fill() -> None:
            names = (group_request(f"g{n}") for n in range(groups))
            for command in (topic_request(to.topic, QUEUES), *names):
                assert not (await admin.call(command.code, command.ext, command.body)).code
            for worker in workers:
                spawn(group, process, worker.run())
            while all(await asyncio.gather(*(send() for _ in range(4)))):
                pass

        async def send_files() -> None:
            for _ in range(2 * FILE_BYTES // 20_000):
                while not (await producer.single(to, 20_000)).owed:
                    pass

        assert world.run_until(spawn(group, process, fill()).done, 60 * S)
        world.run(OUTAGE_US)
        gauge = group.leader().replica.gauge
        for worker in workers:
            worker.is_draining = True
        is_drained = world.run_until(lambda: all(w.handled >= bodies for w in workers), RECOVERY_US)
        assert is_drained, f"{gauge.use.ratio:.1%}, {gauge.action}, {gauge.unread}"
        assert world.run_until(spawn(group, process, send_files()).done, RECOVERY_US)
