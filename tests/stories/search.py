"""Plays rounds, compares them with the last release, and reports each failed story."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ledgermq.broker.state.parts.base import slices

from .comparison import Difference, differences, intended_since
from .model import RULES_OF_TIME, Outcome, Violation
from .rounds import Round, to_rounds
from .shrinking import shrink_story
from .stage import Stage
from .story import Step, to_text

_REPEATS = range(3)
_SUSPECTS_IN_ROUND = 3


class Failure(NamedTuple):
    name: str
    steps: list[Step]
    violations: list[Violation]


class Search:
    """Its methods may run in several threads at once."""

    def __init__(self, tested: Stage, released: Stage, out: Path) -> None:
        self._tested, self._released, self._out = tested, released, out
        self._intended = intended_since(released.changelog, tested.changelog)
        self.played: list[str] = []
        self.compared: list[str] = []
        self.different: list[str] = []
        self.failures: list[Failure] = []
        self._slow: Round = {}
        self._suspects: Round = {}
        self._differences: dict[str, list[Difference]] = {}

    def play(self, stories: Round, *, is_compared: bool) -> None:
        compared = {n: s for n, s in stories.items() if is_compared or s[1].verb == "call"}
        new, old = self._play_both(stories, compared, self._out)
        self.played += stories
        for name, steps in stories.items():
            violations, measurements = new[name]
            if violations and {*dict(violations)} <= {*RULES_OF_TIME}:
                print(f"{name} will be played again: {': '.join(violations[0])}", flush=True)
                self._slow[name] = steps
            elif violations:
                self._add_failure(Failure(name, steps, violations))
            elif measurements and name in old and old[name].measurements:
                self.compared.append(name)
                if found := differences(
                    steps, measurements, old[name].measurements, self._intended
                ):
                    print(
                        f"{name} will be played again: {found[0].name}: {found[0].text}",
                        flush=True,
                    )
                    self._suspects[name], self._differences[name] = steps, found

    def _add_failure(self, failure: Failure) -> None:
        self.failures.append(failure)
        self._report(failure, "not compared with the last release yet")

    def repetitions(self) -> Iterator[Callable[[], None]]:
        """Yield the work of playing the slow stories again, and those that have differed once."""
        for stories in _small_rounds(self._slow):
            yield partial(self._confirm_slowness, stories)
        for stories in _small_rounds(self._suspects):
            cut = {n: steps[: self._differences[n][-1].line] for n, steps in stories.items()}
            yield partial(self._confirm_differences, cut)

    def _confirm_slowness(self, stories: Round) -> None:
        outcomes = self._tested.play(_copies(stories), self._out)
        for name, steps in stories.items():
            again = (outcomes[f"{name} {n}"].violations for n in _REPEATS)
            if violations := next(filter(None, again), None):
                self._add_failure(Failure(name, steps, violations))

    def _play_both(
        self, tested: Round, released: Round, logs: Path | None = None
    ) -> tuple[dict[str, Outcome], dict[str, Outcome]]:
        """Both releases play at once, so under the same load."""
        with ThreadPoolExecutor(1) as pool:
            old = pool.submit(self._released.play, released)
            return self._tested.play(tested, logs), old.result()

    def _confirm_differences(self, stories: Round) -> None:
        suspects = {name: self._differences[name] for name in stories}
        copies = _copies(stories)
        new, old = self._play_both(copies, copies)
        for copy, steps in copies.items():
            name = copy.rpartition(" ")[0]
            # Only these, so that an earlier difference by chance hides none.
            names = {one.name for one in suspects[name]}
            measured = {n: value for n, value in new[copy].measurements.items() if n in names}
            again = differences(steps, measured, old[copy].measurements)
            suspects[name] = [one for one in suspects[name] if one in again]
        suspects = {name: found for name, found in suspects.items() if found}
        self.different += suspects
        for name, found in suspects.items():
            notes = [Violation(f"{one.name} differs", one.text) for one in found]
            verdict = (
                f"REGRESSION: a difference from the last release repeats {len(_REPEATS)} times"
            )
            self._report(Failure(name, stories[name], notes), verdict)

    def shrink(self, failure: Failure, end_s: float) -> None:
        def fails(steps: list[Step]) -> bool:
            found = self._tested.play({"": steps} if time.monotonic() < end_s else {}).values()
            return any(failure.violations[0].rule in dict(one.violations) for one in found)

        steps = shrink_story(failure.steps, fails)
        verdict = f"REGRESSION: the last release passes {len(_REPEATS)} times"
        for _ in _REPEATS:
            if found := self._released.play({"": steps})[""].violations:
                verdict = f"the last release fails too: {found[0].rule}"
                break
        self._report(Failure(f"{failure.name}-shrunk", steps, failure.violations), verdict)

    def _report(self, failure: Failure, verdict: str) -> None:
        found = (f"{rule}: {' '.join(text.split())}" for rule, text in failure.violations)
        text = "".join(f"# {note}\n" for note in (verdict, *found)) + to_text(failure.steps)
        (path := self._out / f"{failure.name}.story").write_text(text, "utf-8")
        print(f"{path}\n{text}", flush=True)


def _small_rounds(stories: Round) -> Iterator[Round]:
    for together in to_rounds(stories):
        yield from map(dict, slices(together.items(), _SUSPECTS_IN_ROUND))


def _copies(stories: Round) -> Round:
    return {f"{name} {n}": steps for name, steps in stories.items() for n in _REPEATS}
