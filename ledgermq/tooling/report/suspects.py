"""Suggests the bug behind the first symptom of a failed run. No I/O.

The words of the symptom select bugs. Of those whose situation occurred, the one nearest in time to
the symptom is the likely one.
"""

import re
from collections.abc import Sequence

from .figures import S
from .record import BACKLOG, CHECKED, FAILED_SEND, IN_HAND, REPEATED
from .situations import Bug, Coverage

# The first match counts: "never granted" is no loss.
_SYMPTOMS = (
    (r"twice|duplicat|double|more than once|\b\d+ times", {REPEATED}),
    (r"out.of.(order|seq)|wrong (order|seq)|(re|mis|dis)order|overt[ao]|later step", {BACKLOG}),
    (
        r"phantom|ghost|rolled.back|unpaid|uncommitted|without|unexpected"
        r"|(never|not) (been )?(granted|paid|committed|recorded|placed|accepted)",
        {CHECKED},
    ),
    (r"\b(lost|loss|missing|never|dropped|not)\b", {IN_HAND, FAILED_SEND}),
    (r"\b(before|after)\b", {BACKLOG}),
)
# A count of zero, as in "0 lost", "lost: 0" or "lost=[]", is no symptom.
_NOTHING = re.compile(r"^\s*(0|no) |[:=]\s*(0|\[\]|\{\}|set\(\)|none)\s*$")
_PARTS = re.compile(r"[,;]|(?<==0) |(?<==\[\]) ")
# Situations whose distances from the symptom differ by less are equally likely.
_ALIKE_NS = S


def likely_bugs(found: Sequence[Coverage], lines: Sequence[str], at_ns: int | None) -> list[Bug]:
    """Return the bugs that fit best; none if neither words nor a time point to some.

    Args:
        found: the coverage of the run.
        lines: the output of the failed command, the line of the first symptom first.
        at_ns: the time of that symptom, if the output names it.
    """
    situations = next(filter(None, map(_situations, lines)), None)
    occurred = [each for each in found if each.times]
    if situations:
        possible = [each for each in found if each.occurrences and each.bug.situation in situations]
        occurred = [each for each in possible if each.times] or possible
    if at_ns is None or len(occurred) < 2:
        return [each.bug for each in occurred] if situations or len(occurred) == 1 else []
    distances = {each.bug: _distance_ns(each, at_ns) for each in occurred}
    return [bug for bug, ns in distances.items() if ns - min(distances.values()) < _ALIKE_NS]


def _situations(line: str) -> set[str] | None:
    text = ",".join(part for part in _PARTS.split(line.lower()) if not _NOTHING.search(part))
    return next((situations for words, situations in _SYMPTOMS if re.search(words, text)), None)


def _distance_ns(found: Coverage, at_ns: int) -> int:
    return min(
        max(0, each.at_ns - at_ns, at_ns - each.at_ns - each.lasted_ns)
        for each in found.occurrences
    )
