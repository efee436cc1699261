"""Bounds the requests in flight; a window also collects their outcomes in order."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import cast

MAX_IN_FLIGHT = 1024
# Below the connection's write limit; above that, the connection would stop reading replies.
MAX_BYTES_IN_FLIGHT = 2 << 20
# After this many requests the event loop gets a turn: it writes them together and runs other tasks.
_YIELD_EVERY = 64
# After the window was full, continue once 1/8 of it is free, so that requests are written together.
_RESUME_FRACTION = 8


class InFlight:
    """Counts requests in flight against their limits.

    Args:
        max_in_flight: most requests without an outcome.
        max_bytes: most bytes of these requests together.

    Invariant: `bytes_in_flight` is the total size of the `in_flight` requests.
    """

    def __init__(
        self, max_in_flight: int = MAX_IN_FLIGHT, max_bytes: int = MAX_BYTES_IN_FLIGHT
    ) -> None:
        self.in_flight = 0
        self.bytes_in_flight = 0
        self._max_in_flight = max_in_flight
        self._max_bytes = max_bytes

    def _count(self, size_bytes: int) -> None:
        self.in_flight += 1
        self.bytes_in_flight += size_bytes

    def _discount(self, size_bytes: int) -> None:
        self.in_flight -= 1
        self.bytes_in_flight -= size_bytes

    def _is_full(self, size_bytes: int, room: int = 1) -> bool:
        """Return whether a request must wait; a single one never does, whatever its size."""
        return self.in_flight > 0 and (
            self.in_flight + room > self._max_in_flight
            or self.bytes_in_flight + size_bytes > self._max_bytes
        )


class Room(InFlight):
    """Lets requests of many tasks in while there is room; the others wait in line."""

    def __init__(self, max_in_flight: int = MAX_IN_FLIGHT) -> None:
        super().__init__(max_in_flight)
        self._line: deque[tuple[asyncio.Future[None], int]] = deque()

    def enter_now(self, size_bytes: int) -> bool:
        """Enter if there is room and no other request waits; return whether it did."""
        if self._line or self._is_full(size_bytes):
            return False
        self._count(size_bytes)
        return True

    async def enter(self, size_bytes: int) -> None:
        """Wait for room; call `leave` afterwards."""
        if self.enter_now(size_bytes):
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._line.append((turn, size_bytes))
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():
                self.leave(size_bytes)
            raise

    def leave(self, size_bytes: int) -> None:
        """Make room for the next requests in line."""
        self._discount(size_bytes)
        while self._line and (self._line[0][0].done() or not self._is_full(self._line[0][1])):
            turn, following_bytes = self._line.popleft()
            if not turn.done():  # otherwise its task was cancelled
                self._count(following_bytes)
                turn.set_result(None)


class Window[T](InFlight):
    """A bounded window of requests.

    Args:
        max_in_flight: see `InFlight`.
        max_bytes: see `InFlight`.
        before_wait: called before each wait with the number of requests in flight. The caller must
            send requests that it has delayed, if no other outcome could end the wait.
    """

    def __init__(
        self,
        max_in_flight: int = MAX_IN_FLIGHT,
        max_bytes: int = MAX_BYTES_IN_FLIGHT,
        before_wait: Callable[[int], None] = lambda _in_flight: None,
    ) -> None:
        super().__init__(max_in_flight, max_bytes)
        self._before_wait = before_wait
        self._outcomes: list[T | None] = []
        self._settled = asyncio.Event()

    @property
    def entered(self) -> int:
        """The number of requests so far."""
        return len(self._outcomes)

    async def enter(self, size_bytes: int) -> Callable[[T], None]:
        """Wait for room; return a function to call once with the request's outcome."""
        if len(self._outcomes) % _YIELD_EVERY == _YIELD_EVERY - 1:
            await asyncio.sleep(0)
        if self._is_full(size_bytes):
            await self._wait()
            while self._is_full(size_bytes, max(1, self._max_in_flight // _RESUME_FRACTION)):
                await self._wait()
        index = len(self._outcomes)
        self._outcomes.append(None)
        self._count(size_bytes)

        def settle(outcome: T) -> None:
            self._outcomes[index] = outcome
            self._discount(size_bytes)
            self._settled.set()

        return settle

    async def finish(self) -> list[T]:
        """Wait for all outcomes; return them in the order of the `enter` calls."""
        while self.in_flight:
            await self._wait()
        return cast(list[T], self._outcomes)

    async def _wait(self) -> None:
        # Clear first: `before_wait` can produce an outcome immediately.
        self._settled.clear()
        self._before_wait(self.in_flight)
        await self._settled.wait()
