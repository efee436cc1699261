"""`mqadmin consumerConnection`, `producerConnection`, `producer`: connected clients.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections.abc import Iterable

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import CONSUMER_GROUP, TOPIC, chosen_or_all
from ledgermq.admin.output import Columns
from ledgermq.client.admin.connections import consumers_of, producers_at, producers_of
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import (
    Connection,
)
from ledgermq.remoting.client_versions import version_text

_CONSUMERS = Columns(
    "%-36s %-22s %-10s %s",
    {
        "#ClientId": "clientId",
        "#ClientAddr": "clientAddr",
        "#Language": "language",
        "#Version": "version",
    },
)


def _rows(clients: Iterable[Connection]) -> list[tuple[str, ...]]:
    return [(c.client_id, c.client_addr, c.language, version_text(c.version)) for c in clients]


@subcommand(
    "consumerConnection",
    help_text="Show the connected consumers of a group and what they subscribe.",
    examples="mqadmin consumerConnection -n 127.0.0.1:9876 -g stock",
)
@CONSUMER_GROUP
@click.option("-b", "--brokerAddr", "broker_addr", help="Ask only this broker, host:port.")
async def consumer_connection(common: CommonOptions, group: str, broker_addr: str | None) -> None:
    """Print the connections, the subscriptions and the group's mode."""
    async with common.session() as session:
        found = await consumers_of(session, group.strip(), broker_addr)
    if common.as_json:
        output.show_json(msgspec.json.decode(found.encode()))
        return
    output.show(_CONSUMERS.table(_rows(found.connection_set)), as_json=False)
    output.print_line("", "Below is subscription:")
    subscriptions = Columns("%-20s %s", {"#Topic": "topic", "#SubExpression": "subExpression"})
    rows = [(topic, s.sub_string) for topic, s in sorted(found.subscription_table.items())]
    output.show(subscriptions.table(rows), as_json=False)
    output.print_line("", f"ConsumeType: {found.consume_type}")
    output.print_line(f"MessageModel: {found.message_model}")
    output.print_line(f"ConsumeFromWhere: {found.consume_from_where}")


@subcommand(
    "producerConnection",
    help_text="Show the connected producers of a group.",
    examples="mqadmin producerConnection -n 127.0.0.1:9876 -g shop -t Orders",
)
@click.option("-g", "--producerGroup", "group", required=True, help="Producer group.")
@TOPIC
async def producer_connection(common: CommonOptions, group: str, topic: str) -> None:
    """Ask a broker that has the topic."""
    async with common.session() as session:
        clients = await producers_of(session, group.strip(), topic.strip())
    if not clients:
        raise AdminError(
            f"no producer of the group {group} is connected to the brokers of {topic}",
            "Producers connect with their first message. List all: mqadmin producer -b host:port",
        )
    rows = _rows(clients)
    if common.as_json or output.on_terminal():
        output.show(_CONSUMERS.table(rows), as_json=common.as_json)
        return
    for number, row in enumerate(rows, 1):
        output.print_line(f"{number:04d}  {row[0]:<32} {row[1]:<22} {row[2]:<8} {row[3]}")


@subcommand(
    "producer",
    help_text="List all producers that are connected to a broker.",
    examples="mqadmin producer -n 127.0.0.1:9876 -b 127.0.0.1:30911",
)
@click.option("-b", "--broker", "broker_addr", help="host:port; without it, all leaders.")
async def producer(common: CommonOptions, broker_addr: str | None) -> None:
    """Print the groups with their members."""
    async with common.session() as session:
        tables = [await producers_at(session, a) for a in await chosen_or_all(session, broker_addr)]
    if common.as_json:
        output.show_json([msgspec.to_builtins(table) for table in tables])
        return
    for group, members in (item for table in tables for item in sorted(table.items())):
        for p in members:
            output.print_line(
                f"producer group ({group}) instance : clientId={p.client_id},"
                f"remoteIP={p.remote_ip}, language={p.language}, version={p.version},"
                f" lastUpdateTimestamp={p.last_update_timestamp}"
            )
