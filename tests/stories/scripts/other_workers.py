"""The workers of a script whose handlers run elsewhere: in Java, behind gRPC, or in a process."""

import asyncio
import json
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

from tests.stories.programs import StepError, cluster, java_member, mqadmin, program

from .transcript import Transcript
from .worker import Ping, until_quiet

# These clients find a retry topic, and commit their offsets, within 5 s.
_QUIET_S = 7


async def call_grpc(name: str, *arguments: object) -> Any:
    """Only the scripts that use this client pay for its import."""
    module = await asyncio.to_thread(import_module, "tests.stories.scripts.grpc_calls")
    return await asyncio.to_thread(getattr(module, name), *arguments)


@dataclass
class OtherWorker:
    """It has the arguments and methods of `Worker`, and gets a line for each delivery.

    A line may begin with a name and "|"; those with the same name have an order.
    """

    out: Transcript
    group: str
    bad: list[int]
    trouble: str = "hang"
    times: int = 1
    consumer: Any = None

    def __post_init__(self) -> None:
        self._stack, self._lanes = AsyncExitStack(), defaultdict[str, list[str]](list)
        self._busy_s = 0.0

    async def start(self, kind: str, options: dict[str, Any]) -> None:
        stack = self._stack
        if kind == "grpc":
            stop = await call_grpc("push", self, options)
            stack.push_async_callback(asyncio.to_thread, stop)
            self._busy_s = time.monotonic() + _QUIET_S  # it has no queues yet
            return
        if kind.startswith("java"):
            ((topic, tags), *_), order = options["topics"].items(), options.get("ordered", "none")
            wanted = f"sql:{options['sql']}" if "sql" in options else tags
            failures = ",".join(map(str, self.bad)), self.times, options.get("max_retries", 16)
            words = options["group"], topic, wanted, kind, order, options["start"], *failures
            if kind == "javapop":
                mode = partial(
                    mqadmin, "setConsumeMode", "-c", cluster(), "-t", topic, "-g", words[0]
                )
                await mode("-m", "POP")
                stack.push_async_callback(mode, "-m", "PULL")
            lines, stop = await stack.enter_async_context(java_member(*words))
        else:
            arguments = kind.removeprefix("killed "), json.dumps(options), *map(str, self.bad)
            process = await stack.enter_async_context(program("worker", *arguments))
            lines, stop = process.stdout, process.kill
            stack.push_async_callback(asyncio.sleep, _QUIET_S + 4)  # for its leases and locks
        if not (first := await lines.readline()):
            raise StepError("the worker has ended at its start")
        self.see(first.decode())
        stack.push_async_callback(asyncio.wait, [asyncio.create_task(self._follow(lines))])
        stack.callback(stop)

    async def _follow(self, lines: asyncio.StreamReader) -> None:
        async for line in lines:
            self.see(line.decode())

    def see(self, line: str) -> None:
        lane, _, text = line.strip().rpartition("|")
        self._lanes[lane].append(text)
        self._busy_s = time.monotonic()

    async def settle(self, ping: Ping) -> None:
        await until_quiet(lambda: self._busy_s, _QUIET_S, ping)
        self._lanes[""].sort()
        self.out.add(f"seen by {self.group}", dict(self._lanes))
        self._lanes.clear()

    async def stop(self) -> None:
        await self._stack.aclose()
