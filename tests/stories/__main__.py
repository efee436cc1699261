"""Plays generated stories, shrinks each failure, and compares stories with the last release."""

import math
import random
import re
import signal
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, groupby, islice
from operator import call
from pathlib import Path

import click

from tests.support.releases import RELEASES

from .rounds import ROUND_SIZE, Round, generate, to_rounds
from .search import Search
from .stage import Stage, java_members
from .story import Story, parse


def _generated(seeds: Iterator[int], without: str) -> Iterator[Round]:
    for _, some in groupby(seeds, lambda seed: seed // ROUND_SIZE):
        yield {
            str(seed): Story(s for s in generate(seed) if not re.search(without, str(s))).steps
            for seed in some
        }


@click.command(help=__doc__, context_settings={"show_default": True})
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--minutes", default=10.0, help="Start generated stories for this long.")
@click.option("--seed", type=int, help="The first seed; by default a random one.")
@click.option("--seeds", type=int, help="Play at most this many.")
@click.option("--commit", help="Test this commit instead of the checkout.")
@click.option("--last", default=RELEASES[-1], help="The commit of the last release.")
@click.option("--compare-every", default=3, help="Compare every Nth round, and all scripts.")
@click.option("--without", default="^$", help="Omit the generated steps that match this pattern.")
@click.option("--jobs", default=2, help=f"Rounds at a time; each has {ROUND_SIZE} stories.")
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
    first = random.randrange(0, 10**9, ROUND_SIZE) if seed is None else seed
    given = to_rounds({path.stem: parse(path.read_text("utf-8")) for path in files})
    rounds = enumerate(given or _generated(islice(count(first), seeds), without), 1)
    end_s, lock = math.inf if files else time.monotonic() + 60 * minutes, threading.Lock()
    out.mkdir(parents=True, exist_ok=True)

    def play_rounds(_job: int) -> None:
        while time.monotonic() < end_s:
            with lock:
                number, stories = next(rounds, (0, {}))
            if not stories:
                return
            search.play(stories, is_compared=number % compare_every == 0)

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the clusters stop
    with java_members() as port, ThreadPoolExecutor(2 * jobs) as pool:
        tested, released = Stage(commit, port), Stage(last, port)
        search = Search(tested, released, out)
        failures, different = search.failures, search.different
        try:
            list(pool.map(play_rounds, range(jobs)))
            list(pool.map(call, search.repetitions()))  # these rounds are smaller
            end_s = time.monotonic() + 60 * shrink_minutes
            list(
                pool.map(lambda one: search.shrink(one, end_s), failures if shrink_minutes else ())
            )
        finally:
            tested.interrupt()
            released.interrupt()
    print(
        f"{len(failures)} of {len(search.played)} stories failed",
        "" if files else f"from seed {first}",
    )
    print(
        f"{len(different)} of {len(search.compared)} passing stories differ from the last release"
    )
    sys.exit(bool(failures or different))


if __name__ == "__main__":
    main()
