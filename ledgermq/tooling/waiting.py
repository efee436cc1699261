"""Waits for a condition by polling."""

import time
from collections.abc import Callable

_PAUSE_S = 0.02


def wait_for[Found](look: Callable[[], Found | None], timeout_s: float) -> Found | None:
    """Return the first value of `look` that is not None; None after the timeout."""
    end = time.monotonic() + timeout_s
    while (found := look()) is None and time.monotonic() < end:
        time.sleep(_PAUSE_S)
    return found
