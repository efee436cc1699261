"""An `ObjectStore` in memory that fails and stalls on demand.

It uses only the event loop's timers and the given random numbers, so it runs in the simulation.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import override

from ledgermq.broker.archive.store import (
    PAGE,
    DeniedError,
    Listed,
    MissingError,
    ObjectStore,
    UnavailableError,
)


class MemoryStore(ObjectStore):
    """Several nodes, on several event loops, can share one.

    Attributes:
        objects: name -> content. A test damages or loses an object by changing it.
        calls: how often "put", "get" (ranges too), "list" and "delete" were called.
        got_bytes: the bytes that all gets have returned.
        is_down: every call fails at once.
        is_stalled: calls wait until it is False again, and fail after `timeout_s`.
        denied: the operations that are rejected.
        failure_rate: the share of calls that fail; half of these have taken effect.
        max_delay_s: a call waits up to this time before its effect, and again after it.
    """

    def __init__(self, rng: Random | None = None) -> None:
        self.place = "memory:"
        self.objects: dict[str, bytes] = {}
        self.calls = Counter[str]()
        self.got_bytes = 0
        self.is_down = self.is_stalled = False
        self.denied: set[str] = set()
        self.failure_rate = self.max_delay_s = 0.0
        self.timeout_s = 60.0
        self._rng = rng or Random(0)

    @override
    async def prepare(self) -> None:
        pass

    @override
    async def put(self, name: str, data: bytes | memoryview) -> None:
        async with self._call("put", name):
            self.objects[name] = bytes(data)

    @override
    async def get(self, name: str) -> bytes:
        return await self.get_range(name, 0, 1 << 62)

    @override
    async def get_range(self, name: str, start: int, end: int) -> bytes:
        async with self._call("get", name):
            if name not in self.objects:
                raise MissingError(self.place, name, "the object is missing")
            data = self.objects[name][start:end]
            self.got_bytes += len(data)
            return data

    @override
    async def list(self, prefix: str, after: str = "", limit: int = PAGE) -> list[Listed]:
        async with self._call("list", prefix):
            names = sorted(n for n in self.objects if n.startswith(prefix) and n > after)[:limit]
            return [Listed(n, len(self.objects[n])) for n in names]

    @override
    async def delete(self, name: str) -> None:
        async with self._call("delete", name):
            self.objects.pop(name, None)

    @asynccontextmanager
    async def _call(self, operation: str, name: str) -> AsyncIterator[None]:
        self.calls[operation] += 1
        await self._travel(name)
        if operation in self.denied:
            raise DeniedError(self.place, name, f"{operation} is denied")
        yield
        await self._travel(name)

    async def _travel(self, name: str) -> None:
        """The way of a request or a response."""
        await asyncio.sleep(self._rng.random() * self.max_delay_s)
        waited_s, step_s = 0.0, 0.005
        while self.is_stalled:
            if waited_s >= self.timeout_s:
                raise UnavailableError(self.place, name, f"no response within {self.timeout_s:g} s")
            await asyncio.sleep(step_s)
            waited_s, step_s = waited_s + step_s, min(step_s * 2, 0.25)
        if self.is_down or self._rng.random() < self.failure_rate / 2:
            raise UnavailableError(self.place, name, "the store is down")
