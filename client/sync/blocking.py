"""Turns an asyncio client and its methods into blocking ones."""

import functools
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from types import TracebackType
from typing import (
    Any,
    Concatenate,
    Protocol,
    Self,
    get_origin,
)

from ledgermq.client.errors import ClientClosed

from .loop_thread import LoopThread


class _Client(Protocol):
    async def __aenter__(self) -> object: ...

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
        /,
    ) -> None: ...


class BlockingClient[Client: _Client]:
    """An asyncio client and the thread of its event loop."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._thread: LoopThread | None = None

    def start(self) -> Self:
        """Connect to a name server; `with` calls this.

        Raises:
            NameServerUnreachable: none responded.
        """
        if self._thread is None:
            self._thread = LoopThread(self._name)
        try:
            self._call(self._client.__aenter__)
        except BaseException:
            self._thread.stop()
            self._thread = None
            raise
        return self

    def close(self) -> None:
        """Close the client; a second call does nothing."""
        self._exit(None, None, None)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._exit(exc_type, exc, traceback)

    def _exit(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._thread is None or not self._thread.running:
            return
        try:
            with suppress(ClientClosed):  # by another thread
                self._call(lambda: self._client.__aexit__(exc_type, exc, traceback))
        finally:
            if not self._is_lingering():
                self._thread.stop()

    def _is_lingering(self) -> bool:
        """Return whether the client still needs its event loop; it then calls `_exit` again."""
        return False

    def _call[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        return self._started_thread().call(work)

    def _started_thread(self) -> LoopThread:
        if self._thread is None:
            raise ClientClosed(
                f"{self._name} was not started", "Use `with …:`, or call start() first"
            )
        return self._thread


def blocking[C: _Client, **P, T](
    method: Callable[Concatenate[C, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingClient[C], P], T]:
    """Return a blocking version of a coroutine method: same arguments, result and errors."""

    def call(self: BlockingClient[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._call(lambda: method(self._client, *args, **kwargs))

    return functools.update_wrapper(call, method)


def plain[C: _Client, **P, T](
    method: Callable[Concatenate[C, P], T],
) -> Callable[Concatenate[BlockingClient[C], P], T]:
    """Return a twin of a method that is no coroutine; it runs in the thread of the event loop."""

    def call(self: BlockingClient[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        async def work() -> T:
            return method(self._client, *args, **kwargs)

        return self._call(work)

    return functools.update_wrapper(call, method)


def blocking_block[C: _Client, **P, T](
    method: Callable[Concatenate[C, P], AbstractAsyncContextManager[T]],
) -> Callable[Concatenate[Any, P], AbstractContextManager[T]]:
    """Return a method for `with` instead of one for `async with`."""

    def begin(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AbstractContextManager[T]:
        found: AbstractContextManager[T] = self._in_block(method(self._client, *args, **kwargs))
        return found

    return functools.update_wrapper(begin, method)


def constructor_of[**P, C: _Client](
    kind: Callable[P, C],
) -> Callable[[Callable[[Any, C], None]], Callable[Concatenate[Any, P], None]]:
    """Give a constructor the arguments of the asyncio class `kind`, from which it gets a client."""
    kind = get_origin(kind) or kind  # `Consumer[V]` is only for type checkers

    def decorate(init: Callable[[Any, C], None]) -> Callable[Concatenate[Any, P], None]:
        def construct(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> None:
            init(self, kind(*args, **kwargs))

        return functools.update_wrapper(construct, kind.__init__)

    return decorate
