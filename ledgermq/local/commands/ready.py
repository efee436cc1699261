"""`ledgermq ready`: reports whether the servers of this machine are ready."""

import sys

import click

from ledgermq.local.errors import NotRunningError, TrialError
from ledgermq.tooling import ready


@click.command("ready")
@click.option("--alive", is_flag=True, help="Servers need only answer, for liveness probes.")
def show_ready(*, alive: bool) -> None:
    """Exit with 0 if every server of this machine is ready, however it was started."""
    troubles = dict(ready.states(alive=alive))
    for server, trouble in troubles.items():
        click.echo(f"{server} {trouble or ('answers' if alive else 'is ready')}")
    if not troubles:
        raise NotRunningError("No server of ledgermq runs on this machine.")
    if any(troubles.values()):
        sys.exit(TrialError.exit_code)
