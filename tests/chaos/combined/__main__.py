"""`./test.sh run tests.chaos.combined`: runs seeds, each in a process of its own."""

import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import click

from .run import OPERATIONS
from .seed import passes


@click.command(help="Combine the operations of all features on real processes, under keyed load.")
@click.option("--first", default=0, show_default=True, help="The first seed.")
@click.option("--seeds", default=20, show_default=True, help="How many seeds.")
@click.option("--steps", default=6, show_default=True, help="Operations of each seed.")
@click.option("--jobs", default=4, show_default=True, help="Seeds at a time; they mostly wait.")
@click.option("--without", multiple=True, type=click.Choice(list(OPERATIONS)), help="Omit this.")
@click.option("--grpc", is_flag=True, help="Add gRPC clients, two proxies, and their faults.")
def main(
    *, first: int, seeds: int, steps: int, jobs: int, without: tuple[str, ...], grpc: bool
) -> None:
    with ProcessPoolExecutor(jobs) as pool:
        run = partial(passes, steps=steps, without=without, grpc=grpc)
        passed = sum(pool.map(run, range(first, first + seeds)))
    click.echo(f"{passed} of {seeds} seeds passed")
    sys.exit(passed < seeds)


if __name__ == "__main__":
    main()
