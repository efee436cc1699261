"""Timers of one member: named timers, and the ticks of the Raft core."""

import asyncio
from collections.abc import Callable
from typing import Any

# If a tick is later than this, the process itself was suspended.
_STALL_MS = 300


class Timers:
    """Named timers: setting one again replaces it, and `close` cancels all.

    Exceptions of the called functions go to `on_error`, not to the event loop.
    """

    def __init__(self, on_error: Callable[[Exception], None]) -> None:
        self._on_error = on_error
        self._handles: dict[str, asyncio.TimerHandle] = {}
        self._closed = False

    def __contains__(self, name: str) -> bool:
        return name in self._handles

    def __len__(self) -> int:
        return len(self._handles)

    def after(self, name: str, delay_s: float, action: Callable[..., None], *args: Any) -> None:
        """Call `action` in `delay_s` seconds; this replaces a timer of the same name."""
        if self._closed:
            return
        if name in self._handles:
            self._handles[name].cancel()
        loop = asyncio.get_running_loop()
        self._handles[name] = loop.call_later(delay_s, self._due, name, action, args)

    def _due(self, name: str, action: Callable[..., None], args: tuple[Any, ...]) -> None:
        del self._handles[name]
        try:
            action(*args)
        except Exception as e:  # noqa: BLE001 - the owner handles every exception
            self._on_error(e)

    def close(self) -> None:
        """Cancel all timers; later calls of `after` do nothing."""
        self._closed = True
        for handle in self._handles.values():
            handle.cancel()
        self._handles.clear()


class Ticker:
    """Ticks at the core's deadline, after reading the data that has arrived at the sockets."""

    def __init__(
        self,
        mono_ms: Callable[[], int],
        deadline_ms: Callable[[], int],
        on_tick: Callable[[bool], None],
    ) -> None:
        """`on_tick(stalled)`: `stalled` means that this process was suspended for a while."""
        self._mono_ms = mono_ms
        self._deadline_ms = deadline_ms
        self._on_tick = on_tick
        self._timer: asyncio.TimerHandle | None = None
        self._due_ms = 0
        self._closed = True

    def start(self) -> None:
        """Start ticking."""
        self._closed = False
        self.arm()

    def arm(self) -> None:
        """Set the timer for the core's present deadline; a tick before it does no harm."""
        if self._closed:
            return
        due_ms = self._deadline_ms()
        if self._timer is not None:
            if self._due_ms <= due_ms:
                return
            self._timer.cancel()
        self._due_ms = due_ms
        wait_s = max(due_ms - self._mono_ms(), 0) / 1000
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._fired)

    @property
    def is_late(self) -> bool:
        """Whether this process was suspended, and has not ticked since."""
        return self._mono_ms() - self._due_ms > _STALL_MS

    def _fired(self) -> None:
        late = self.is_late
        # Read the sockets first: they may hold the heartbeat whose absence the tick would notice.
        loop = asyncio.get_running_loop()
        loop.call_soon(lambda: loop.call_soon(self._tick, late))

    def _tick(self, late: bool) -> None:
        self._timer = None
        if not self._closed:
            self._on_tick(late)

    def close(self) -> None:
        """Stop ticking."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
