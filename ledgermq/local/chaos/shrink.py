"""Searches for the smallest set of kinds of faults with which a run still fails. No I/O."""

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ledgermq.tooling.report.record import RunRecord

MAX_RUNS = 20

Kinds = tuple[str, ...]


class Shrunk(NamedTuple):
    """The smallest failing set that was found; `is_minimal` unless MAX_RUNS ended the search."""

    kinds: Kinds
    is_minimal: bool


def shrink(kinds: Sequence[str], fails: Callable[[Kinds], bool]) -> Shrunk:
    """Remove halves, then quarters and so on, until no single kind can be removed.

    Args:
        kinds: those of a failed run, the most suspicious first.
        fails: repeats the run with some kinds. The first call has none.
    """
    if not kinds or fails(()):
        return Shrunk((), is_minimal=True)
    kept, size = tuple(kinds), (len(kinds) + 1) // 2
    passed: set[Kinds] = {()}
    runs = 1
    while True:
        rests = (kept[: max(0, end - size)] + kept[end:] for end in range(len(kept), 0, -size))
        for rest in [rest for rest in rests if rest not in passed]:
            if runs == MAX_RUNS:
                return Shrunk(kept, is_minimal=False)
            runs += 1
            if fails(rest):
                kept, size = rest, min(size, (len(rest) + 1) // 2)
                break
            passed.add(rest)
        else:
            if size == 1:
                return Shrunk(kept, is_minimal=True)
            size = (size + 1) // 2


def fails_alike(first: RunRecord, repeat: RunRecord) -> bool:
    """Whether a repeated run has the first violation of the failed one, with any numbers."""

    def without_numbers(violation: str) -> str:
        return re.sub(r"\d[\d,]*( \w+)?", "", violation.partition(";")[0])

    return without_numbers(first.violations[0]) in map(without_numbers, repeat.violations)
