"""`async with` for the clients: starts a client, and closes it at the end of the block."""

import functools
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import Any, Protocol, Self


class _Client(Protocol):
    async def start(self) -> Self: ...

    async def close(self) -> None: ...


# Each client takes these functions over as its methods. With a base class `help()` would describe
# them again for each client.


async def enter[C: _Client](self: C) -> C:
    """Start the client."""
    return await self.start()


async def leave(self: _Client, *_: Any, **__: Any) -> None:
    """Close the client.

    With these types a subclass may override it with any parameters.
    """
    await self.close()


class Block[T](AbstractAsyncContextManager[T]):
    """An `async with` block. It warns if the program has called its method without `async with`."""

    def __init__(self, method: str, block: AbstractAsyncContextManager[T]) -> None:
        self._method = method
        self._block = block
        self._entered = False

    async def __aenter__(self) -> T:
        self._entered = True
        return await self._block.__aenter__()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        return await self._block.__aexit__(exc_type, exc, traceback)

    def __del__(self) -> None:
        if not self._entered:
            warnings.warn(
                f"{self._method}() alone does nothing. Write `async with ….{self._method}(…):`, and"
                " `with` for ledgermq.sync",
                RuntimeWarning,
                stacklevel=2,
            )


def block[**P, T](method: Callable[P, AsyncIterator[T]]) -> Callable[P, Block[T]]:
    """Turn a generator method into one for `async with`."""
    make = asynccontextmanager(method)

    @functools.wraps(method)
    def begin(*args: P.args, **kwargs: P.kwargs) -> Block[T]:
        return Block(method.__name__, make(*args, **kwargs))

    return begin
