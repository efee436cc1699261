"""Runs one seed. A worker process cannot import a function of `__main__`."""

import asyncio
import logging
import shutil
import tempfile
import time
import traceback
from pathlib import Path

import click

from tests.support.tracebacks import ServerLogs

from .run import Run


def passes(seed: int, steps: int, without: tuple[str, ...], grpc: bool) -> bool:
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
