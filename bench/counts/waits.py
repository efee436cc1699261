"""Workloads of gRPC simple consumers that wait, and poll their topics in turn.

Each consumer has a consumer group of its own, so they share no request. `NAME_idle` counts the same
time without their calls; subtract it to get their cost.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import cycle
from typing import Any, override

from ledgermq.proxy.schema import pb

from .grpc_clients import SIMPLE_CONSUMER, GrpcClients
from .paths import BODY, Path, Site

# A minute covers each periodic job, and one renewal of each request that mqproxy holds.
_CONSUMERS, _COUNTED_S, _POLL_S = 10, 60, 20


class _Rotating(GrpcClients):
    """A consumer of several topics; the first one has the name of its group."""

    def __init__(self, topics: list[str]) -> None:
        super().__init__(topics[0])
        self._topics, self._turns = topics, cycle(topics)

    @override
    async def start(self) -> _Rotating:
        each = [{"topic": {"name": name}, "expression": self._filter} for name in self._topics]
        wanted = {"group": self._named, "subscriptions": each}
        self._consumer, self._queue = await self._dial(SIMPLE_CONSUMER, subscription=wanted)
        self._queue.id = -1
        return self

    @override
    async def receive(self, wait_s: int = _POLL_S) -> list[Any]:
        self._queue.topic.name = next(self._turns)
        return await super().receive(wait_s)

    async def close(self) -> None:
        """Report the consumer's end."""
        end = pb.NotifyClientTerminationRequest(group=pb.Resource(name=self._topics[0]))
        await self._consumer.call("NotifyClientTermination", end)


async def _start(site: Site, topics: int) -> dict[str, _Rotating]:
    """Return consumers that have begun in all their topics, by their first topic."""
    shared, consumers = [await site.topic() for _ in range(topics - 1)], {}
    for _ in range(site.scaled(_CONSUMERS)):
        await site.admin.create_group(own := await site.topic())
        consumers[own] = consumer = _Rotating([own, *shared])
        await consumer.start()
        for _ in range(topics):
            await consumer.receive(wait_s=0)
    return consumers


async def _count(
    site: Site, name: str, each: int, consumers: list[_Rotating], work: Callable[[], Awaitable[Any]]
) -> None:
    """Count a minute without work and one with it; then end the consumers."""
    if not site.world.is_warm_up:
        await asyncio.sleep(_POLL_S)
        await site.count(f"{name}_idle", each * len(consumers), asyncio.sleep(_COUNTED_S))
    await asyncio.gather(*(consumer.receive() for consumer in consumers))
    await site.count(name, each * len(consumers), work())
    await asyncio.gather(*(consumer.close() for consumer in consumers))


async def _waiting(topics: int, site: Site, name: str) -> None:
    """A second of a consumer that gets no message."""

    async def work() -> None:
        for _ in range(1 if site.world.is_warm_up else _COUNTED_S // _POLL_S):
            await asyncio.gather(*(consumer.receive() for consumer in consumers.values()))

    consumers = await _start(site, topics)
    await _count(site, name, _COUNTED_S, [*consumers.values()], work)


async def _flow(topics: int, pause_s: float, site: Site, name: str) -> None:
    """The whole way of a message to a consumer whose other topics are empty."""

    async def send(topic: str) -> None:
        for _ in range(each):
            await asyncio.sleep(pause_s)
            await site.producer.send(topic, BODY)

    async def work() -> None:
        await asyncio.gather(*map(send, consumers), *(c.drain(each) for c in consumers.values()))

    consumers, each = (
        await _start(site, topics),
        2 if site.world.is_warm_up else int(_COUNTED_S / pause_s),
    )
    await _count(site, name, each, [*consumers.values()], work)


OF_GROUP: dict[str, Path] = {
    "grpc_wait_1": partial(_waiting, 1),
    "grpc_wait_10": partial(_waiting, 10),
    "grpc_often_2": partial(_flow, 2, 0.3),
    "grpc_rarely_2": partial(_flow, 2, 1.7),
    "grpc_seldom_2": partial(_flow, 2, 7.3),
    "grpc_rarely_10": partial(_flow, 10, 1.7),
}
