"""Workloads of single features, through the Python clients and through gRPC.

Each counts the whole way of its messages, from the send to the ack.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from ledgermq import Consumer, MessageExt, Retry, SimpleConsumer, TransactionProducer

from .grpc_clients import IN_FLIGHT, GrpcClients
from .paths import BODY, Path, Site, drain, repeat

# Rounds of `IN_FLIGHT` sends. The filter matches the messages of one round in five.
_ROUNDS, _FILTERED, _SQL, _DELAY_S, _PRIORITIES = 20, 5, "round = '0'", 0.05, 4
# The message types of gRPC.
_DELAY, _TRANSACTION, _PRIORITY = 3, 4, 6
_TOPICS: dict[str, dict[str, Any]] = {
    "delay": {"attributes": {"message.type": "DELAY"}},
    "transaction": {"attributes": {"message.type": "TRANSACTION"}},
    "priority": {"priorities": _PRIORITIES},
}
FEATURES = "plain", "delay", "transaction", "filter", "retry", "priority"


async def _prepare(site: Site, feature: str) -> tuple[str, int, int]:
    """Return a new topic, the rounds to send, and the number of messages that must arrive."""
    topic = await site.topic(**_TOPICS.get(feature, {}))
    rounds = _FILTERED * site.scaled(_ROUNDS // _FILTERED)
    await site.admin.create_group(topic)
    return topic, rounds, rounds * IN_FLIGHT // (_FILTERED if feature == "filter" else 1)


def _fail_once(message: MessageExt) -> None:
    if not message.reconsume_times:
        raise Retry(_DELAY_S)


async def _python(kind: Any, feature: str, site: Site, name: str) -> None:
    async def send(number: int) -> None:
        if feature == "transaction":
            async with producer.begin(topic, BODY):
                return
        options: dict[str, Any] = {
            "delay": {"delay": _DELAY_S},
            "filter": {"properties": {"round": str(number % _FILTERED)}},
            "priority": {"priority": number % _PRIORITIES},
        }
        await producer.send(topic, BODY, **options.get(feature, {}))

    async def work() -> None:
        for number in range(rounds):
            await asyncio.gather(*map(send, [number] * IN_FLIGHT))
        await drain(consumer, wanted, _fail_once if feature == "retry" else None)

    topic, rounds, wanted = await _prepare(site, feature)
    sql = _SQL if feature == "filter" else None
    consumer = await kind(topic, topic, site.names, start="earliest", sql=sql).start()
    async with TransactionProducer(topic, site.names, check=bool) as producer:
        await producer.queues(topic)
        await site.count(name, rounds * IN_FLIGHT, work())


async def _grpc(feature: str, site: Site, name: str) -> None:
    async def send(number: int) -> None:
        due_s, nanos = divmod(time.time_ns() + int(_DELAY_S * 1e9), 10**9)
        due = {"seconds": due_s, "nanos": nanos}
        options: dict[str, Any] = {
            "delay": {"message_type": _DELAY, "delivery_timestamp": due},
            "transaction": {"message_type": _TRANSACTION},
            "filter": {"properties": [{"key": "round", "value": str(number % _FILTERED)}]},
            "priority": {"message_type": _PRIORITY, "priority": number % _PRIORITIES},
        }
        sent = await clients.send(BODY, **options.get(feature, {}))
        if feature == "transaction":
            await clients.commit(sent)

    async def work() -> None:
        numbers = iter(range(rounds))
        await repeat(rounds, lambda: send(next(numbers)))
        await clients.drain(wanted, _DELAY_S if feature == "retry" else 0)

    topic, rounds, wanted = await _prepare(site, feature)
    clients = await GrpcClients(topic, _SQL if feature == "filter" else "").start()
    await clients.receive(wait_s=0)  # the consumer group begins here
    await site.count(name, rounds * IN_FLIGHT, work())


_INTERFACES: dict[str, Callable[[str, Site, str], Awaitable[None]]] = {
    "pull": partial(_python, Consumer),
    "pop": partial(_python, SimpleConsumer),
    "grpc": _grpc,
}
OF_GROUP: dict[str, Path] = {
    f"{interface}_{feature}": partial(run, feature)
    for feature in FEATURES
    for interface, run in _INTERFACES.items()
}
