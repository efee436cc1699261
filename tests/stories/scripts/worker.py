"""A consumer of a script with a handler. It runs until a call needs its consumer group at rest."""

import asyncio
import json
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import ledgermq
from ledgermq import MessageExt

from .transcript import Transcript, client, fields, number

# A consumer that gets nothing for this long has all that it can get.
QUIET_S = 2
# Longer than a script.
FOREVER_S = 1200
_DELAY_S = 1.5
# Delays, and the somewhat shorter retries, that end after the fault.
ACROSS_FAULT_S, FAR_S = 35, 30

Ping = Callable[[], Awaitable[object]]


async def until_quiet(busy_s: Callable[[], float], seconds: float, ping: Ping) -> None:
    """Wait for so many seconds after `busy_s`, and for a broker that is overloaded."""
    begin_s = 0.0
    while busy_s() >= begin_s:
        begin_s = max(busy_s(), time.monotonic()) + 0.001
        await asyncio.sleep(begin_s + seconds / 2 - time.monotonic())
        if busy_s() < begin_s:
            await ping()
            await asyncio.sleep(seconds / 2)


@dataclass
class Worker(ledgermq.Hooks):
    """Its handler has the `trouble` with the `bad` messages, in their first `times` attempts."""

    out: Transcript
    group: str
    bad: list[int] = field(default_factory=list)
    trouble: str = "error"
    times: int = 1
    batch: int = 0
    returns: bool = False

    def __post_init__(self) -> None:
        self.consumer: Any = None
        self._stack, self._options = AsyncExitStack(), dict[str, Any]()
        self._seen: set[str] = set()
        self._done = defaultdict[str, list[int]](list)
        self._failed_s: dict[tuple[int, int], float] = {}
        self._pauses_s = defaultdict[int, list[float]](list)
        self._busy_s = self._start_s = self._first_s = 0.0
        self._running, self._has_paused = 0, False

    async def start(self, kind: str, options: dict[str, Any]) -> None:
        switches = {
            "deserializer": self._parse,
            "hooks": [self],
            "order_by": lambda m: f"{m.topic} {m.broker_name} {m.queue_id} {m.tag}",
        }
        self._options = {name: switches.get(name, value) for name, value in options.items()}
        made = client("Consumer" if kind == "loop" else kind, **self._options)
        self.consumer = await self._stack.enter_async_context(made)
        self._start_s = time.monotonic()
        self._event_loop = asyncio.get_running_loop()
        handler: Any = self._handle_blocking if "threads" in options else self._handle
        if self.batch:
            handler = ledgermq.BatchHandler(handler, max_size=self.batch, max_wait=0.1)
        self._task = asyncio.create_task(
            self._loop() if kind == "loop" else self.consumer.run(handler)
        )

    async def settle(self, ping: Ping) -> None:
        """Wait until it gets nothing more, and report what it has got since the last time."""
        await until_quiet(lambda: self._busy_s, QUIET_S, ping)
        if self._start_s:  # a first message takes longer
            await until_quiet(lambda: self._busy_s, QUIET_S, ping)
        done = {lane: got if lane else sorted(got) for lane, got in self._done.items()}
        self.out.add(f"finished by {self.group}", done)
        self.out.add(f"seen by {self.group}", self._seen)
        self.out.add(f"end of {self.group}", self._task.done() and type(self._task.exception()))
        self.out.add_time("start", f"first message of {self.group}", self._first_s)
        self._first_s = self._start_s = 0
        for attempt, pauses_s in self._pauses_s.items():
            self.out.add_time("pause", f"retry {attempt} of {self.group}", min(pauses_s))
        for each in self._seen, self._done, self._pauses_s, self._failed_s:
            each.clear()

    async def stop(self) -> None:
        if self.trouble != "pause":
            counters = "acknowledged dead_lettered" + " delivered retried" * (not self.batch)
            self.out.add(f"stats of {self.group}", fields(self.consumer.stats, counters))
        await self._stack.aclose()
        await asyncio.wait([self._task])
        self.out.add(f"finished by {self.group} at its stop", sorted(self._done.values()))

    @contextmanager
    def handling(self, group: str, message: MessageExt) -> Iterator[None]:
        self._seen.add(f"hook {group} {number(message)}")
        with suppress(*[ValueError] * (self.trouble == "caught")):
            yield

    def _parse(self, body: bytes) -> Any:
        if (value := json.loads(body))[0] in self.bad and self.trouble == "unreadable":
            raise ValueError("unreadable")
        return value

    def _stay_busy(self, seconds: float) -> None:
        self._busy_s = max(self._busy_s, time.monotonic() + seconds)

    async def _loop(self) -> None:
        """Leave the loop at each bad message: by an exception, and at last by `return`."""

        def has_left_blocking() -> bool:
            for message in self.consumer.__iter__():
                self._handle_blocking(message)
                if number(message) in self.bad:
                    return True
            return False

        async def has_left() -> bool:
            async for message in self.consumer:
                await self._handle(message)
                if number(message) in self.bad:
                    return True
            return False

        is_blocking = "threads" in self._options
        while True:
            with suppress(ValueError):
                if not await (asyncio.to_thread(has_left_blocking) if is_blocking else has_left()):
                    return

    def _handle_blocking(self, got: Any) -> Exception | None:
        return asyncio.run_coroutine_threadsafe(self._handle(got), self._event_loop).result()

    async def _handle(self, got: Any) -> Exception | None:
        messages = got if self.batch else [got]
        self._running += 1
        await asyncio.sleep(0.002)
        if self._running > self._options.get("concurrency", 20) or messages[self.batch or 1 :]:
            self._seen.add("too many at a time")
        self._running -= 1
        for message in messages:
            self._see(message)
        bad = [m for m in messages if number(m) in self.bad and m.reconsume_times < self.times]
        if not (bad and (error := await self._fail(bad, messages))):
            self._finish(messages)
            return None
        self._failed_s |= {(number(m), m.reconsume_times): time.monotonic() for m in bad}
        if self.returns and not isinstance(error, ValueError):
            return error
        raise error

    def _see(self, message: MessageExt) -> None:
        self._stay_busy(0)
        if self._start_s:
            self._first_s, self._start_s = time.monotonic() - self._start_s, 0
        value = "deserializer" in self._options and message.value[0]
        self._seen.add(str([*self.out.view(message), value]))
        if failed_s := self._failed_s.pop((number(message), message.reconsume_times - 1), 0):
            self._pauses_s[message.reconsume_times].append(time.monotonic() - failed_s)

    def _finish(self, messages: list[MessageExt]) -> None:
        for message in messages:
            self._done[lane_of(message, self._options, self.out)].append(number(message))

    async def _fail(self, bad: list[MessageExt], messages: list[MessageExt]) -> Exception | None:  # noqa: C901
        backoff_s = self._options.get("retry_delay", 1) * 2 ** bad[0].reconsume_times
        timeout_s = self._options["handler_timeout"] if self.trouble == "timeout hang" else 0
        self._stay_busy(backoff_s + timeout_s)
        named = dict[str, Any]()
        if self.trouble.startswith("named"):
            named, lanes = {"messages": bad}, set[str]()
            for message in messages:  # the later messages of a named one's key come again
                lane = lane_of(message, self._options, self.out)
                if any(message is one for one in bad):
                    lanes.add(lane)
                elif not lane or lane not in lanes:
                    self._finish([message])
        if self.trouble.startswith("ack"):
            await bad[0].ack()
        match self.trouble.split()[-1]:
            case "hang":
                await asyncio.sleep(FOREVER_S)
            case "slow":  # it outlasts its lease
                self._stay_busy(seconds := self._options.get("lease", 0) + _DELAY_S)
                await asyncio.sleep(seconds)
            case "pause" if not self._has_paused:
                self._has_paused = True
                self._stay_busy(_DELAY_S)
                return ledgermq.Pause(_DELAY_S)
            case "reject":
                return ledgermq.Reject("no order", **named)
            case "retry" if named or not self.batch:
                return ledgermq.Retry(**named)
            case "later" | "far" | "stuck":
                self._stay_busy(_DELAY_S)
                return ledgermq.Retry(
                    {"later": _DELAY_S, "far": FAR_S}.get(self.trouble, FOREVER_S)
                )
            case "retry":  # an error about data, whose dead letter reads like that of a `Retry`
                return type("Retry", (ValueError,), {})(ledgermq.Retry())  # type: ignore[no-any-return]
            case "error" | "caught":
                return ValueError("no price")
        return None


def lane_of(message: MessageExt, options: dict[str, Any], out: Transcript) -> str:
    """Name the messages among which this one has an order; a redelivered dead letter has none."""
    is_copy = not out.is_first_id(number(message), message.msg_id)
    if is_copy or not {"ordered", "order_by", "keys"} & {*options}:
        return ""
    # Without an ordering key, `key` is the first search key.
    key = message.tag if "order_by" in options else message.key * (message.key not in message.keys)
    return f"{message.topic} {message.broker_name} {message.queue_id} {key}"
