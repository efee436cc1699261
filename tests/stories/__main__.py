"""Plays generated stories, shrinks each failure, and compares stories with the last release."""

import math
import random
import re
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, islice
from pathlib import Path
from typing import NamedTuple

import click

from tests.support.releases import RELEASES

from .comparison import differences
from .generator import generate
from .model import Outcome, Violation
from .shrinking import shrink_story
from .stage import Stage, java_members
from .story import Step, Story, parse, to_text

_PASSES = 3


class Failure(NamedTuple):
    name: str
    steps: list[Step]
    violations: list[Violation]
    verdict: str = "not compared with the last release yet"

    def report(self, path: Path) -> None:
        notes = (
            self.verdict,
            *(f"{rule}: {' '.join(text.split())}" for rule, text in self.violations),
        )
        text = "".join(f"# {note}\n" for note in notes) + to_text(self.steps)
        path.write_text(text)
        print(f"{path}\n{text}", flush=True)


def compare(steps: list[Step], released: Stage) -> str:
    for _ in range(_PASSES):
        if found := released.play(steps).violations:
            return f"the last release fails too: {found[0].rule}"
    return f"REGRESSION: the last release passes {_PASSES} times"


def lasting_differences(
    steps: list[Step], first: Outcome, tested: Stage, released: Stage
) -> list[Violation]:
    """Return the differences from the last release that show in each of several pairs of runs."""
    found = differences(steps, first.measurements, released.play(steps).measurements)
    for _ in range(_PASSES - 1):
        if found:
            again = differences(
                steps, *(one.play(steps).measurements for one in (tested, released))
            )
            found = {name: text for name, text in again.items() if name in found}
    return [Violation(f"{name} differs", text) for name, text in found.items()]


@click.command(help=__doc__, context_settings={"show_default": True})
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--minutes", default=10.0, help="Start generated stories for this long.")
@click.option("--seed", type=int, help="The first seed; by default a random one.")
@click.option("--seeds", type=int, help="Play at most this many.")
@click.option("--commit", help="Test this commit instead of the checkout.")
@click.option("--last", default=RELEASES[-1], help="The commit of the last release.")
@click.option("--compare-every", default=5, help="Compare every Nth story, also if it passes.")
@click.option("--without", default="^$", help="Omit the generated steps that match this pattern.")
@click.option("--jobs", default=6, help="Stories at a time.")
@click.option("--shrink-minutes", default=10.0, help="Then shrink the failures for this long.")
@click.option("--out", default="build/stories", type=Path, help="For failed stories and logs.")
def main(
    *,
    files: tuple[Path, ...],
    minutes: float,
    seed: int | None,
    seeds: int | None,
    commit: str | None,
    last: str,
    compare_every: int,
    without: str,
    jobs: int,
    shrink_minutes: float,
    out: Path,
) -> None:
    first = random.randrange(10**9) if seed is None else seed
    sources: Iterator[Path | int] = iter(files) if files else islice(count(first), seeds)
    end_s = math.inf if files else time.monotonic() + 60 * minutes
    played: list[str] = []
    compared: list[str] = []
    different: list[str] = []
    out.mkdir(parents=True, exist_ok=True)
    failures: list[Failure] = []

    def search(_job: int) -> None:
        while time.monotonic() < end_s and (source := next(sources, None)) is not None:
            if isinstance(source, Path):
                name, steps = source.stem, parse(source.read_text())
            else:
                kept = (step for step in generate(source) if not re.search(without, str(step)))
                name, steps = str(source), Story(kept).steps
            played.append(name)
            is_compared = len(played) % compare_every == 0
            outcome = tested.play(steps, out / name)
            if is_compared and outcome.measurements:
                compared.append(name)
                if found := lasting_differences(steps, outcome, tested, released):
                    verdict = f"REGRESSION: it differs from the last release {_PASSES} times"
                    different.append(name)
                    Failure(name, steps, found, verdict).report(out / f"{name}.story")
            elif found := outcome.violations:
                failures.append(failure := Failure(name, steps, found))
                failure.report(out / f"{name}.story")

    def shrink(failure: Failure) -> None:
        def fails(steps: list[Step]) -> bool:
            found = tested.play(steps).violations if time.monotonic() < end_s else []
            return failure.violations[0].rule in dict(found)

        steps = shrink_story(failure.steps, fails)
        shrunk = failure._replace(steps=steps, verdict=compare(steps, released))
        shrunk.report(out / f"{failure.name}-shrunk.story")

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the clusters stop
    with (
        java_members() as port,
        Stage(commit, port) as tested,
        Stage(last, port) as released,
        ThreadPoolExecutor(jobs) as pool,
    ):
        try:
            list(pool.map(search, range(jobs)))
            end_s = time.monotonic() + 60 * shrink_minutes
            list(pool.map(shrink, failures if shrink_minutes else ()))
        finally:
            tested.interrupt()
            released.interrupt()
    print(f"{len(failures)} of {len(played)} stories failed", "" if files else f"from seed {first}")
    print(f"{len(different)} of {len(compared)} passing stories differ from the last release")
    sys.exit(bool(failures or different))


if __name__ == "__main__":
    main()
