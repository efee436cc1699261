"""Injects faults into groups of real brokers under load and checks their guarantees.

    python -m tests.chaos run                          # two runs with all kinds of faults
    python -m tests.chaos run --seed 0x5f1c --faults 10
    python -m tests.chaos run --only "kill the leader" --faults 5
    python -m tests.chaos run --grpc --seed 2          # also gRPC clients and two proxies
    python -m tests.chaos long                         # takes an hour

The report is written to build/chaos: report.html for people, report.json for programs. The exit
status is 1 if a guarantee was violated or a limit was exceeded.
"""

import signal
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from ledgermq.local.chaos.catalogue.faults import KINDS
from ledgermq.tooling.report.record import RunRecord
from ledgermq.tooling.report.report import write_report

from . import long_run, relayed, suite
from .grpc_field import FAULTS

OUT = click.option(
    "--out", type=click.Path(path_type=Path), default="build/chaos", show_default=True,
    help="Folder for the report.",
)  # fmt: skip


def _seed(text: str) -> int:
    try:
        return int(text, 0)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a number; write it as 1234 or 0x4d2") from None


@click.group(help=__doc__, context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """The command line."""
    # Clean up after SIGTERM too, or brokers and a mounted disk would remain.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@main.command("run")
@click.option(
    "--seed", "seeds", type=_seed, metavar="NUMBER", multiple=True,
    help="Seed of a run; with an odd one the group has five brokers. May be repeated.",
)  # fmt: skip
@click.option("--faults", default=suite.FAULTS, show_default=True, help="Number of faults per run.")
@click.option(
    "--only", multiple=True, type=click.Choice(sorted([*KINDS, *FAULTS, *relayed.FAULTS])),
    metavar="FAULT", help="Kind of fault; may be repeated. An unknown one lists all.",
)  # fmt: skip
@click.option("--grpc", is_flag=True, help="Add gRPC clients, two proxies, and their faults.")
@OUT
def run(seeds: tuple[int, ...], faults: int, only: tuple[str, ...], grpc: bool, out: Path) -> None:
    """Run these seeds; by default those of CI, with its minimums."""
    plans = [suite.plan_of(s, faults, only or None, out, grpc=grpc) for s in seeds or suite.SEEDS]
    records = suite.carry_out(plans, click.echo)
    is_whole = not (seeds or only or grpc) and faults >= suite.FAULTS
    _end(records, suite.breaches(records) if is_whole else suite.violations(records), out)


@main.command("long")
@click.option(
    "--faults", default=long_run.FAULTS, show_default=True, help="Faults of all runs together."
)
@click.option(
    "--trials",
    default=long_run.TRIALS,
    show_default=True,
    help="Number of times that the leader is killed, and stopped.",
)
@OUT
def long_command(faults: int, trials: int, out: Path) -> None:
    """Inject hundreds of faults; then kill the leader repeatedly, and stop it repeatedly."""
    records, breaches = long_run.carry_out(faults, trials, click.echo, out)
    _end(records, breaches, out)


def _end(records: Sequence[RunRecord], breaches: Sequence[str], out: Path) -> None:
    for breach in breaches:
        click.echo(f"FAILED: {breach}")
    click.echo(
        f"{sum(len(r.faults) for r in records)} faults,"
        f" {sum(len(r.answers_ns) for r in records):,} acknowledged,"
        f" {len(suite.violations(records))} violations: {write_report(out, records)}"
    )
    sys.exit(bool(breaches))


if __name__ == "__main__":
    main()
