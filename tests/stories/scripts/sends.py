"""The sends of a script."""

import asyncio
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

import ledgermq
from tests.stories.programs import mqadmin

from .transcript import Transcript, client, fields, to_datetime

# Longer than a failover and the time between two checks.
_UNDECIDED_S = 90


class _Trace(ledgermq.Hooks):
    @contextmanager
    def sending(self, topic: str, properties: Any, count: int) -> Iterator[None]:
        properties["trace"] = f"{count} to {topic}"
        yield


def labels(n: int) -> dict[str, Any]:
    """Return what filters and queries read of a message; each property is sometimes absent."""
    values = {"n": str(n % 11 - 2), "price": str(n % 7 / 2), "paid": ("true", "false")[n % 2]}
    values["region"] = ("north", "south", "North", "north east", "东", "it's")[n % 6]
    kept = {name: v for at, (name, v) in enumerate(values.items()) if (n + at) % 5}
    # "Aa" and "BB" have the same hash.
    tag = ("a", "b", "Aa", "a", "", "BB", "ab")[n % 7]
    return {"tag": tag, "keys": [f"order{n % 4}", f"id{n}"][: n % 3], "properties": kept}


async def send(
    out: Transcript, topic: str, via: str, values: list[Any], producer: Any, options: Any
) -> None:
    """`producer` has the arguments of the client, and `options` those of the call."""
    switches = {"serializer": json.dumps, "hooks": [_Trace()], "message_group_topics": [topic]}
    arguments: dict[str, Any] = {
        name: switches.get(name, value) for name, value in producer.items()
    }
    is_transaction = via in {"commit", "rollback", "checked", "denied"}
    if is_transaction:
        # A check that is asked without need gives the wrong answer.
        arguments["check"] = lambda m: via in {"checked", "rollback"} and m.topic == topic
    kind = "TransactionProducer" if is_transaction else "Producer"
    async with client(kind, f"shop-{topic}", **arguments) as sender:
        if "queue" in options:
            queues = sorted(await sender.queues(topic))
            options["queue"] = queues[options["queue"] % len(queues)]
        if "timedelta" in options:
            options["delay"] = timedelta(seconds=options.pop("timedelta"))
        if "deliver_at" in options:
            options["deliver_at"] = to_datetime(time.time() + options["deliver_at"])
        bodies = {v[0]: v if "serializer" in producer else json.dumps(v) for v in values}
        if via in {"send_many", "send_batch"}:
            results = await _send_all(getattr(sender, via), topic, bodies, options)
        else:
            one = _transact if is_transaction else _send_one
            results = [
                await one(sender, via, topic, body, labels(n) | options)
                for n, body in bodies.items()
            ]
        pairs = zip(bodies, results, strict=True)
        out.add("same ids", {out.is_first_id(n, sent.msg_id) for n, sent in pairs if sent})
        if not (is_transaction or {"delay", "deliver_at", "delay_level"} & {*options}):
            out.add("places", [sent and (sent.queue, sent.queue_offset) for sent in results])
        out.add("stats", fields(sender.stats, "sent failed in_flight"))
        await asyncio.sleep(10 * (via in {"checked", "denied"}))


async def send_with_mqadmin(queue: ledgermq.MessageQueue, values: list[Any]) -> None:
    for value in values:
        place = "-t", queue.topic, "-b", queue.broker_name, "-i", queue.queue_id
        own = labels(value[0])
        rest = "-p", json.dumps(value), "-c", own["tag"] or "c", "-k", " ".join(own["keys"]) or "id"
        await mqadmin("sendMessage", *place, *rest)


async def send_slowly(topic: str, ending: asyncio.Event) -> None:
    """Keep two blocks open; then commit one, and roll the other back. No check knows an outcome."""
    async with client("TransactionProducer", f"till-{topic}", check=lambda _: None) as sender:
        async with sender.begin(topic, "[-3]"), sender.begin(topic, "[-4]") as cancelled:
            await ending.wait()
            cancelled.rollback()
        await asyncio.sleep(2)


async def send_undecided(topic: str, asked: asyncio.Event, *, threads: bool) -> None:
    """Leave a transaction open. Its first check fails or does not know the outcome."""
    checks: list[object] = []

    def check(message: object) -> bool | None:
        checks.append(message)
        if threads and len(checks) == 1:
            raise ConnectionError("the database is down")
        return len(checks) > 1 or None

    async with client(
        "TransactionProducer", f"shop-{topic}", check=check, threads=threads
    ) as sender:
        await _transact(sender, "checked", topic, "[-2]", labels(2))
        for _ in range(_UNDECIDED_S):
            await asyncio.sleep(1)
            if checks:
                asked.set()
            if checks[1:]:
                break
        await asyncio.sleep(2)


async def _send_all(call: Any, topic: str, bodies: dict[int, Any], options: Any) -> Any:
    """With `objects`, each message has its own labels, and one of so many keys or priorities."""
    if kinds := options.pop("objects", 0):
        own = {name: options.pop(name) for name in ("key", "priority") if name in options}

        def message(n: int, body: Any) -> ledgermq.Message:
            varied = {"key": f"k{n % kinds}", "priority": n % kinds} if kinds > 1 else own
            more: Any = labels(n) | {name: varied[name] for name in own}
            text = body if isinstance(body, str) else json.dumps(body)
            return ledgermq.Message(topic, text.encode(), flag=n % 3, **more)

        return await call(topic, [message(*pair) for pair in bodies.items()], **options)
    return await call(topic, (iter if len(bodies) % 2 else list)(bodies.values()), **options)


async def _send_one(sender: Any, via: str, topic: str, body: Any, options: Any) -> Any:
    if via == "message":
        own = {
            n: options.pop(n)
            for n in (*labels(0), "key", "priority", "delay_level")
            if n in options
        }
        text = body if isinstance(body, str) else json.dumps(body)
        return await sender.send(ledgermq.Message(topic, text.encode(), flag=7, **own), **options)
    sent = await (sender.send_oneway if via == "oneway" else sender.send)(topic, body, **options)
    if via == "recall":
        await sender.recall(sent)
    return sent


async def _transact(sender: Any, via: str, topic: str, body: Any, options: Any) -> Any:
    block, begun = sender.begin(topic, body, **options), []

    def work(transaction: Any) -> None:
        begun.append(transaction)
        if via == "rollback":
            transaction.rollback()
        elif via != "commit":
            raise InterruptedError

    def work_blocking() -> None:
        with block as transaction:
            work(transaction)

    with suppress(InterruptedError):
        if isinstance(sender, ledgermq.Producer):
            async with block as transaction:
                work(transaction)
        else:
            await asyncio.to_thread(work_blocking)
    return begun[0]
