"""The command `ledgermq chaos`."""

import os
import secrets
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

import click

from ledgermq.local.errors import TrialError, WrongArgumentError
from ledgermq.local.typed import program as typed

from . import faults_network
from .faults import KINDS
from .figures import many
from .findings import CONSUMED, ONCE, summary
from .record import FOR_PROGRAMS
from .toxiproxy_program import SERVER, find_toxiproxy

# Imported because it adds its faults to the catalogue.
CATALOGUE = (faults_network,)
# The group has three brokers.
_OF_CLUSTER = tuple(kind.name for kind in KINDS.values() if kind.least_nodes <= 3)
_POSSIBLE = [*FOR_PROGRAMS, *_OF_CLUSTER]


def _seed(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int:
    try:
        return secrets.randbits(16) if text is None else int(text, 0)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a number; write it as 1234 or 0x4d2") from None


@click.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--only", "kinds", multiple=True, type=click.Choice(_POSSIBLE), metavar="FAULT",
    help="Inject only this kind of fault, such as 'deliver again' or 'kill the leader'; may be"
    " repeated. An unknown name lists all.",
)  # fmt: skip
@click.option(
    "--no-program-faults", is_flag=True,
    help="Leave out 'deliver again', 'store twice', 'rebalance' and 'kill the proxy'.",
)  # fmt: skip
@click.option(
    "--expect", "expected", multiple=True, type=click.Choice([CONSUMED, ONCE]),
    help="Exit with 1 unless the audit confirms this; may be repeated. consumed: no consumer group"
    " leaves messages or dead letters. once: the program never sends the same keys, tag and body"
    " again as a new message. A run without messages fails both.",
)  # fmt: skip
@click.option(
    "--faults", type=click.IntRange(1), metavar="NUMBER",
    help="Number of faults; by default they go on until the program ends.",
)  # fmt: skip
@click.option(
    "--seed", callback=_seed, metavar="NUMBER",
    help="Repeat the faults of an earlier run, though not the timing of its processes; by default"
    " a random seed.",
)  # fmt: skip
@click.option(
    "--out", type=click.Path(file_okay=False, path_type=Path), default="chaos-report",
    show_default=True, help="Folder for report.html and report.json.",
)  # fmt: skip
@click.option(
    "--toxiproxy", type=click.Path(exists=True, dir_okay=False, path_type=Path), metavar="FILE",
    help=f"The program {SERVER}, for network faults; by default the one on the PATH.",
)  # fmt: skip
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def chaos(
    *,
    kinds: tuple[str, ...],
    no_program_faults: bool,
    expected: tuple[str, ...],
    faults: int | None,
    seed: int,
    out: Path,
    toxiproxy: Path | None,
    command: tuple[str, ...],
) -> None:
    """Run a program on a fresh cluster, inject faults, and audit its traffic.

    The program finds the name servers in NAMESRV_ADDR, and the endpoint for gRPC clients in
    ROCKETMQ_ENDPOINT. The exit code is the program's; it is 1 instead of 0 if an --expect fails, or
    if the brokers do not recover from a fault within 60 s.
    """
    # Slow to import, and only needed here.
    from .program import Plan, run  # noqa: PLC0415
    from .report import write_report  # noqa: PLC0415

    if not shutil.which(command[0]):
        raise WrongArgumentError(f"There is no program '{command[0]}' to run.")
    if no_program_faults and kinds:
        raise WrongArgumentError("--only names all faults of the run: omit --no-program-faults.")
    if toxiproxy and not os.access(toxiproxy, os.X_OK):
        raise WrongArgumentError(f"--toxiproxy {toxiproxy} is not executable. Run chmod +x on it.")
    server = _toxiproxy_for(kinds, toxiproxy)
    _prepare_folder(out)
    options = [word for kind in kinds for word in ("--only", kind)]
    options += ["--no-program-faults"] if no_program_faults else []
    options += [word for name in expected for word in ("--expect", name)]
    options += ["--faults", str(faults)] if faults else []
    options += ["--toxiproxy", str(toxiproxy)] if toxiproxy else []
    again = shlex.join(["chaos", "--seed", f"{seed:#x}", *options, "--", *command])
    _tell(f"Starting two name servers, three brokers and mqproxy; seed {seed:#x} ...")
    chosen = _OF_CLUSTER if no_program_faults else kinds or None
    plan = Plan(command, seed, faults, chosen, server, f"{typed('ledgermq')} {again}", expected)
    record = run(plan, _tell)
    assert record.program
    for line in summary(record, record.program.audit):
        _tell(line)
    for warning in record.program.warnings:
        _tell(f"WARNING: {warning}")
    for violation in record.violations:
        _tell(f"FAILED: {violation}")
    code = record.program.exit_code or int(bool(record.violations))
    _tell(f"Exit code {code}, {many(len(record.faults), 'fault')}: {write_report(out, [record])}")
    sys.exit(code)


def _prepare_folder(out: Path) -> None:
    """Fail before the run if the report cannot be written."""
    try:
        out.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=out).close()
    except OSError as e:
        raise WrongArgumentError(
            f"Cannot write the report into {out}: {e.strerror}. Give another folder with --out."
        ) from e


def _toxiproxy_for(kinds: tuple[str, ...], named: Path | None) -> Path | None:
    """Return the server's program; None if it is missing, and no named fault needs it."""
    on_links = [name for name in kinds if name in KINDS and KINDS[name].on_links]
    try:
        return find_toxiproxy(named, _tell, may_build=bool(on_links) or not kinds)
    except TrialError as e:
        if on_links:
            raise WrongArgumentError(f"'{on_links[0]}' is not possible here. {e}") from e
        if not kinds:
            _tell(f"{e} This run has all other faults.")
        return None


def _tell(text: str) -> None:
    """Print to stderr, because stdout has what the program prints."""
    click.echo(f"chaos: {text}", err=True)
