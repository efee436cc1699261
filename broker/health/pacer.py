"""Divides background work into short steps of the event loop."""

import asyncio
from typing import Final

# A unit is the work for a queue without a lag, about 2 µs.
STEP_UNITS: Final = 500
# The work of reading one message, and of one request to a member.
READ_UNITS: Final = 25
REQUEST_UNITS: Final = 100


class Pacer:
    """A budget that several tasks share. It counts work, so that steps do not depend on clocks."""

    def __init__(self, pause_s: float) -> None:
        self._pause_s = pause_s
        self._left = STEP_UNITS
        self._pausing = asyncio.Lock()

    async def spend(self, units: int) -> None:
        """Call this before some work; it pauses first if the step's budget is used up."""
        if self._left <= 0:
            async with self._pausing:
                if self._left <= 0:
                    await asyncio.sleep(self._pause_s)
                    self._left = STEP_UNITS
        self._left -= units
