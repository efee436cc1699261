"""Runs a load in a thread of its own."""

import asyncio
import logging
import secrets
import threading
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from itertools import count, islice, takewhile
from typing import Self

from ledgermq import Admin, Consumer, MessageExt, MessageQueue, Producer, Reader, SendResult
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import cancel_all, gather, start_task
from ledgermq.client.errors import TopicNotFound
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.waiting import wait_for

from .checking import by_queue, read_back
from .pace import Pace
from .tally import Counts, Place, Tally

# The time for a check: the consumer may need to find a new leader, and to take its queues again.
CHECK_S = 45.0
_RETRY_S, _POLL_S = 0.2, 0.02
# A message that the consumer lacks for so long is looked up in its queue.
_LATE_S, _MOST_LOOKED_UP = 5.0, 10_000
# The senders wait while so many messages have not arrived.
_MAX_AWAITED = 2_000_000
_CLOSE_S = 5.0


@dataclass(frozen=True, slots=True)
class Shape:
    """What a load does.

    Attributes:
        topic: its own topic. Its groups have this name in lower case. That of its consumer starts
            with "ledgermq-", by which brokers know that it holds no log files.
        queues: those of a new topic, on each broker group.
        senders: each sends one message after the other, with `pause_s` between them.
        consumes: a consumer receives the messages; otherwise `Load.check` reads them.
        broker_group: the only one that gets the messages, in its first queue; "" for all.
        spread: the broker groups that get queues if the topic lacks them.
        key: that of each message.
        body: it returns the body for a number; the caller must then check the messages itself.
    """

    topic: str
    queues: int = 4
    senders: int = 1
    pause_s: float = 0.02
    consumes: bool = False
    broker_group: str = ""
    spread: frozenset[str] = frozenset()
    key: str | None = None
    body: Callable[[int], str] | None = None

    @property
    def consumer_group(self) -> str:
        """The group of its consumer."""
        return "ledgermq-" + self.topic.lower().removeprefix("ledgermq-")


def quiet_clients() -> None:
    """Keep the clients of a load from warning about each fault."""
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    for commands in ("ledgermq.local", "ledgermq.tooling"):
        logging.getLogger(commands).setLevel(logging.WARNING)


class Load:
    """Sends, and perhaps consumes, within a `with` block; it retries after every error.

    Args:
        on_send: it gets the number of each send, its result or None, and its seconds.
        on_arrival: it is called when the consumer gets a message for the first time.

    Attributes:
        problem: why the last send has failed; "" after one has succeeded.
        tested: the broker groups that have acknowledged a message.
    """

    def __init__(
        self,
        name_servers: str,
        shape: Shape,
        on_send: Callable[[int, SendResult | None, float], None] | None = None,
        on_arrival: Callable[[], None] = lambda: None,
    ) -> None:
        self.problem, self._on_arrival = "", on_arrival
        self.tested: frozenset[str] = frozenset()
        self._name_servers, self._shape, self._on_send = name_servers, shape, on_send
        # Earlier loads have left their messages in the topic.
        self._prefix = f"{secrets.token_hex(4)} ".encode()
        self._tally, self._pace = Tally(), Pace(time.monotonic())
        self._numbers = count()
        self._sends, self._ends = True, threading.Event()
        self._crash: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name=f"load {shape.topic}", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the load without a check."""
        self._ends.set()
        self._thread.join(_CLOSE_S)

    @property
    def counts(self) -> Counts:
        """The present figures."""
        return self._tally.counts

    def measure(self) -> Pace:
        """Begin a new measurement, and return it; it goes on until the next one begins."""
        self._pace = Pace(time.monotonic())
        return self._pace

    def await_send(self, timeout_s: float) -> bool:
        """Wait until a send that begins after this call is acknowledged; False if none is."""
        begun_s = time.monotonic()
        return bool(self._wait(lambda: self._pace.last_sent_s >= begun_s, timeout_s))

    def check(self, timeout_s: float) -> Counts:
        """End the sends, and wait until each acknowledged message has arrived or is lost."""
        self._sends = False
        self._wait(lambda: not self._thread.is_alive(), timeout_s)
        return self.counts

    def _wait(self, is_done: Callable[[], bool], timeout_s: float) -> bool | None:
        done = wait_for(lambda: is_done() or self._crash is not None or None, timeout_s)
        if self._crash:
            raise CommandError(f"The load has failed: {self._crash}") from self._crash
        return done

    # --- in the thread ------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            asyncio.run(self._until_closed())
        except Exception as e:  # noqa: BLE001 (`_wait` raises it in the caller's thread)
            self._crash, self.problem = e, str(e)

    async def _until_closed(self) -> None:
        work = start_task(self._work())
        while not work.done() and not self._ends.is_set():
            await asyncio.wait([work], timeout=_POLL_S)
        if work.done():
            work.result()
        await cancel_all(work)

    async def _work(self) -> None:
        topic = self._shape.topic
        while not await self._has_topic():
            if not self._sends:
                return
            await asyncio.sleep(_RETRY_S)
        async with AsyncExitStack() as clients:
            producer = await clients.enter_async_context(
                Producer(topic.lower(), self._name_servers)
            )
            reader = await clients.enter_async_context(Reader(self._name_servers))
            with suppress(LedgerMQError):  # It keeps this route, also if the name server dies.
                await reader.queues(topic)
            if self._shape.consumes:
                consuming = start_task(self._consume(reader))
                clients.push_async_callback(cancel_all, consuming)
            await gather(*(self._send(producer) for _ in range(self._shape.senders)))
            if not self._shape.body:
                await self._check(producer, reader)

    async def _has_topic(self) -> bool:
        """Whether the topic has queues where they are needed; if not, try to create it."""
        shape, is_usable = self._shape, False
        try:
            async with Reader(self._name_servers) as reader:
                with suppress(TopicNotFound):
                    names = {queue.broker_name for queue in await reader.queues(shape.topic)}
                    is_usable = any(shape.broker_group in {"", name} for name in names)
                    if is_usable and shape.spread <= names:
                        return True
            async with Admin(self._name_servers) as admin:
                await admin.create_topic(shape.topic, queues=shape.queues)
        except LedgerMQError as e:
            self.problem = str(e)
            return is_usable
        return True

    async def _send(self, producer: Producer) -> None:
        shape, tally = self._shape, self._tally
        queue = MessageQueue(shape.topic, shape.broker_group, 0) if shape.broker_group else None
        while self._sends:
            if len(tally.awaited) >= _MAX_AWAITED:
                await asyncio.sleep(_RETRY_S)
                continue
            number, sent_s = next(self._numbers), time.monotonic()
            body = shape.body(number) if shape.body else b"%s%d" % (self._prefix, number)
            tally.begin(number)
            try:
                result = await producer.send(shape.topic, body, key=shape.key, queue=queue)
            except LedgerMQError as e:
                result, self.problem = None, str(e)
                tally.fail()
            now_s = time.monotonic()
            if result:
                self.problem = ""
                if result.queue.broker_name not in self.tested:
                    self.tested |= {result.queue.broker_name}
                tally.acknowledge(number, Place(result.queue, result.queue_offset, now_s))
                self._pace.acknowledge(sent_s, now_s)
            if self._on_send:
                self._on_send(number, result, now_s - sent_s)
            if pause_s := shape.pause_s or (0 if result else _POLL_S):
                await asyncio.sleep(pause_s)

    def _number_of(self, body: bytes) -> int | None:
        number = body.removeprefix(self._prefix)
        return int(number) if number != body and number.isdigit() else None

    async def _consume(self, reader: Reader) -> None:
        """Receive the messages, and look up those that are late."""

        async def receive(message: MessageExt) -> None:
            number = self._number_of(message.body)
            if number is not None and self._tally.receive(number):
                self._on_arrival()

        topic, group = self._shape.topic, self._shape.consumer_group
        async with Consumer(group, topic, self._name_servers, start="earliest") as consumer:
            receiving = start_task(consumer.run(receive))
            try:
                while not (await asyncio.wait([receiving], timeout=_LATE_S))[0]:
                    end_s = time.monotonic() - _LATE_S
                    oldest = islice(self._tally.awaited.items(), _MOST_LOOKED_UP)
                    late = dict(takewhile(lambda item: item[1].at_s < end_s, oldest))  # noqa: B023
                    for queue, offsets in by_queue(late).items():
                        with suppress(LedgerMQError):
                            await self._look_up(reader, queue, offsets)
                receiving.result()
            finally:
                await consumer.close()
                await cancel_all(receiving)

    async def _check(self, producer: Producer, reader: Reader) -> None:
        """Return when no message is awaited; a broker group that is down is asked again."""
        patience_s = time.monotonic() + (_LATE_S if self._shape.consumes else 0)
        while self._tally.awaited:
            if time.monotonic() < patience_s:
                await asyncio.sleep(_POLL_S)
                continue
            for queue, offsets in by_queue(self._tally.awaited).items():
                try:
                    if await self._look_up(reader, queue, offsets):
                        later = await producer.send(queue.topic, b"end", queue=queue)
                        await self._look_up(reader, queue, offsets, later.queue_offset)
                except LedgerMQError as e:
                    self.problem = str(e)
            patience_s = time.monotonic() + (1.0 if self._shape.consumes else _RETRY_S)

    async def _look_up(
        self,
        reader: Reader,
        queue: MessageQueue,
        offsets: dict[int, int],
        later_offset: int | None = None,
    ) -> bool:
        """Count what a queue has lost; return whether a message lies behind the queue's end."""
        found, lost = await read_back(reader, queue, offsets, self._number_of, later_offset)
        for number in lost:
            self._tally.lose(number)
        for number in () if self._shape.consumes else found & self._tally.awaited.keys():
            self._tally.receive(number)
        return len(found) + len(lost) < len(offsets)
