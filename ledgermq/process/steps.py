"""Measures the steps of the event loop, and logs the work behind a long one.

A step is the time in which the loop serves nothing new. It shows as the delay of a timer. If that
timer is very late, a signal records where the program is.
"""

import asyncio
import logging
import signal
import time
from collections import deque
from types import FrameType
from typing import Final

log = logging.getLogger(__name__)

_TICK_S: Final = 0.02
# The tick after one in which the loop has used less than this share of a core.
_IDLE_SHARE, _IDLE_TICK_S = 0.02, 0.25
_LONG_S: Final = 0.1
_LOG_INTERVAL_S: Final = 10.0
_NAMED_FRAMES: Final = 4

# The longest step of each of the last 60 seconds in this process.
_longest_s = deque([0.0], 60)


def longest_step_s() -> float:
    """Return the longest step of the last minute; it may have been up to one tick longer."""
    return max(_longest_s)


def work_at(frame: FrameType | None) -> str:
    """Name the innermost functions of ledgermq in a stack."""
    names: list[str] = []
    while frame is not None and len(names) < _NAMED_FRAMES:
        module = frame.f_globals.get("__name__", "")
        if module == "asyncio.runners":
            break
        if module.startswith("ledgermq."):
            names.append(f"{module.removeprefix('ledgermq.')}.{frame.f_code.co_name}")
        frame = frame.f_back
    return " < ".join(names) or "the event loop itself"


class StepWatch:
    """Watches the running loop until `close`. It uses SIGALRM, so only a program may create it."""

    def __init__(self) -> None:
        self._work = ""
        self._second = 0
        self._log_after_s = 0.0
        signal.signal(signal.SIGALRM, self._sample)
        signal.siginterrupt(signal.SIGALRM, False)
        self._arm()

    def _arm(self, tick_s: float = _TICK_S) -> None:
        signal.setitimer(signal.ITIMER_REAL, _LONG_S + tick_s - _TICK_S)
        began = time.monotonic(), time.thread_time(), time.process_time()
        self._timer = asyncio.get_running_loop().call_later(tick_s, self._tick, tick_s, *began)

    def _sample(self, _signal: int, frame: FrameType | None) -> None:
        self._work = work_at(frame)

    def _tick(self, tick_s: float, began_s: float, own_cpu_s: float, all_cpu_s: float) -> None:
        now_s = time.monotonic()
        step_s = now_s - began_s - tick_s
        own_cpu_s = time.thread_time() - own_cpu_s
        if int(now_s) != self._second:
            self._second = int(now_s)
            _longest_s.append(0.0)
        _longest_s[-1] = max(_longest_s[-1], step_s)
        if step_s > _LONG_S and now_s >= self._log_after_s:
            self._log_after_s = now_s + _LOG_INTERVAL_S
            log.info(
                "a step of the event loop took %d ms (CPU time: %d ms, other threads %d ms), in %s",
                step_s * 1000,
                own_cpu_s * 1000,
                max(time.process_time() - all_cpu_s - own_cpu_s, 0) * 1000,
                self._work,
            )
        self._arm(_IDLE_TICK_S if own_cpu_s < _IDLE_SHARE * tick_s else _TICK_S)

    def close(self) -> None:
        """Stop watching."""
        self._timer.cancel()
        signal.setitimer(signal.ITIMER_REAL, 0)
