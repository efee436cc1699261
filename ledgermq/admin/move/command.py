"""The group of commands `ledgermq move`."""

import click

from .copy import copy
from .drain import drain
from .look import look
from .switch import switch


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def move() -> None:
    """Migrate from a running Java cluster to ledgermq, and back."""


for _command in (look, copy, switch, drain):
    move.add_command(_command)
