"""The counted workloads. They use only the stable API, so they also run with the last release."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

from ledgermq import Admin, Consumer, Message, Producer, SimpleConsumer
from ledgermq.dledger import Node

from .grpc_clients import IN_FLIGHT, GrpcClients
from .world import World

BODY = b"x" * 256
_BACKLOG, _SENDS_IN_FLIGHT, _WARM_UP = 4000, 500, 0.2


class Site:
    """The clients of a cluster, and the size of the workloads."""

    def __init__(self, world: World, names: str, scale: float) -> None:
        self.world, self.names, self.count, self._scale = world, names, world.count, scale
        self._numbers = count(1)
        self._backlogs: dict[int, str] = {}

    async def start(self) -> None:
        """Connect the clients, and create the topic of the sends."""
        self.producer = await Producer("load", self.names).start()
        self.admin = await Admin(self.names).start()
        self.sent = await self.topic()
        await asyncio.sleep(2)

    def scaled(self, messages: int) -> int:
        """Return the number of messages for this pass."""
        return max(int(messages * (_WARM_UP if self.world.is_warm_up else self._scale)), 1)

    async def topic(self, **options: Any) -> str:
        """Create a topic."""
        name = f"Topic{next(self._numbers):02}"
        await self.admin.create_topic(name, **options)
        await self.producer.queues(name)
        return name

    async def fill(self, topic: str, total: int) -> None:
        """Send messages with 1,000 keys in a random order."""
        keys = [f"k{n % 1000}" for n in range(total)]
        random.Random(1).shuffle(keys)
        for at in range(0, total, _SENDS_IN_FLIGHT):
            some = keys[at : at + _SENDS_IN_FLIGHT]
            await asyncio.gather(*(self.producer.send(topic, BODY, key=key) for key in some))

    async def prepare_backlog(self) -> None:
        """Store the backlog of this pass, which several consumer groups read."""
        if (total := self.scaled(_BACKLOG)) not in self._backlogs:
            self._backlogs[total] = await self.topic()
            await self.fill(self._backlogs[total], total)

    async def drain_backlog(self, name: str, kind: Any, **options: object) -> None:
        """Count a new consumer group's work on the backlog."""
        topic = self._backlogs[total := self.scaled(_BACKLOG)]
        consumer = await kind(name + topic, topic, self.names, start="earliest", **options).start()
        await self.count(name, total, drain(consumer, total))


async def drain(consumer: Any, total: int, check: Callable[[Any], None] | None = None) -> None:
    """Run a consumer until `total` messages have passed `check`, and close it."""
    done = asyncio.Event()

    async def handle(message: object) -> None:
        nonlocal total
        if check:
            check(message)
        if not (total := total - 1):
            done.set()

    running = asyncio.create_task(consumer.run(handle))
    await done.wait()
    await consumer.close()
    await running


async def repeat(times: int, call: Callable[[], Awaitable[object]]) -> None:
    """Make calls one after the other."""
    for _ in range(times):
        await call()


async def idle(site: Site, name: str) -> None:
    """A second without messages."""
    await site.count(name, seconds := site.scaled(2), asyncio.sleep(seconds))


async def lone_send(site: Site, name: str) -> None:
    """One send at a time. With 60 of them, the periodic jobs change the ratio by up to 3 %."""
    total = site.scaled(600)
    await site.count(name, total, repeat(total, lambda: site.producer.send(site.sent, BODY)))


async def sends(site: Site, name: str) -> None:
    """500 sends with keys in flight."""
    await site.count(name, total := site.scaled(1000), site.fill(site.sent, total))


async def send_many(site: Site, name: str) -> None:
    """Calls with 32 `Message` objects."""

    def call() -> Awaitable[object]:
        return site.producer.send_many(site.sent, [Message(site.sent, BODY) for _ in range(32)])

    await site.count(name, 32 * site.scaled(20), repeat(site.scaled(20), call))


async def pull(site: Site, name: str) -> None:
    """A `Consumer` drains a backlog."""
    await site.drain_backlog(name, Consumer)


async def pop(site: Site, name: str) -> None:
    """A `SimpleConsumer` drains a backlog."""
    await site.drain_backlog(name, SimpleConsumer)


async def key(site: Site, name: str) -> None:
    """The same in the order of 1,000 keys."""
    await site.drain_backlog(name, SimpleConsumer, ordered=True)


async def lone_pop(site: Site, name: str) -> None:
    """The send, pop and ack of one message at a time."""

    async def call() -> None:
        await site.producer.send(topic, BODY)
        await arrived.get()
        await asyncio.sleep(0.005)

    topic, arrived = await site.topic(), asyncio.Queue[Any]()
    async with SimpleConsumer(topic, topic, site.names, start="earliest") as consumer:
        running = asyncio.create_task(consumer.run(arrived.put))
        await repeat(2, call)
        await site.count(name, site.scaled(30), repeat(site.scaled(30), call))
    await running


async def grpc(site: Site, name: str) -> None:
    """32 sends in flight; then receives of 32 messages, and an ack for each."""
    topic, rounds = await site.topic(), site.scaled(20)
    await site.admin.create_group(topic)
    clients, total = await GrpcClients(topic).start(), rounds * IN_FLIGHT
    await asyncio.gather(clients.drain(IN_FLIGHT), asyncio.sleep(0.1), clients.send(BODY))
    await site.count(f"{name}_send", total, repeat(rounds, lambda: clients.send(BODY)))
    await site.count(f"{name}_receive", total, clients.drain(total))


async def entries(site: Site, leader: Node) -> None:
    """The Raft library, with 64 entries in flight and with one."""
    for name, callers, each in ("entry", 64, site.scaled(20)), ("lone_entry", 1, site.scaled(60)):

        async def work(callers: int = callers, each: int = each) -> None:
            calls = (repeat(each, lambda: leader.submit(bytes(128))) for _ in range(callers))
            await asyncio.gather(*calls)

        await site.count(name, callers * each, work())


Path = Callable[[Site, str], Awaitable[None]]
OF_GROUP: dict[str, Path] = {
    path.__name__: path
    for path in (idle, lone_send, sends, send_many, pull, pop, key, lone_pop, grpc)
}
WITH_BACKLOG = {"pull", "pop", "key"}
OF_MASTER: dict[str, Path] = {"master_lone_send": lone_send, "master_sends": sends}
OF_LIBRARY = "entry"
MAIN = *OF_GROUP, *OF_MASTER, OF_LIBRARY
