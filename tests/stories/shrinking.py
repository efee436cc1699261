"""Reduces a failed story to the steps and options that its failure needs. No I/O."""

from collections.abc import Callable
from functools import cache

from ledgermq.local.chaos.shrink import shrink

from .story import FAULTS, Step, Story, parse

_REQUIRED = ("topics=", "group=", "kind=", "queues=")
# First the steps that make each run long, then those on which many others depend.
_RANKS = dict.fromkeys((*FAULTS, "resize", "spread"), 0) | {"topic": 1, "group": 1}


def shrink_story(steps: list[Step], fails: Callable[[list[Step]], bool]) -> list[Step]:
    """Remove steps, the later ones first, and then options."""
    still_fails = cache(lambda *candidate: fails(list(candidate)))
    for step in sorted(steps[:0:-1], key=lambda step: _RANKS.get(step.verb, 2)):
        fewer = Story(other for other in steps if other is not step).steps
        if fewer != steps and still_fails(*fewer):
            steps = fewer
    lines = [str(step).split() for step in steps]
    options = [f"{n} {w}" for n, words in enumerate(lines) for w in words[2:]]
    options = [option for option in options if not option.split()[1].startswith(_REQUIRED)]

    def with_options(kept: tuple[str, ...]) -> list[Step]:
        dropped = {*options} - {*kept}
        rows = ([w for w in words if f"{n} {w}" not in dropped] for n, words in enumerate(lines))
        return Story(parse("\n".join(map(" ".join, rows)))).steps

    return with_options(shrink(options, lambda kept: still_fails(*with_options(kept))).kinds)
