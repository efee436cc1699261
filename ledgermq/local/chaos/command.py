"""The command `ledgermq chaos`."""

import importlib.util
import secrets
import shlex
import shutil
import sys
from pathlib import Path

import click

from ledgermq.local.errors import WrongArgumentError
from ledgermq.local.typed import program as typed

from . import faults_network
from .faults import KINDS

# Imported because it adds its faults to the catalogue.
CATALOGUE = (faults_network,)
# The group has three brokers.
_POSSIBLE = [kind.name for kind in KINDS.values() if kind.least_nodes <= 3]
_SERVER = "toxiproxy-server"
_GET_IT = (
    "Network faults need toxiproxy-server on the PATH, or in --toxiproxy; docs/chaos.md says how to"
    " install it."
)
_GET_PACKAGE = "Network faults need the extra chaos: install ledgermq again, as '.[chaos]'."
_NOT_HERE = "Network faults need Linux, for its loopback addresses."


def _seed(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int:
    try:
        return secrets.randbits(16) if text is None else int(text, 0)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a number; write it as 1234 or 0x4d2") from None


@click.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--only", "kinds", multiple=True, type=click.Choice(_POSSIBLE), metavar="FAULT",
    help="Kind of fault; may be repeated. An unknown one lists all.",
)  # fmt: skip
@click.option(
    "--faults", type=click.IntRange(1), metavar="NUMBER",
    help="Number of faults; by default they go on until the program ends.",
)  # fmt: skip
@click.option(
    "--seed", callback=_seed, metavar="NUMBER", help="The same seed brings the same faults."
)
@click.option(
    "--out", type=click.Path(file_okay=False, path_type=Path), default="chaos-report",
    show_default=True, help="Folder for report.html and report.json.",
)  # fmt: skip
@click.option(
    "--toxiproxy", type=click.Path(exists=True, dir_okay=False, path_type=Path), metavar="FILE",
    help=f"The program {_SERVER}, by default the one on the PATH.",
)  # fmt: skip
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def chaos(
    kinds: tuple[str, ...],
    faults: int | None,
    seed: int,
    out: Path,
    toxiproxy: Path | None,
    command: tuple[str, ...],
) -> None:
    """Run a program on a fresh group, and break the group meanwhile.

    The program finds the group in NAMESRV_ADDR. Its exit code is that of this command; 1 too if the
    group did not recover from a fault.
    """
    # Slow to import, and only needed here.
    from .program import Plan, run  # noqa: PLC0415
    from .report import write_report  # noqa: PLC0415

    if not shutil.which(command[0]):
        raise WrongArgumentError(f"There is no program '{command[0]}' to run.")
    server, reason = _find_toxiproxy(toxiproxy)
    if reason:
        if on_links := [name for name in kinds if KINDS[name].on_links]:
            raise WrongArgumentError(f"'{on_links[0]}' is not possible here. {reason}")
        _tell(f"{reason} Only brokers and name servers are killed, paused and restarted.")
    options = [word for kind in kinds for word in ("--only", kind)]
    options += ["--faults", str(faults)] if faults else []
    options += ["--toxiproxy", str(toxiproxy)] if toxiproxy else []
    again = shlex.join(["chaos", "--seed", f"{seed:#x}", *options, "--", *command])
    _tell(f"Starting two name servers and three brokers; seed {seed:#x} ...")
    record = run(
        Plan(command, seed, faults, kinds or None, server, f"{typed('ledgermq')} {again}"), _tell
    )
    for violation in record.violations:
        _tell(f"FAILED: {violation}")
    assert record.program
    code = record.program.exit_code
    _tell(f"Exit code {code}, {len(record.faults)} faults: {write_report(out, [record])}")
    sys.exit(code or bool(record.violations))


def _find_toxiproxy(named: Path | None) -> tuple[Path | None, str]:
    """Return the server's program, or None and what is missing."""
    found = named or shutil.which(_SERVER)
    if sys.platform != "linux":
        return None, _NOT_HERE
    if not found:
        return None, _GET_IT
    if not importlib.util.find_spec("toxiproxy"):
        return None, _GET_PACKAGE
    return Path(found).absolute(), ""


def _tell(text: str) -> None:
    """Print to stderr, because stdout has what the program prints."""
    click.echo(f"chaos: {text}", err=True)
