"""The producers and members of a story. They use only the public API, of any recent release."""

import asyncio
import os
import re
import sys
import time
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

import ledgermq
from ledgermq import MessageExt, sync

from .model import Model, Sent
from .story import KEYS, WITH_HANDLER, Step

TIMEOUT_S = 30
_SLOW_S = 0.1
# Sends the messages of one call, and returns their queues.
Send = Callable[[list[Sent]], Awaitable[list[object]]]


class StepError(Exception):
    """A command or another program has failed."""


def own(name: str) -> str:
    """Return the name of a topic or group in the cluster, which several stories share."""
    return f"{name}-{os.getpid()}"


def is_of_others(text: str) -> bool:
    """Whether a text names a topic or group of another story, and none of this one."""
    stories = re.findall(r"\b[Tg]\d*-(\d+)", text)
    return bool(stories) and str(os.getpid()) not in stories


@asynccontextmanager
async def _grpc_program(*arguments: str) -> AsyncIterator[Any]:
    program = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", str(Path(__file__).with_name("grpc_program.py")), *arguments),
        env=os.environ | {"PYTHONPATH": os.environ["GRPC_PYTHON"]},
        stdin=PIPE,
        stdout=PIPE,
    )
    try:
        yield program
    finally:
        if program.returncode is None:
            program.kill()
        await program.wait()


@asynccontextmanager
async def _grpc_producer(step: Step) -> AsyncIterator[Send]:
    async def confirm() -> list[object]:
        if (line := await program.stdout.readline()) != b"\n":
            raise StepError(f"gRPC producer: {line.decode() or 'it has ended'}")
        return ["unknown"]

    async def send(messages: list[Sent]) -> list[object]:
        program.stdin.write(f"{messages[0].body}\n".encode())
        return await confirm()

    async with _grpc_program("send", own(step.name), step.tag) as program:
        await confirm()
        yield send


@asynccontextmanager
async def _python_producer(step: Step) -> AsyncIterator[Send]:
    async def send(messages: list[Sent]) -> list[object]:
        topic, bodies, key = own(step.name), [one.body for one in messages], messages[0].key
        if step.via in {"many", "batch"}:
            call = getattr(producer, f"send_{step.via}")
            return [result.queue for result in await call(topic, bodies, tag=step.tag, key=key)]
        if step.via == "transaction":
            async with producer.begin(topic, bodies[0], tag=step.tag):
                return ["unknown"]
        delay = int(step.via == "delay")
        return [(await producer.send(topic, bodies[0], tag=step.tag, key=key, delay=delay)).queue]

    producer: Any = (
        ledgermq.TransactionProducer(own("till"), check=lambda _: True, timeout=TIMEOUT_S)
        if step.via == "transaction"
        else ledgermq.Producer("shop", timeout=TIMEOUT_S)
    )
    async with producer:
        yield send


def open_producer(step: Step) -> AbstractAsyncContextManager[Send]:
    """Return a context manager with the `Send` of a new producer."""
    return _grpc_producer(step) if step.via == "grpc" else _python_producer(step)


async def produce(step: Step, send: Send, label: str, model: Model) -> None:
    """Send one producer's messages of a step; their bodies begin with `label`."""
    size = min(step.count, 4) if step.via in {"many", "batch"} else 1
    for call in range(step.count // size):
        key, now_s = KEYS[call % len(KEYS)] if step.keyed else None, time.monotonic()
        bodies = [label if step.equal else f"{label}.{call * size + n}" for n in range(size)]
        messages = [Sent(step, body, key, now_s) for body in bodies]
        model.sent += messages
        for n, (one, queue) in enumerate(zip(messages, await send(messages), strict=True)):
            one.queue, one.end_s = str(queue), time.monotonic()
            one.position = n if step.via == "batch" else 0
        await asyncio.sleep(step.seconds * size / step.count)


class Member:
    """A member of a consumer group; `run` lasts until `stopping` is set."""

    def __init__(self, step: Step, model: Model) -> None:
        self.started, self.stopping = asyncio.Event(), asyncio.Event()
        self._step, self._model, self._group = step, model, model.story.groups[step.group]
        self._topics = [own(topic) for topic in self._group.topics.split(",")]
        self._consumer: Any = None

    async def run(self) -> None:
        if self._step.kind == "grpc":
            await self._run_grpc()
            return
        self._consumer = self._create()
        await self.call("start")
        self.started.set()
        async with asyncio.TaskGroup() as tasks:
            working = tasks.create_task(self._work())
            await self.stopping.wait()
            if self._step.kind in {"PullConsumer", "receive"}:
                await working
            await self.call("close")

    async def call(self, name: str, *arguments: object, **options: object) -> None:
        method = getattr(self._consumer, name)
        if self._step.threads:
            await asyncio.to_thread(method, *arguments, **options)
        else:
            await method(*arguments, **options)

    def _create(self) -> Any:
        step, group = self._step, self._group
        options: dict[str, object] = {"timeout": TIMEOUT_S}
        if group.order == "lite":
            options["keys"] = KEYS
        else:
            options["start"] = group.start
            if step.kind != "PullConsumer":
                options["ordered"] = group.order != "none"
        if step.kind in WITH_HANDLER:
            options |= {"concurrency": step.concurrency, "retry_delay": 0.2}
        name = {"loop": "Consumer", "receive": "SimpleConsumer"}.get(step.kind, step.kind)
        kind = getattr(sync if step.threads else ledgermq, name)
        return kind(own(group.name), dict.fromkeys(self._topics, group.tags), **options)

    async def _work(self) -> None:
        step, consumer = self._step, self._consumer
        if step.kind in WITH_HANDLER:
            handler: Any = self._handle_blocking if step.threads else self._handle
            if step.batch and hasattr(ledgermq, "BatchHandler"):  # new in 0.5.0
                handler = ledgermq.BatchHandler(handler, max_size=step.batch, max_wait=0.1)
            await self.call("run", handler)
        elif step.kind == "loop":
            async for message in consumer:
                await self._handle(message)
        while step.handler != "idle" and not self.stopping.is_set():
            polls = step.kind == "PullConsumer"
            if messages := await (consumer.poll if polls else consumer.receive)(timeout=1):
                await self._handle(messages)
                await (consumer.commit() if polls else consumer.ack(*messages))

    async def _handle(self, got: MessageExt | list[MessageExt]) -> None:
        await asyncio.sleep(_SLOW_S * (self._step.handler == "slow"))
        self._finish(got)

    def _handle_blocking(self, got: MessageExt | list[MessageExt]) -> None:
        time.sleep(_SLOW_S * (self._step.handler == "slow"))
        self._finish(got)

    def _finish(self, got: MessageExt | list[MessageExt]) -> None:
        """A failing handler fails once for a fifth of the bodies."""
        progress = self._model.progress[self._group.name]
        bodies = [one.body.decode() for one in (got if isinstance(got, list) else [got])]
        bad = {body for body in bodies if not zlib.crc32(body.encode()) % 5} - progress.failed
        if bad and self._step.handler == "failing":
            progress.failed |= bad
            raise ledgermq.Retry
        self._record(bodies)

    def _record(self, bodies: list[str]) -> None:
        print(f"{time.time():.3f} {self._step.name} handled", *bodies, file=sys.stderr)
        self._model.progress[self._group.name].handled.extend(bodies)

    async def _run_grpc(self) -> None:
        async def read() -> None:
            async for line in program.stdout:
                self.started.set()
                self._record(line.decode().split())
            if await program.wait():
                raise StepError("a gRPC consumer has failed")

        arguments = own(self._group.name), ",".join(self._topics), self._group.tags
        async with _grpc_program("consume", *arguments) as program, asyncio.TaskGroup() as tasks:
            tasks.create_task(read())
            await self.stopping.wait()
            program.stdin.close()
