"""The producers of a story. They use only the public API, of any recent release."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import ledgermq
from ledgermq import sync

from .model import Model, Sent
from .programs import TIMEOUT_S, StepError, own, program
from .story import DELAYS_S, KEYS, TRANSACTIONS, Step

# Longer than a broker waits before its first check.
_SLOW_TRANSACTION_S = 8
# Sends the messages of one call, and returns their queues.
Send = Callable[[list[Sent]], Awaitable[list[object]]]


def _labels(step: Step) -> dict[str, Any]:
    """SQL filters read a property that has the name of the tag."""
    return {"tag": step.tag, "properties": {step.tag: "1"}}


@asynccontextmanager
async def _grpc_producer(step: Step) -> AsyncIterator[Send]:
    async def confirm() -> list[object]:
        if (line := await process.stdout.readline()) != b"\n":
            raise StepError(f"gRPC producer: {line.decode() or 'it has ended'}")
        return ["unknown"]

    async def send(messages: list[Sent]) -> list[object]:
        process.stdin.write(f"{messages[0].body}\n".encode())
        return await confirm()

    async with program("grpc", "send", own(step.name), step.tag) as process:
        await confirm()
        yield send


@asynccontextmanager
async def _transaction_producer(step: Step, rows: set[str]) -> AsyncIterator[Send]:
    async def send(messages: list[Sent]) -> list[object]:
        with suppress(InterruptedError):
            async with producer.begin(
                own(step.name), messages[0].body, **_labels(step), delay=DELAYS_S.get(step.via, 0)
            ) as begun:
                await asyncio.sleep(_SLOW_TRANSACTION_S * (step.via == "slow"))
                if step.via == "rollback":
                    begun.rollback()
                else:
                    rows.add(messages[0].body)
                if step.via == "checked":
                    raise InterruptedError
        return ["unknown"]

    async with ledgermq.TransactionProducer(
        own("till"), check=lambda message: message.body.decode() in rows, timeout=TIMEOUT_S
    ) as producer:
        yield send


@asynccontextmanager
async def _python_producer(step: Step) -> AsyncIterator[Send]:
    async def send(messages: list[Sent]) -> list[object]:
        topic, bodies = own(step.name), [one.body for one in messages]
        options: dict[str, Any] = _labels(step) | {"key": messages[0].key}
        delay = timedelta(seconds=DELAYS_S.get(step.via, 0))
        match step.via:
            case "many":
                return [sent.queue for sent in await producer.send_many(topic, bodies, **options)]
            case "batch":
                key = messages[0].key or ""
                batch = [
                    ledgermq.Message(topic, b.encode(), key=key, **_labels(step)) for b in bodies
                ]
                return [sent.queue for sent in await producer.send_batch(topic, batch)]
            case "blocking":
                return [(await asyncio.to_thread(blocking.send, topic, bodies[0], **options)).queue]
            case "queue":
                options["queue"] = (await producer.queues(topic))[-1]
            case "delay" | "recall":
                options["delay"] = delay if step.count > 1 else delay.total_seconds()
            case "level" | "at":
                at = {"deliver_at": datetime.now(UTC) + delay}
                options |= at if step.via == "at" else {"delay_level": 2}
        result = await producer.send(topic, bodies[0], **options)
        if step.via == "recall":
            await producer.recall(result)
        return [result.queue]

    blocking = sync.Producer("shop", timeout=TIMEOUT_S)
    if step.via == "blocking":
        await asyncio.to_thread(blocking.start)
    async with ledgermq.Producer("shop", timeout=TIMEOUT_S) as producer:
        yield send


def open_producer(step: Step, rows: set[str]) -> AbstractAsyncContextManager[Send]:
    """Return a context manager with the `Send` of a new producer; `rows` is its database."""
    if step.via in TRANSACTIONS:
        return _transaction_producer(step, rows)
    return _grpc_producer(step) if step.via == "grpc" else _python_producer(step)


async def produce(step: Step, send: Send, label: str, model: Model) -> None:
    """Send one producer's messages of a step; their bodies begin with `label`."""
    most = 4 if step.seconds or step.keys > 1 else step.count
    size = min(step.count, most) if step.via in {"many", "batch"} else 1
    for call in range(step.count // size):
        key, now_s = KEYS[call % step.keys] if step.keyed else None, time.monotonic()
        key = f"down-{key}" if step.fate == "down" else key
        bodies = [label if step.equal else f"{label}.{call * size + n}" for n in range(size)]
        messages = [Sent(step, body, key, now_s) for body in bodies]
        model.sent += messages
        model.fates |= dict.fromkeys(bodies, step.fate)
        for n, (one, queue) in enumerate(zip(messages, await send(messages), strict=True)):
            one.queue, one.end_s = str(queue), time.monotonic()
            one.position = n
        await asyncio.sleep(step.seconds * size / step.count)
