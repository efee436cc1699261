"""`./test.sh combined`: runs seeds, each in a process of its own."""

import asyncio
import logging
import shutil
import sys
import tempfile
import time
import traceback
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import click

from tests.support.tracebacks import ServerLogs

from .run import OPERATIONS, Run


def _passes(seed: int, steps: int, without: tuple[str, ...], grpc: bool) -> bool:
    """Run a seed; the folder of a failed one is kept, with all logs."""
    folder, began_s = Path(tempfile.mkdtemp(prefix=f"combined-{seed}-")), time.monotonic()
    line = "%(asctime)s %(levelname)s %(name)s %(message)s"
    logging.basicConfig(
        filename=folder / "clients.log", level=logging.INFO, format=line, force=True
    )
    done: list[str] = []

    def report(text: str) -> None:
        done.append(text)
        logging.getLogger(__name__).info("%s", text)

    try:
        asyncio.run(Run(seed, folder, report, grpc=grpc).run(steps, without))
        tracebacks = ServerLogs(folder).new_tracebacks()
        assert not tracebacks, tracebacks[0]
    except Exception as e:  # noqa: BLE001 (the other seeds continue)
        why = e if isinstance(e, AssertionError) else traceback.format_exc()
        click.echo(f"seed {seed} FAILED after [{'; '.join(done)}], logs in {folder}\n  {why}")
        return False
    click.echo(f"seed {seed}: {done[-1]}, {time.monotonic() - began_s:.0f} s")
    shutil.rmtree(folder)
    return True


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
        run = partial(_passes, steps=steps, without=without, grpc=grpc)
        passed = sum(pool.map(run, range(first, first + seeds)))
    click.echo(f"{passed} of {seeds} seeds passed")
    sys.exit(passed < seeds)


if __name__ == "__main__":
    main()
