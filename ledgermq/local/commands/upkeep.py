"""`ledgermq logs`, `stop`, `clean` and `conf`: the upkeep of a local cluster and its files."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.confs import copy_shipped
from ledgermq.local.cluster.layout import Node, find_node
from ledgermq.local.cluster.removal import remove_files
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import TrialError, WrongArgumentError
from ledgermq.tooling.command_line import program

from .current import nothing_runs, stored_settings


@click.command()
@click.argument("name", metavar="[NODE]", default="")
@click.option("-f", "follow", is_flag=True, help="Go on with new lines.")
def logs(name: str, follow: bool) -> None:
    """Print the last lines of all logs, or of one node's."""
    settings = stored_settings()
    folder = find_node(settings, name).logs if name else settings.folder / "logs"
    files = [
        str(f) for f in sorted(folder.glob("*.log" if name else "*/*.log")) if f.stat().st_size
    ]
    if not files:
        raise TrialError(
            f"No logs in {folder} yet." if settings.run.is_dir() else nothing_runs(settings)
        )
    sys.stdout.flush()
    lines = "40" if name else "10"
    os.execvp("tail", ["tail", "-n", lines, *(["-f"] if follow else []), "--", *files])


@click.command()
@click.argument("name", metavar="", default="")
def stop(name: str) -> None:
    """Stop everything; the data stays."""
    settings = stored_settings()
    if name:
        raise WrongArgumentError(
            f"stop ends the whole cluster. For one node: {next_command(settings, 'kill', name)},"
            " or pause, or restart."
        )
    if stopped := Cluster(settings).stop():
        click.echo(
            f"Stopped: {_names(stopped)}. The data is kept in {settings.folder}; to remove it:"
            f" {next_command(settings, 'clean')}"
        )
    else:
        click.echo(f"Nothing runs in {settings.folder}. This command stops only a local cluster.")


@click.command()
@click.option("--yes", is_flag=True, help="Do not ask.")
def clean(yes: bool) -> None:
    """Remove the data, configuration and logs."""
    settings = stored_settings()
    folder = settings.folder
    if not settings.run.is_dir():
        click.echo(f"No cluster has run in {folder}.")
        return
    cluster = Cluster(settings)
    if running := cluster.running():
        click.echo(f"It runs in {folder}: {_names(running)}. It would be stopped first.")
    if not yes:
        click.echo(f"Remove all messages, configuration and logs in {folder}? [y/N] ", nl=False)
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise TrialError("Nothing removed.")
    cluster.stop()
    for store in remove_files(settings):
        click.echo(f"{store} is kept: it has the log of a Java broker's group.")
    click.echo(f"Removed the files of the cluster in {folder}.")


@click.command()
@click.argument("folder", metavar="DIR", type=click.Path(path_type=Path))
def conf(folder: Path) -> None:
    """Write the shipped configuration files into a new folder, for editing."""
    for path in copy_shipped(folder):
        click.echo(path)
    click.echo(
        f"Next: {program('mqnamesrv')} -c {folder}/single/namesrv.conf\n"
        f"      {program('mqbroker')} -c {folder}/single/broker.conf"
    )


def _names(nodes: Sequence[Node]) -> str:
    return " ".join(node.name for node in nodes)
