"""The names under which the reader can type our commands, and their shared options and prompts."""

import os
import shlex
import sys
import sysconfig
from pathlib import Path

import click

from ledgermq.process.printable import printable

# fast-try.sh and the scripts in bin/ set it, because their readers type those.
_CHECKOUT = "LEDGERMQ_CHECKOUT"

NAME_SERVERS_HELP = (
    "Name servers, joined by ';'. Default: $NAMESRV_ADDR, else those of $LEDGERMQ_PROFILE, else the"
    " local cluster."
)
name_servers_option = click.option(
    "-n", "--namesrvAddr", "name_server", metavar="HOST:PORT", help=NAME_SERVERS_HELP
)


def own_name() -> str:
    """Return the name under which `ledgermq` was called."""
    return "fast-try.sh" if _CHECKOUT in os.environ else "ledgermq"


def program(name: str) -> str:
    """Return how to call "ledgermq", "mqadmin" or another command of the package."""
    if checkout := os.environ.get(_CHECKOUT):
        path = own_name() if name == "ledgermq" else f"bin/{name}"
        return f"./{path}" if Path.cwd() == Path(checkout) else f'"{checkout}/{path}"'
    import shutil  # noqa: PLC0415 (slow, and only hints need it)

    installed = Path(sysconfig.get_path("scripts"), name)
    found = shutil.which(name)
    return name if found and Path(found) == installed else shlex.quote(str(installed))


def tell(text: str) -> None:
    """Print to stderr, because stdout has the verdict."""
    click.echo("\n".join(map(printable, text.split("\n"))), err=True)


def confirms(question: str) -> bool:
    """Ask on stderr; the end of the input means no."""
    click.echo(f"{question} [y/N] ", nl=False, err=True)
    return sys.stdin.readline().strip().lower() in {"y", "yes"}
