"""Workloads with bodies that the Python clients compress. Each counts the send, then the pop."""

import asyncio
import random
from collections.abc import Callable
from functools import partial

from bench.bodies import orders
from ledgermq import Producer, SimpleConsumer

from .paths import Path, Site, drain, repeat

_MIB = 1 << 20


def _noise(size: int) -> bytes:
    return random.Random(1).randbytes(size)


async def _flow(
    make: Callable[[int], bytes], size: int, site: Site, name: str, *, compress: bool = True
) -> None:
    topic, body, rounds = await site.topic(), make(size), site.scaled(5)
    in_flight = 2 if size >= _MIB else 32
    async with Producer(topic, site.names, compress=compress) as producer:
        await producer.queues(topic)
        sends = repeat(
            rounds, lambda: asyncio.gather(*(producer.send(topic, body) for _ in range(in_flight)))
        )
        await site.count(f"{name}_send", total := rounds * in_flight, sends)
    consumer = await SimpleConsumer(topic, topic, site.names, start="earliest").start()
    await site.count(f"{name}_pop", total, drain(consumer, total))


OF_GROUP: dict[str, Path] = {
    "json_8k": partial(_flow, orders, 8 << 10),
    "json_1m": partial(_flow, orders, _MIB),
    "raw_1m": partial(_flow, orders, _MIB, compress=False),
    "noise_1m": partial(_flow, _noise, _MIB),
}
