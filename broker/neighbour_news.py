"""Tells other broker groups what this log takes of its disks, and hears of their logs."""

from collections.abc import Callable
from typing import Final

from ledgermq.base import clock

from .retention.room import neighbours
from .retention.room.gauge import SURVEY_SHARE, DiskGauge

# The shortest time between two registrations that only the disks have caused.
_PAUSE_MS: Final = 250


class NeighbourNews:
    """Registers early if this log or the other files have changed, or a topic is refused.

    Attributes:
        heard: the logs of other broker groups, by device.
    """

    def __init__(self, gauge: DiskGauge, register: Callable[[], None]) -> None:
        self._gauge = gauge
        self._register = register
        self._figures, self._asked_ms = self._figures_now(), 0
        self.heard: dict[int, neighbours.Neighbour] = {}
        gauge.listen(self._measured)

    def report(self) -> str:
        """Return the text for a registration; only a node that decides about its log has one."""
        own = self._gauge.action.as_neighbour
        return neighbours.encode(own, self._gauge.room.disks) if any(own) else ""

    def hear(self, reports: str) -> None:
        """Take the response to a registration."""
        self.heard = neighbours.decode(reports)

    def _figures_now(self) -> list[int]:
        own = self._gauge.action.as_neighbour
        return [*own, min(disk.space for disk in self._gauge.room.disks) if any(own) else 0]

    def _measured(self) -> None:
        gauge, figures, now_ms = self._gauge, self._figures_now(), clock.mono_ms()
        change = max(abs(new - old) for new, old in zip(figures, self._figures, strict=True))
        is_due = gauge.closed or change > SURVEY_SHARE * gauge.use.size
        if is_due and gauge.use.device and now_ms - self._asked_ms >= _PAUSE_MS:
            self._figures, self._asked_ms = figures, now_ms
            self._register()
