"""A fault that is in effect."""

import asyncio
from collections.abc import Callable, Generator, Iterable
from typing import Any, Self

from ledgermq.base.tasks import shielded, start_task


class Fault:
    """A fault that lasts until `end` or `heal`; as a context manager, until its block ends.

    Attributes:
        nodes: the names of the nodes that it was aimed at.
    """

    def __init__(self, nodes: Iterable[str], undo: Callable[[], object]) -> None:
        self.nodes = tuple(nodes)
        self._undo: Callable[[], object] | None = undo

    def end(self) -> None:
        """End this fault, unless it has ended; other faults stay."""
        undo, self._undo = self._undo, None
        if undo:
            undo()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


class AsyncFault:
    """A fault for coroutines: `await` causes it, and `async with` causes and ends it."""

    def __init__(self, cause: Callable[[], Fault]) -> None:
        self._fault: Fault | None = None
        # A coroutine, so that Python warns if nothing awaits it.
        self._causing = self._cause(cause)

    async def _cause(self, cause: Callable[[], Fault]) -> None:
        thread = start_task(asyncio.to_thread(cause))
        try:
            self._fault = await shielded(thread)
        except asyncio.CancelledError:
            await asyncio.to_thread((await thread).end)
            raise

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of the nodes that it was aimed at; none before it is awaited."""
        return self._fault.nodes if self._fault else ()

    async def end(self) -> None:
        """End this fault, unless it has ended; other faults stay."""
        if self._fault:
            await asyncio.to_thread(self._fault.end)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if self._fault is None:
            await self._causing
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.end()
