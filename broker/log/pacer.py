"""Slows senders while a disk needs room, by delaying the responses to their sends.

The sends are stored at once, so their order and their errors stay the same.
"""

import asyncio
from collections import deque

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import AppendResult, OnDone

# Clients wait 3 s for a response. A shorter delay than the first value is not worth a timer.
_MIN_DELAY_S, _MAX_DELAY_S = 0.005, 1.5


class Pacer:
    """Spreads the responses over the time that their bytes take at a rate.

    Attributes:
        rate: bytes per second; 0: no response is delayed.
    """

    def __init__(self) -> None:
        self.rate = 0.0
        self._next_s = 0.0
        self._waiting: deque[tuple[float, OnDone, AppendResult]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def limit(self, rate: float) -> None:
        """Set the rate for the next responses."""
        self.rate = rate

    def slowed(self, on_done: OnDone, size: int) -> OnDone:
        """Return the callback for sends of so many bytes."""

        def done(outcome: AppendResult | PeerError) -> None:
            now_s = asyncio.get_running_loop().time()
            if self.rate:
                due_s = max(self._next_s, now_s) + size / self.rate
                self._next_s = min(due_s, now_s + _MAX_DELAY_S)
            if isinstance(outcome, PeerError) or self._next_s - now_s < _MIN_DELAY_S:
                on_done(outcome)
            else:
                self._waiting.append((self._next_s, on_done, outcome))
                self._schedule()

        return done

    def _schedule(self) -> None:
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_at(self._waiting[0][0], self._release)

    def _release(self) -> None:
        self._timer = None
        _, on_done, outcome = self._waiting.popleft()
        self._schedule()
        on_done(outcome)

    def stop(self) -> None:
        """Send all delayed responses now, and delay no further one."""
        self.rate = self._next_s = 0.0
        if self._timer is not None:
            self._timer.cancel()
        waiting, self._waiting, self._timer = self._waiting, deque(), None
        for _, on_done, outcome in waiting:
            on_done(outcome)
