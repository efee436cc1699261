"""After a random history, a preview equals what the workers then get, or bounds it."""

import asyncio
import json
import re
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from random import Random

import aiohttp
import pytest

from ledgermq import Admin, Producer, PullConsumer, SimpleConsumer
from ledgermq.base.clock import wall_ms
from ledgermq.base.tasks import gather
from ledgermq.client.admin import previews
from ledgermq.client.admin.groups import reset_up_to
from ledgermq.client.admin.previews import Effect, Kind
from ledgermq.client.admin.session import Session
from ledgermq.dashboard.server import Dashboard, Settings
from tests.integration.dashboard.test_server import TOKEN, page_with
from tests.support import until
from tests.support.brokers import Brokers

SEEDS = [pytest.param(seed, marks=[pytest.mark.thorough] * (seed >= 6)) for seed in range(80)]
DIALOG_SEEDS = [pytest.param(n, marks=[pytest.mark.thorough] * (n != 1)) for n in range(24)]
STYLES = ("pop", "pull", "pop", "ordered")
# Longer than a history; the test ends each lease by itself.
LEASE_S = 300


class Topic:
    """The topic T, and the tag of each of its messages."""

    def __init__(self, rng: Random, where: str, stack: AsyncExitStack):
        self.rng, self.where, self.enter = rng, where, stack.enter_async_context
        self.tags, self.times_ms = dict[bytes, str](), [0]

    async def start(self) -> None:
        self.admin = await self.enter(Admin(self.where))
        await until(self.admin.topics, what="the broker's registration")
        await self.admin.create_topic("T", queues=self.rng.randint(1, 3))
        self.producer = await self.enter(Producer("shop", self.where))

    async def send(self) -> None:
        for _ in range(self.rng.randint(2, 8)):
            body, tag = b"%d" % len(self.tags), self.rng.choice("ab") if self.tags else "a"
            await self.producer.send("T", body, tag=tag, key=f"key{self.rng.randrange(4)}")
            self.tags[body] = tag
        await asyncio.sleep(0.003)
        self.times_ms.append(wall_ms())
        await asyncio.sleep(0.003)


class History:
    """One worker of a consumer group, and what it has done with each message."""

    def __init__(self, topic: Topic, group: str, style: str, tags: str):
        self.topic, self.group, self.style, self.tags = topic, group, style, tags
        self.rng = Random(topic.rng.random())
        self.finished, self.delivered, self.held = set[bytes](), set[bytes](), []
        self.is_vague, self.keeps_its_place = tags != "*" or style != "pop", False

    @property
    def wanted(self) -> set[bytes]:
        return {body for body, tag in self.topic.tags.items() if self.tags in {"*", tag}}

    @property
    def unfinished(self) -> set[bytes]:
        return self.wanted - self.finished

    async def start(self) -> None:
        given = self.group, {"T": self.tags}, self.topic.where
        if self.style == "pull":
            worker = PullConsumer(*given, start="earliest")
        else:
            worker = SimpleConsumer(*given, ordered=self.style == "ordered", start="earliest")
        self.worker = await self.topic.enter(worker)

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
        for message in self.held if self.style == "pop" or self.keeps_its_place else ():
            await self.worker.change_invisible(message, 0)
        got: Counter[bytes] = Counter()
        while True:
            found = await self.take(32, 0.3)
            got.update(message.body for message in found)
            if self.style == "pull":
                await self.worker.commit()
            else:
                await asyncio.gather(*map(self.worker.ack, found))
            if not found and not any(queue.lag for queue in await self.topic.admin.lag(self.group)):
                return got


def check(effects: list[Effect], kind: Kind, real: int, *, may_be_bound: bool) -> None:
    shown = next((effect for effect in effects if effect.kind is kind), Effect(kind))
    assert real <= shown.number if shown.is_bound else real == shown.number, (kind, real, effects)
    assert may_be_bound or not shown.is_bound, effects


@pytest.fixture
async def histories(tmp_path, seed: int) -> AsyncIterator[tuple[Topic, list[History]]]:
    """A topic, and two consumer groups of different styles with a random history."""
    rng = Random(seed)
    async with Brokers(tmp_path, name_servers=1) as group, AsyncExitStack() as stack:
        await group.leader()
        topic = Topic(rng, await group.name_server(), stack)
        await topic.start()
        both = [
            History(topic, "G", STYLES[seed % len(STYLES)], "a" if seed % 5 == 2 else "*"),
            History(topic, "H", rng.choice(STYLES), "a" if seed % 7 == 3 else "*"),
        ]
        await gather(*(history.start() for history in both))
        await topic.send()
        await gather(*(history.work() for history in both))
        for _ in range(rng.randint(2, 7)):
            await rng.choice((topic.send, *(history.work for history in both)))()
        yield topic, both


@pytest.mark.parametrize("seed", SEEDS)
async def test_a_reset_does_what_its_preview_says(histories, seed: int) -> None:
    """G has a dialog, while messages arrive. H is moved as by mqadmin, or not at all."""
    topic, (first, second) = histories
    rng, effects = topic.rng, {"H": []}
    at_ms, other_ms = (rng.choice([None, *topic.times_ms, wall_ms() + 50_000]) for _ in "GH")
    async with Session([topic.where]) as session:
        deletion = await previews.preview(previews.of_topic_deletion(session, "T"))
        for one in (first, second):
            own = [effect for effect in deletion if effect.name == one.group]
            check(own, Kind.LOSES, len(one.unfinished), may_be_bound=one.is_vague or bool(one.held))
        offsets = await previews.reset_targets(session, "G", "T", at_ms)
        move = previews.of_move(session, "G", "T", offsets, repeats=at_ms is not None)
        effects["G"] = await previews.preview(move)
        for _ in range(rng.randint(0, 2)):
            await topic.send()
        await reset_up_to(session, "G", "T", at_ms, offsets)
        if seed % 3:
            effects["H"] = await previews.preview(previews.of_reset(session, "H", "T", other_ms))
            await topic.admin.reset(
                "H", "T", "latest" if other_ms is None else other_ms or "earliest"
            )
        else:
            second.keeps_its_place = True
    async with asyncio.timeout(30):
        results = await gather(first.rest(), second.rest())
    for one, got in zip((first, second), results, strict=True):
        shown, held = effects[one.group], Counter(m.body for m in one.held if one.style == "pop")
        if one.keeps_its_place:
            assert one.wanted - one.delivered <= got.keys()
        else:
            check(shown, Kind.LOSES, len(one.unfinished - got.keys()), may_be_bound=one.is_vague)
            repeats = sum(count for body, count in (got - held).items() if body in one.delivered)
            check(shown, Kind.REPEATS, repeats, may_be_bound=one.is_vague)
            check(shown, Kind.RETRIES, (got & held).total(), may_be_bound=True)


@pytest.mark.parametrize("seed", DIALOG_SEEDS)
async def test_a_confirmed_deletion_has_named_the_loss_of_each_group(histories, seed: int) -> None:
    topic, both = histories
    if seed % 2:  # H has nothing to lose when the dialog opens
        both[1].keeps_its_place = True
        await both[1].rest()
        both[1].finished = both[1].wanted
    async with (
        Dashboard(Settings(topic.where, port=0)) as dashboard,
        aiohttp.ClientSession(dashboard.url) as browser,
    ):
        page = await page_with(browser, "/topic?name=T", "/topic/delete")
        form, named = {"token": re.findall(TOKEN, page)[0], "name": "T"}, Counter[str]()

        async def post(path: str) -> dict:
            async with browser.post(path, data=form | {"shown": json.dumps(shown)}) as answer:
                return await answer.json()

        shown = Counter[str]()
        told = await post("/preview/topic/delete")
        for sends in (topic.rng.randint(0, 3), topic.rng.randint(0, 1), 0):
            shown |= Counter(told["losses"])
            counts = re.findall(r"(\w) loses (?:at most )?(\d+)", " ".join(told["texts"]))
            named |= Counter({group: int(count) for group, count in counts})
            for _ in range(sends):
                await topic.send()
            if "texts" not in (told := await post("/topic/delete")):
                break
            assert sends, "it asks again only after a change"
            assert "T" in await topic.admin.topics()
    assert told["text"] == "T is deleted."
    for one in both:
        assert len(one.unfinished) < max(1, 2 * named[one.group]), (one.group, named)
