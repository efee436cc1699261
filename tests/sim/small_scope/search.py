"""Runs all trials of a group's size and a change."""

from collections import Counter
from typing import NamedTuple

from . import clones, machines, majorities
from .history import History, histories
from .trial import Outcome, fault_pairs, run, single_faults

# The module of each change after which former stores return.
RETURNS = dict.fromkeys(machines.REPLACEMENTS, machines)
RETURNS |= dict.fromkeys(majorities.CHANGES, majorities)
RETURNS |= dict.fromkeys(clones.CHANGES, clones)
# Scopes that are split, so that each part takes less than five minutes: about 12,000 trials.
_PARTS = {
    (3, "replace", 1): 2,
    (3, "add two", 1): 3,
    (4, "add", 1): 2,
    (4, "replace", 1): 6,
    (4, "replace dead", 1): 2,
    (5, "remove", 1): 2,
    (3, "replace", 2): 2,
    (3, "add two", 2): 2,
    (4, "replace", 2): 6,
    (4, "replace dead", 2): 2,
}


class Scope(NamedTuple):
    """`size` voters do a change, and have one fault or two; `part` of `parts` of the histories."""

    size: int
    change: str
    faults: int = 1
    part: int = 1
    parts: int = 1

    def __str__(self) -> str:
        faults = f"{self.faults} fault{'s' * (self.faults > 1)}"
        part = f", part {self.part} of {self.parts}" * (self.parts > 1)
        return f"{self.size} voters, {self.change}, {faults}{part}"

    def split(self) -> list[Scope]:
        """Return the parts of this scope."""
        parts = _PARTS.get(self[:3], 1)
        return [self._replace(part=part, parts=parts) for part in range(1, parts + 1)]

    def histories(self) -> list[History]:
        """Return the histories that get the faults."""
        if self.change in RETURNS:
            return list(RETURNS[self.change].histories(self.size, self.change))
        found = list(histories(self.size, self.change, coarse=self.faults > 1))
        return found[self.part - 1 :: self.parts]


class Found(NamedTuple):
    """How often each outcome came, and a description of each trial that failed."""

    outcomes: Counter[Outcome]
    failures: list[str]


def search(history: History, faults: int = 1) -> Found:
    """Run the trials of a history."""
    found = Found(Counter(), [])
    trials, run_trial = single_faults if faults == 1 else fault_pairs, run
    if module := RETURNS.get(history.change):
        trials, run_trial = module.returns, module.run
    for trial in trials(history):
        try:
            found.outcomes[run_trial(trial)] += 1
        except Exception as e:  # noqa: BLE001 - every error is a finding
            found.failures.append(f"{type(e).__name__}: {e}\n    {trial}")
    return found
