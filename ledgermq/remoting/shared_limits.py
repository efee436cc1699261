"""Limits that all connections of a server share: their memory, and their time in one iteration."""

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, Self

from ledgermq.base.budget import Budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.heap import return_free_memory

# Requests and answers up to this size never wait for memory.
SMALL_BYTES: Final = 64 << 10
# A partially received request is not counted before this many bytes of it have arrived.
MIN_COUNTED_BYTES: Final = 4 << 10
# Most bytes admitted together, unless a single size is larger: the work that follows blocks the
# event loop. After each such batch other requests have the loop to themselves for the pause, which
# is long enough for a commit.
_BATCH_BYTES = 4 << 20
_PAUSE_S = 0.001
# `admit` and `wait` grant 1/_ADMITTED_PART of the limit. The rest is for memory that is used
# without asking, and for the first bytes of requests that wait.
_ADMITTED_PART = 2
# A connection without progress for this long is disconnected when another one needs its memory;
# soon enough for the 3 s after which clients give up a send.
_STALLED_MS = 1000
_RETRY_S = 0.25
# After use has peaked above this and dropped to an eighth of the peak, the C library is asked to
# return free memory to the system.
_TRIM_FROM_BYTES = 16 << 20
_TRIM_DELAY_S = 1.0


class Holder(Protocol):
    """A connection that uses memory."""

    @property
    def missing_bytes(self) -> int:
        """The number of bytes of a request that the peer has not sent yet."""

    @property
    def backlog_bytes(self) -> int:
        """The number of bytes of responses that the peer has not read yet."""

    def abort(self, reason: str) -> None:
        """Disconnect at once."""


@dataclass(slots=True)
class _Usage:
    """Memory used by one connection.

    Attributes:
        remaining_bytes: what the other side had still to send or to read at the last check.
        progress_ms: when `remaining_bytes` last decreased.
        waits: the rest of its request is not read until there is memory for it.
    """

    size: int
    remaining_bytes: int
    progress_ms: int
    waits: bool


class MemoryLimit:
    """Limits the bytes of one kind that all connections of a server hold together.

    Invariant: above the limit, the connections that have stalled longest are disconnected.
    """

    def __init__(
        self, limit_bytes: int, remaining_bytes: Callable[[Holder], int], fault: str
    ) -> None:
        """Start with nothing in use.

        Args:
            limit_bytes: for all connections together.
            remaining_bytes: what the other side of a connection has still to send or to read.
            fault: what a stalled connection does wrong, for the log.
        """
        self._limit_bytes = limit_bytes
        self._remaining_bytes = remaining_bytes
        self._fault = fault
        self._usages: dict[Holder, _Usage] = {}
        # Total of all connections, and of those that wait for memory.
        self._used = 0
        self._used_waiting = 0
        # Highest use since free memory was last returned to the system.
        self._peak = 0
        # Sizes that wait for memory, the oldest first, and what to call when there is some.
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        self._newest_is_next = False
        self._admitted_in_batch = 0
        self._next_batch: asyncio.Handle | None = None
        self._next_retry: asyncio.Handle | None = None

    def set_usage(self, connection: Holder, size: int, *, waits: bool = False) -> None:
        """Set how many bytes a connection uses; `waits`: whether it waits for more."""
        before = self._usages.pop(connection, None)
        if before is not None:
            self._add(before, -before.size)
        if not size:
            self._on_freed()
            return
        usage = _Usage(size, self._remaining_bytes(connection), mono_ms(), waits)
        if before and not before.waits and usage.remaining_bytes >= before.remaining_bytes:
            usage.progress_ms = before.progress_ms
        self._usages[connection] = usage
        self._add(usage, size)
        self._peak = max(self._peak, self._used)
        if self._used > self._limit_bytes:
            # Free a little more than needed, because each search visits all connections.
            excess = self._used - self._limit_bytes * 15 // 16
            self._disconnect_stalled(excess, stalled_ms=0, include_waiting=True)

    def _add(self, usage: _Usage, size: int) -> None:
        self._used += size
        if usage.waits:
            self._used_waiting += size

    def _on_freed(self) -> None:
        if self._waiting:
            self._schedule_batch()
        if self._peak >= _TRIM_FROM_BYTES and self._used <= self._peak // 8:
            self._peak = self._used
            asyncio.get_running_loop().call_later(_TRIM_DELAY_S, return_free_memory)

    def admit(self, size: int, on_admitted: Callable[[], None]) -> bool:
        """Return whether `size` bytes may be used now; if not, call `on_admitted` once they may."""
        if size <= SMALL_BYTES:
            return True
        if not self._waiting and self._admit_now(size):
            return True
        self._waiting.append((size, on_admitted))
        self._schedule_retry()
        return False

    async def wait(self, size: int) -> None:
        """Wait until `size` bytes may be used."""
        admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if not self.admit(size, lambda: None if admitted.done() else admitted.set_result(None)):
            await admitted

    def _admit_now(self, size: int) -> bool:
        """Admit a size if it fits the current batch and the limit."""
        if self._admitted_in_batch and self._admitted_in_batch + size > _BATCH_BYTES:
            return False
        if not self._make_space(size):
            return False
        self._admitted_in_batch += size
        self._schedule_batch()
        return True

    def _make_space(self, size: int) -> bool:
        """Return whether `size` bytes are free; disconnects stalled connections if that helps."""
        used = self._used - self._used_waiting
        excess = used - max(self._limit_bytes // _ADMITTED_PART - size, 0)
        return excess <= 0 or self._disconnect_stalled(
            excess, stalled_ms=_STALLED_MS, include_waiting=False
        )

    def _schedule_batch(self) -> None:
        if self._next_batch is None:
            self._next_batch = asyncio.get_running_loop().call_soon(self._pause)

    def _pause(self) -> None:
        self._next_batch = asyncio.get_running_loop().call_later(_PAUSE_S, self._admit_batch)

    def _admit_batch(self) -> None:
        self._next_batch = None
        self._admitted_in_batch = 0
        # Alternate between the oldest and the newest, so that a long queue does not delay a new
        # request for long.
        while self._waiting and self._admit_now(self._waiting[-self._newest_is_next][0]):
            _, on_admitted = (
                self._waiting.pop() if self._newest_is_next else self._waiting.popleft()
            )
            self._newest_is_next = not self._newest_is_next
            on_admitted()

    def _schedule_retry(self) -> None:
        if self._next_retry is None:
            self._next_retry = asyncio.get_running_loop().call_later(_RETRY_S, self._retry)

    def _retry(self) -> None:
        """Look for stalled connections again while requests or answers wait for memory."""
        self._next_retry = None
        if self._waiting:
            self._schedule_batch()
            self._schedule_retry()

    def _disconnect_stalled(self, size: int, *, stalled_ms: int, include_waiting: bool) -> bool:
        """Disconnect stalled connections, the longest stalled first, until `size` bytes are free.

        Args:
            size: bytes to free; if all candidates together use less, none is disconnected.
            stalled_ms: minimum time without progress.
            include_waiting: also connections that stall because they wait for memory.

        Returns:
            Whether `size` bytes were freed.
        """
        now_ms = mono_ms()
        stalled: list[tuple[Holder, _Usage]] = []
        for connection, usage in self._usages.items():
            remaining = self._remaining_bytes(connection)
            if remaining < usage.remaining_bytes:
                usage.remaining_bytes, usage.progress_ms = remaining, now_ms
            is_stalled = now_ms - usage.progress_ms >= stalled_ms
            if is_stalled and (include_waiting or not usage.waits):
                stalled.append((connection, usage))
        if sum(usage.size for _, usage in stalled) < size:
            return False
        for connection, usage in sorted(stalled, key=lambda item: item[1].progress_ms):
            self.set_usage(connection, 0)
            connection.abort(f"it {self._fault}: {usage.size} bytes")
            size -= usage.size
            if size <= 0:
                break
        return True


class SharedLimits(NamedTuple):
    """The limits that all connections of a server share.

    Attributes:
        requests: for partially received requests.
        answers: for answers that clients have not read yet.
        budget: for the time of one loop iteration.
        building: held while a long response is built, so that only one is in memory in parts.
    """

    requests: MemoryLimit
    answers: MemoryLimit
    budget: Budget
    building: asyncio.Lock

    @classmethod
    def of(
        cls,
        request_bytes: int = sys.maxsize,
        answer_bytes: int = sys.maxsize,
        budget: Budget | None = None,
    ) -> Self:
        """Create the limits from their sizes; unlimited by default.

        A server passes the budget of its loop. An outgoing connection gets one of its own, so that
        its responses do not wait behind the requests of clients.
        """
        return cls(
            MemoryLimit(
                request_bytes,
                lambda c: c.missing_bytes,
                "does not finish its request, and others need the memory (maxPartialRequestBytes)",
            ),
            MemoryLimit(
                answer_bytes,
                lambda c: c.backlog_bytes,
                "does not read its answers, and others need the memory (maxUnreadAnswerBytes)",
            ),
            budget or Budget(),
            asyncio.Lock(),
        )
