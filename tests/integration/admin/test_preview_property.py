"""After a random history, a preview equals what the workers then get, or bounds it."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from random import Random

import pytest

from ledgermq import Admin, Producer, PullConsumer, SimpleConsumer
from ledgermq.base.clock import wall_ms
from ledgermq.client.admin import previews
from ledgermq.client.admin.previews import Effect, Kind
from ledgermq.client.admin.session import Session
from tests.support import until
from tests.support.brokers import Brokers

SEEDS = [pytest.param(seed, marks=[pytest.mark.thorough] * (seed >= 8)) for seed in range(80)]
STYLES = ("pop", "pull", "pop", "ordered")
# Longer than a history; the test ends each lease by itself.
LEASE_S = 300


class History:
    """One worker of the group G on the topic T, and what it has done with each message."""

    def __init__(self, rng: Random, style: str, tags: str, where: str, stack: AsyncExitStack):
        self.rng, self.style, self.tags, self.where, self.stack = rng, style, tags, where, stack
        self.wanted, self.finished = set[bytes](), set[bytes]()
        self.delivered, self.held = set[bytes](), []
        self.times_ms, self._count = [0], 0

    async def start(self) -> None:
        enter = self.stack.enter_async_context
        self.admin = await enter(Admin(self.where))
        await until(self.admin.topics, what="the broker's registration")
        await self.admin.create_topic("T", queues=self.rng.randint(1, 3))
        self.producer = await enter(Producer("shop", self.where))
        topics = {"T": self.tags}
        if self.style == "pull":
            self.worker = await enter(PullConsumer("G", topics, self.where, start="earliest"))
        else:
            is_ordered = self.style == "ordered"
            worker = SimpleConsumer("G", topics, self.where, ordered=is_ordered, start="earliest")
            self.worker = await enter(worker)

    async def send(self) -> None:
        for _ in range(self.rng.randint(2, 8)):
            body, tag = b"%d" % self._count, self.rng.choice("ab") if self._count else "a"
            self._count += 1
            await self.producer.send("T", body, tag=tag, key=f"key{self.rng.randrange(4)}")
            if self.tags in {"*", tag}:
                self.wanted.add(body)
        await asyncio.sleep(0.003)
        self.times_ms.append(wall_ms())
        await asyncio.sleep(0.003)

    async def take(self, most: int, timeout: float) -> list:
        if self.style == "pull":
            return await self.worker.poll(max=most, timeout=timeout)
        return await self.worker.receive(most, timeout=timeout, invisible=LEASE_S)

    async def work(self) -> None:
        """Take some messages; finish each one, let it wait for a retry, or leave it hanging."""
        found = await self.take(self.rng.randint(1, 6), 0.1 if self.delivered else 10)
        self.delivered |= {message.body for message in found}
        if self.style == "pull":
            if self.rng.random() < 0.7:
                await self.worker.commit()
                self.finished = set(self.delivered)
            return
        for message in found:
            if (fate := self.rng.random()) < 0.6:
                await self.worker.ack(message)
                self.finished.add(message.body)
            else:
                if fate < 0.8:
                    await self.worker.change_invisible(message, LEASE_S)
                self.held.append(message)

    async def rest(self) -> Counter[bytes]:
        """Let the leases expire, and return all further deliveries."""
        for message in self.held if self.style == "pop" else ():
            await self.worker.change_invisible(message, 0)
        got: Counter[bytes] = Counter()
        while True:
            found = await self.take(32, 0.3)
            got.update(message.body for message in found)
            if self.style == "pull":
                await self.worker.commit()
            else:
                await asyncio.gather(*map(self.worker.ack, found))
            if not found and not any(queue.lag for queue in await self.admin.lag("G")):
                return got


def check(effects: list[Effect], kind: Kind, real: int, *, may_be_bound: bool) -> None:
    shown = next((effect for effect in effects if effect.kind is kind), Effect(kind))
    assert real <= shown.number if shown.is_bound else real == shown.number, (kind, real, effects)
    assert may_be_bound or not shown.is_bound, effects


@pytest.mark.parametrize("seed", SEEDS)
async def test_a_reset_does_what_its_preview_says(tmp_path, seed: int) -> None:
    rng, style = Random(seed), STYLES[seed % len(STYLES)]
    async with Brokers(tmp_path, name_servers=1) as group, AsyncExitStack() as stack:
        await group.leader()
        where = await group.name_server()
        history = History(rng, style, "a" if seed % 5 == 2 else "*", where, stack)
        await history.start()
        await history.send()
        await history.work()
        for _ in range(rng.randint(2, 7)):
            await rng.choice((history.send, history.work))()
        at_ms = rng.choice([None, *history.times_ms])
        async with Session([where]) as session:
            effects = await previews.preview(previews.of_reset(session, "G", "T", at_ms))
            deletion = await previews.preview(previews.of_topic_deletion(session, "T"))
        unfinished = history.wanted - history.finished
        await history.admin.reset("G", "T", "latest" if at_ms is None else at_ms or "earliest")
        async with asyncio.timeout(30):
            got = await history.rest()
    held = Counter(message.body for message in history.held if style == "pop")
    may_be_bound = history.tags != "*" or style != "pop"
    check(effects, Kind.LOSES, len(unfinished - got.keys()), may_be_bound=may_be_bound)
    repeats = sum(count for body, count in (got - held).items() if body in history.delivered)
    check(effects, Kind.REPEATS, repeats, may_be_bound=may_be_bound)
    check(effects, Kind.RETRIES, (got & held).total(), may_be_bound=True)
    check(deletion, Kind.LOSES, len(unfinished), may_be_bound=may_be_bound or bool(held))
