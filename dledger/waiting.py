"""Waits for a step of a leadership transfer, but only while the group can still do it."""

import asyncio
from collections.abc import Callable

from ledgermq.base.clock import mono_ms
from ledgermq.base.tasks import wait_up_to

# Longest wait of a step.
STEP_S = 1.5
# Without a majority for this long no step can succeed; a connection that was reset is back sooner.
_ALONE_S = 0.3
# No event reports that time has passed, that a client's host has acknowledged a response, or that
# another node has disconnected. So a wait polls at this interval.
_LOOK_S = 0.02


async def wait_for(
    condition: Callable[[], bool],
    changed: asyncio.Event,
    can_come: Callable[[], bool],
    most_s: float = STEP_S,
    clock: Callable[[], int] | None = None,
) -> bool:
    """Wait for `condition`; False after `most_s`, or when `can_come` was false for `_ALONE_S`.

    `changed` is set when `condition` may have changed. `clock` replaces `mono_ms`.
    """
    clock = clock or mono_ms
    now_ms = clock()
    end_ms, could_ms = now_ms + int(most_s * 1000), now_ms
    while not condition():
        now_ms = clock()
        if can_come():
            could_ms = now_ms
        if now_ms > min(end_ms, could_ms + int(_ALONE_S * 1000)):
            return False
        await wait_up_to(_LOOK_S, changed.wait())
        changed.clear()
    return True
