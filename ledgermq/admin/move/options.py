"""The options and the question that the commands which move topics share."""

import sys
from collections.abc import Sequence

import click

from ledgermq.admin import output
from ledgermq.admin.command import ask

ABANDON = click.option(
    "--abandon",
    multiple=True,
    metavar="CONSUMER_GROUP",
    help="Do not wait for this consumer group, which loses its backlog; may be repeated.",
)
ORDERED = click.option(
    "--ordered", is_flag=True, help="Order matters, although no broker knows an ordered consumer."
)
# Instead of `subcommand`'s question, whose text cannot depend on the cluster's state.
YES = click.option("--yes", "is_confirmed", is_flag=True, help="Do not ask.")


def can_ask(*, is_confirmed: bool) -> bool:
    """Whether an operator is at a terminal, and has not given --yes."""
    return not is_confirmed and sys.stdin.isatty()


def confirm(notices: Sequence[str], question: str, *, is_confirmed: bool) -> None:
    """Print the notices, then ask if that is possible; "no" ends the command."""
    for notice in notices:
        output.warn(notice)
    if can_ask(is_confirmed=is_confirmed):
        ask(question)


def refusal_notice(ordered_topics: Sequence[str]) -> str:
    """Return what the official clients will notice of a move."""
    return (
        "Java, Go and C++ clients refresh their route only every 30 s. To keep keys in order, their"
        f" sends to {', '.join(ordered_topics)} are refused for up to 35 s"
    )
