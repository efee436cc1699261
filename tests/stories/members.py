"""The members of a story. They use only the public API, of any recent release."""

import asyncio
import json
import sys
import time
import zlib
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import ledgermq
from ledgermq import MessageExt, sync

from .model import Model
from .programs import TIMEOUT_S, StepError, java_member, own, program
from .story import JAVA, KEYS, WITH_HANDLER, Step

_SLOW_S = 0.1
_LEASE_S = 5
# At its stop, a lingering handler works for longer than `drain_timeout`.
_DRAIN_S, _LINGER_S = 1, 4
_RECEIVE_FAILURES = 30
# A handler that acknowledges early then keeps working on these of its messages, by their numbers.
_LONG_WORK = (3, 10, 25)
# An ordered `Consumer` hands a queue over only after its handlers, so there that work must end.
_LONG_WORK_S = 15


def subscription(group: Step) -> dict[str, Any]:
    """Return the first arguments of a Python consumer, as the manual spells them."""
    topics, tags = [own(topic) for topic in group.topics.split(",")], group.tags.split("||")
    found: dict[str, Any] = {"group": own(group.name), "timeout": TIMEOUT_S}
    if tags != ["*"] and not group.sql:
        return found | {"topics": dict.fromkeys(topics, " || ".join(tags))}
    found["topics"] = dict.fromkeys(topics, "*") if topics[1:] else topics[0]
    return found | ({"sql": " OR ".join(f"{tag} > 0" for tag in tags)} if group.sql else {})


class Member:
    """A member of a consumer group; `run` lasts until `stopping` is set."""

    def __init__(self, step: Step, model: Model) -> None:
        self.started, self.stopping = asyncio.Event(), asyncio.Event()
        self.is_killed = False
        self.consumer: Any = None
        self._step, self._model, self._group = step, model, model.story.groups[step.group]
        self._calls = 0
        self._failures = Counter[str]()

    async def run(self) -> None:
        step = self._step
        if step.process or step.kind in {"grpc", *JAVA}:
            await self._run_elsewhere()
            return
        name = {"loop": "Consumer", "receive": "SimpleConsumer"}.get(step.kind, step.kind)
        self.consumer = getattr(sync if step.threads else ledgermq, name)(**self._arguments())
        await self.call("start")
        self.started.set()
        async with asyncio.TaskGroup() as tasks:
            working = tasks.create_task(self._work())
            await self.stopping.wait()
            if step.kind in {"PullConsumer", "receive"}:
                await working
            await asyncio.sleep(0.5 * (step.handler == "lingering"))  # for a message in hand
            await self.call("close")

    async def call(self, name: str, *arguments: object, **options: object) -> None:
        method = getattr(self.consumer, name)
        if self._step.threads:
            await asyncio.to_thread(method, *arguments, **options)
        else:
            await method(*arguments, **options)

    def _arguments(self) -> dict[str, Any]:
        step, group = self._step, self._group
        options = subscription(group)
        if group.order == "lite":
            options["keys"] = KEYS
        else:
            is_timed = group.timed and group.start == "earliest" and not step.process
            options["start"] = datetime(2020, 1, 1, tzinfo=UTC) if is_timed else group.start
            if group.default and options["start"] == "earliest":
                del options["start"]
            if step.kind != "PullConsumer":
                options["ordered"] = group.order != "none"
        if step.kind in WITH_HANDLER:
            options |= {"concurrency": step.concurrency, "retry_delay": 0.2}
            options |= {"max_retries": 0} if group.strict else {}
            options |= {"drain_timeout": _DRAIN_S} if step.handler == "lingering" else {}
        if step.kind == "SimpleConsumer" and (step.process or step.handler == "long"):
            options["lease"] = _LEASE_S
        return options

    async def _work(self) -> None:
        step, consumer = self._step, self.consumer
        if step.kind in WITH_HANDLER:
            handler: Any = self._handle_blocking if step.threads else self._handle
            if step.batch:
                handler = ledgermq.BatchHandler(handler, max_size=step.batch, max_wait=0.1)
            await self.call("run", handler)
        elif step.kind == "loop":
            async for message in consumer:
                await self._handle(message)
        while step.handler != "idle" and not self.stopping.is_set():
            polls = step.kind == "PullConsumer"
            if messages := await (consumer.poll if polls else consumer.receive)(timeout=1):
                try:
                    await self._handle(messages)
                except ledgermq.Retry:
                    await asyncio.gather(*(consumer.change_invisible(m, 0.2) for m in messages))
                else:
                    await (consumer.commit() if polls else consumer.ack(*messages))

    async def _handle(self, got: Any) -> None:
        self._calls = number = self._calls + 1
        await asyncio.sleep(self._work_s())
        if self._step.handler == "long" and number == _LONG_WORK[0]:
            await self._until_stop(_LEASE_S + 3)
        self._finish(got)
        if self._step.handler == "early":
            await got.ack()
            if number in _LONG_WORK:
                holds_queue = self._step.kind == "Consumer" and self._group.order != "none"
                await self._until_stop(_LONG_WORK_S if holds_queue else None)

    async def _until_stop(self, most_s: float | None) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.stopping.wait(), most_s)

    def _handle_blocking(self, got: MessageExt | list[MessageExt]) -> None:
        self._calls += 1
        time.sleep(self._work_s())
        self._finish(got)

    def _work_s(self) -> float:
        """A slow handler becomes quick at last, because its whole round waits for it."""
        if self._step.handler == "lingering":
            return _LINGER_S * self.stopping.is_set()
        at_once = self._step.concurrency if self._step.kind in WITH_HANDLER else 1
        return _SLOW_S * (self._step.handler == "slow" and self._calls < 100 * at_once)

    def _finish(self, got: MessageExt | list[MessageExt]) -> None:
        """A failing handler fails for a fifth of the bodies: once, or up to three times."""
        progress = self._model.progress[self._group.name]
        bodies = [one.body.decode() for one in (got if isinstance(got, list) else [got])]
        error = self._error(bodies) if self._step.kind in WITH_HANDLER else None
        bad = [b for b in bodies if self._failures[b] < 3 - zlib.crc32(b.encode()) % 15]
        # After each failure, `receive` returns all its messages, which takes long.
        has_recovered = self._step.kind == "receive" and self._failures.total() >= _RECEIVE_FAILURES
        if error or (bad and self._step.handler == "failing" and not has_recovered):
            self._failures.update(bad)
            progress.failed.update(bodies)
            raise error or ledgermq.Retry
        self._record(bodies)

    def _error(self, bodies: list[str]) -> Exception | None:
        model = self._model
        fates = {model.fates.get(body) for body in bodies}
        if model.outage == "Pause":
            return ledgermq.Pause(1)
        if (model.outage or "down" in fates) and not self._group.strict:
            return ConnectionRefusedError()
        return ledgermq.Reject("no order") if "bad" in fates else None

    def _record(self, bodies: list[str]) -> None:
        print(f"{time.time():.3f} {self._step.name} handled", *bodies, file=sys.stderr)
        self._model.progress[self._group.name].add(bodies, time.monotonic())

    async def _run_elsewhere(self) -> None:
        step, group = self._step, self._group
        names = own(group.name), ",".join(map(own, group.topics.split(","))), group.tags
        if step.kind in JAVA:
            async with java_member(*names, step.kind, group.order, group.start) as member:
                await self._follow(*member)
            return
        worker = "worker", step.kind, json.dumps(self._arguments())
        async with program(*worker if step.process else ("grpc", "consume", *names)) as process:
            stop = process.terminate if step.process else process.stdin.close
            await self._follow(process.stdout, lambda: process.kill() if self.is_killed else stop())
            if await process.wait() and not self.is_killed:
                raise StepError(f"{step.name} has failed at its stop")

    async def _follow(self, lines: asyncio.StreamReader, stop: Callable[[], None]) -> None:
        async def read() -> None:
            async for line in lines:
                self.started.set()
                self._record(line.decode().split())
            if not self.stopping.is_set():
                raise StepError(f"{self._step.name} has ended by itself")

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(read())
            await self.stopping.wait()
            stop()
