"""Order of the measurements, and statistics of their pairs. Pure.

The speed of a machine varies with its clock, its disk and its neighbours. So the sides run in turn
(A B A B), each B is compared with the A before it, and the median of these ratios is the result.
"""

import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Spread:
    """Median and range of some values.

    Invariant: low <= median <= high; count >= 1.
    """

    median: float
    low: float
    high: float
    count: int


def spread(values: Sequence[float]) -> Spread | None:
    """Return median and range, or None without values."""
    if not values:
        return None
    return Spread(statistics.median(values), min(values), max(values), len(values))


def turns(sides: Sequence[str], rounds: int) -> Iterator[tuple[int, str]]:
    """Yield (round, side) in order: each side runs once per round."""
    for number in range(rounds):
        for side in sides:
            yield number, side


def differences(ours: dict[int, float], theirs: dict[int, float]) -> list[float]:
    """Return ours minus theirs for each round that both sides measured, in order."""
    return [ours[n] - theirs[n] for n in sorted(set(ours) & set(theirs))]


def ratios(ours: dict[int, float], theirs: dict[int, float]) -> list[float]:
    """Return the ratio of each round that both sides measured, in order.

    Values that are not above 0 do not count: such a load has failed.
    """
    both = sorted(set(ours) & set(theirs))
    return [ours[n] / theirs[n] for n in both if ours[n] > 0 and theirs[n] > 0]
