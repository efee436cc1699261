"""The time axis that all parts of a run's picture share. Lengths are in units of the view box."""

from typing import NamedTuple

WIDTH = 1000
LEFT, RIGHT = 60, 980
# Estimated width of a letter at font size 11, large enough for any font.
LETTER = 6.4


class Axis(NamedTuple):
    """Converts times of a run to positions in the picture."""

    begun_ns: int
    ended_ns: int

    def x(self, at_ns: int) -> float:
        """Return the position of a time; times outside the run are at the edges."""
        share = (at_ns - self.begun_ns) / max(1, self.ended_ns - self.begun_ns)
        return round(LEFT + (RIGHT - LEFT) * min(1.0, max(0.0, share)), 1)
