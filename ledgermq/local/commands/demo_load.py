"""Shows the load of a demo: its rate while it runs, and at the end that nothing is lost."""

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ledgermq.local.errors import TrialError
from ledgermq.tooling.load import Load, Shape

_SHAPE = Shape("Demo", senders=32, pause_s=0)
_SHOW_S = 0.25
_RECOVERY_S, _CHECK_S = 10.0, 60.0


@contextmanager
def shown_load(name_servers: str) -> Iterator[Load]:
    """Send at full speed while the block runs; then read all messages.

    Raises:
        TrialError: sends do not begin or resume, or acknowledged messages are missing.
    """
    over = threading.Event()
    with Load(name_servers, _SHAPE) as load:
        if not load.await_send(_RECOVERY_S):
            raise TrialError(f"No send was acknowledged before the fault: {_problem(load)}")
        display = threading.Thread(target=_show, args=(load, over))
        display.start()
        try:
            yield load
            if not load.await_send(_RECOVERY_S):
                raise TrialError(f"No send was acknowledged after the fault: {_problem(load)}")
        finally:
            over.set()
            display.join()
        counts = load.check(_CHECK_S)
    if counts.lost:
        raise TrialError(
            f"{counts.lost:,} of {counts.acknowledged:,} acknowledged messages are lost."
        )
    if counts.awaited:
        raise TrialError(f"{counts.awaited:,} messages could not be read: {_problem(load)}")
    tell(f"Nothing is lost: all {counts.acknowledged:,} acknowledged messages are there.")


def median_ms(load: Load, seconds: float) -> float:
    """Return the median latency of the sends in the next seconds.

    Raises:
        TrialError: no send has succeeded.
    """
    pace = load.measure()
    time.sleep(seconds)
    if (ms := pace.median_ms) is None:
        raise TrialError(f"No send was acknowledged for {seconds:.0f} s: {_problem(load)}")
    return ms


def _problem(load: Load) -> str:
    return load.problem or "none has ended"


def _show(load: Load, over: threading.Event) -> None:
    """Print the sends per second: on a terminal as one line that changes."""
    is_live = sys.stdout.isatty()
    before, before_s = load.counts.acknowledged, time.monotonic()
    while not over.wait(_SHOW_S if is_live else 1.0):
        now, now_s = load.counts.acknowledged, time.monotonic()
        tell(
            f"{int((now - before) / (now_s - before_s)):9,} sends/s", end="\r" if is_live else "\n"
        )
        before, before_s = now, now_s


def tell(text: str, end: str = "\n") -> None:
    """Write a line over the one with the rate."""
    sys.stdout.write(f"{text:<40}{end}" if sys.stdout.isatty() else f"{text}{end}")
    sys.stdout.flush()
