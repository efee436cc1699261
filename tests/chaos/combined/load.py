"""A producer of keyed messages, an ordered consumer, and the record of what they have seen."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from itertools import count, pairwise
from typing import Any

from ledgermq import ClientError, Consumer, MessageExt, Producer

from .site import ViolationError, eventually

TOPIC, GROUP = "Orders", "stock"
KEYS = [f"customer{n}" for n in range(12)]
_PAUSE_S = 0.15

# A key and the number of a message, which rises over all keys.
Step = tuple[str, int]


def step_of(body: bytes) -> Step:
    key, number = body.decode().split()
    return key, int(number)


def check_order(acked: set[Step], deliveries: Iterable[Step]) -> None:
    """Check the first deliveries; a send that has failed may be stored at any time."""
    first = [step for step in dict.fromkeys(deliveries) if step in acked]
    for key in KEYS:
        numbers = [number for of, number in first if of == key]
        if wrong := [pair for pair in pairwise(numbers) if pair[0] > pair[1]]:
            raise ViolationError("order", f"{key}: {wrong[0][0]} came before {wrong[0][1]}")


class Load:
    """Both clients sign as a Normal user."""

    def __init__(self, name_server: str, user: str, password: str) -> None:
        self.options: dict[str, Any] = {
            "nameserver": name_server,
            "access_key": user,
            "secret_key": password,
        }
        self.acked: set[Step] = set()
        self.deliveries: list[Step] = []
        self.last_error = ""
        self._numbers = count()
        self._newest = dict.fromkeys(KEYS, -1)
        self._sending = {key: asyncio.Lock() for key in KEYS}
        self._consuming: asyncio.Task[None] | None = None

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send and consume while the block runs."""
        async with Producer("shop", **self.options) as producer:
            senders = [asyncio.create_task(self._send(producer, key)) for key in KEYS]
            self.start_consumer()
            try:
                yield
            finally:
                for sender in senders:
                    sender.cancel()
                await asyncio.gather(*senders, return_exceptions=True)
                await self.stop_consumer()

    async def _send(self, producer: Producer, key: str) -> None:
        while True:
            async with self._sending[key]:
                number = next(self._numbers)
                try:
                    await producer.send(TOPIC, f"{key} {number}", key=key)
                except ClientError as e:
                    self.last_error = str(e)
                else:
                    self.acked.add((key, number))
                    self._newest[key] = number
            await asyncio.sleep(_PAUSE_S)

    @asynccontextmanager
    async def without_sends(self) -> AsyncIterator[None]:
        """Let no send be under way while the block runs."""
        for lock in self._sending.values():
            await lock.acquire()
        try:
            yield
        finally:
            for lock in self._sending.values():
                lock.release()

    def start_consumer(self) -> None:
        """Start the consumer, unless it runs."""
        self._consuming = self._consuming or asyncio.create_task(
            self.consume(GROUP, TOPIC, self.deliveries)
        )

    async def stop_consumer(self) -> None:
        """Close the consumer, so that a backlog grows."""
        task, self._consuming = self._consuming, None
        if task:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def consume(self, group: str, topic: str, deliveries: list[Step]) -> None:
        """Record the messages of a topic until the task is cancelled."""

        async def record(message: MessageExt) -> None:
            deliveries.append(step_of(message.body))

        options = {"start": "earliest", "ordered": True, "timeout": 30, **self.options}
        async with Consumer(group, topic, **options) as consumer:
            await consumer.run(record)

    async def wait_for_sends(self) -> None:
        """Wait until a new message of every key is acknowledged."""
        now = next(self._numbers)

        def problem() -> str:
            stuck = [key for key, number in self._newest.items() if number < now]
            return f"no send of {stuck} succeeds: {self.last_error}" if stuck else ""

        await eventually("progress", problem)

    async def drain(self) -> None:
        """Wait until the consumer has all acknowledged messages, and check their order."""
        self.start_consumer()
        acked = set(self.acked)

        def problem() -> str:
            missing = sorted(acked - set(self.deliveries), key=lambda step: step[1])
            return f"{len(missing)} messages do not arrive: {missing[:5]}" if missing else ""

        await eventually("loss", problem)
        check_order(self.acked, self.deliveries)
