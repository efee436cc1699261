"""The clock by which messages age."""

import logging
from collections.abc import Callable
from datetime import datetime, timedelta

log = logging.getLogger(__name__)

_HOUR_MS = 3_600_000
# A clock that is set by less than this makes no difference to files that are kept for days.
_STEP_MS = 600_000
# Further steps of the clock are added to the last one.
_MAX_STEPS = 100


def local_hour(now_ms: int) -> int:
    """Hour of the day in this machine's time zone, 0-23."""
    return datetime.fromtimestamp(now_ms / 1000).astimezone().hour


class AgeClock:
    """The clock for the age of messages: the wall clock without its recent steps forward.

    The clock may have been wrong before such a step, or may be wrong after it. Once a retention
    time has passed since the step, messages from before it have expired in either case.
    """

    def __init__(
        self, wall_ms: Callable[[], int], mono_ms: Callable[[], int], last_store_ms: int
    ) -> None:
        """`last_store_ms`: time of the last write to the log before this start; 0: not known.

        A process cannot distinguish a step of the clock from time that passed while it was down.
        """
        self._wall_ms = wall_ms
        self._mono_ms = mono_ms
        # Wall clock minus steady clock when `now_ms` was called last.
        self._offset_ms = wall_ms() - mono_ms()
        # (steady clock, size) of each step, the oldest first.
        self._steps = [(mono_ms(), wall_ms() - last_store_ms)] if last_store_ms else []

    def now_ms(self, reserved_hours: int) -> int:
        """Milliseconds since 1970, for the age of messages that are kept for so long."""
        mono_ms = self._mono_ms()
        self._note_step(mono_ms)
        held_ms = until_ms = 0
        for at_ms, step_ms in self._steps:
            held_ms = max((held_ms if at_ms < until_ms else 0) + step_ms, 0)
            until_ms = at_ms + reserved_hours * _HOUR_MS
        return mono_ms + self._offset_ms - (held_ms if mono_ms < until_ms else 0)

    def expired_ms(self, reserved_hours: int) -> int:
        """The latest store time that has expired after so many hours, ms since 1970."""
        return self.now_ms(reserved_hours) - reserved_hours * _HOUR_MS

    def _note_step(self, mono_ms: int) -> None:
        before_ms, self._offset_ms = self._offset_ms, self._wall_ms() - mono_ms
        step_ms = self._offset_ms - before_ms
        if abs(step_ms) >= _STEP_MS:
            merged_ms = self._steps.pop()[1] if len(self._steps) >= _MAX_STEPS else 0
            self._steps.append((mono_ms, merged_ms + step_ms))
        if step_ms >= _STEP_MS:
            log.warning(
                "the clock went %s forward: messages do not age by that until their retention time"
                " (such as fileReservedTime) has passed",
                timedelta(seconds=step_ms // 1000),
            )
