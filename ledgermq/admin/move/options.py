"""The option that all subcommands of `ledgermq move` share."""

import click

# A busy Java broker needs several seconds for its statistics (28, 317).
TIMEOUT = click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1, 3600),
    default=30,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for each response of a server.",
)
