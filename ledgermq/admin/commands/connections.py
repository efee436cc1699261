"""`mqadmin consumerConnection`, `producerConnection`, `producer`: connected clients.

Columns and texts: the subcommands of the same names of RocketMQ 4.9.
"""

from collections.abc import Iterable

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import CONSUMER_GROUP, TOPIC
from ledgermq.admin.output import Columns
from ledgermq.client.admin.session import Session, readable_address
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import (
    Connection,
    ConsumerConnection,
    ProducerConnection,
    ProducerTable,
)
from ledgermq.remoting.client_versions import version_text
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import ConsumerConnectionRequest, ProducerConnectionRequest
from ledgermq.remoting.names import LEADER_ID

_CONSUMERS = Columns(
    "%-36s %-22s %-10s %s",
    {
        "#ClientId": "clientId",
        "#ClientAddr": "clientAddr",
        "#Language": "language",
        "#Version": "version",
    },
)


async def consumers_of(
    session: Session, group: str, broker_addr: str | None = None
) -> ConsumerConnection:
    """Return the connected consumers of a group, from one broker or from all leaders (203).

    Raises:
        AdminError: none is connected.
    """
    header = ConsumerConnectionRequest(consumer_group=group)
    code = RequestCode.GET_CONSUMER_CONNECTION_LIST
    if broker_addr is not None:
        accept = {ResponseCode.CONSUMER_NOT_ONLINE}
        one = await session.call_broker(broker_addr.strip(), code, header, accept=accept)
        answers = [one] if one.code == ResponseCode.SUCCESS else []
    else:
        answers = list((await session.ask_leaders(code, header)).values())
    if not answers:
        raise AdminError(
            f"no consumer of the group {group} is connected",
            "Start one, or list the groups: mqadmin consumerProgress",
        )
    found, *others = [ConsumerConnection.decode(answer.body) for answer in answers]
    clients = {c.client_id: c for one in (found, *others) for c in one.connection_set}
    found.connection_set = [clients[client_id] for client_id in sorted(clients)]
    for other in others:
        found.subscription_table |= other.subscription_table
    return found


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
    """Print the connections, the subscriptions and the group's mode (203)."""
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
    """Ask a broker that has the topic (204)."""
    header = ProducerConnectionRequest(producer_group=group.strip())
    clients: dict[str, Connection] = {}
    async with common.session() as session:
        route = await session.route(topic.strip())
        for addr in filter(None, map(readable_address, route.broker_datas)):
            answer = await session.call_broker(
                addr,
                RequestCode.GET_PRODUCER_CONNECTION_LIST,
                header,
                accept={ResponseCode.SYSTEM_ERROR},
            )
            if answer.code == ResponseCode.SUCCESS:
                found = ProducerConnection.decode(answer.body).connection_set
                clients |= {c.client_id: c for c in found}
    if not clients:
        raise AdminError(
            f"no producer of the group {group} is connected to the brokers of {topic}",
            "Producers connect with their first message. List all: mqadmin producer -b host:port",
        )
    rows = _rows(client for _, client in sorted(clients.items()))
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
    """Print the groups with their members (328)."""
    async with common.session() as session:
        if broker_addr is None:
            info = await session.cluster_info()
            addresses = [b.broker_addrs.get(LEADER_ID) for b in info.broker_addr_table.values()]
        else:
            addresses = [broker_addr.strip()]
        answers = [
            await session.call_broker(addr, RequestCode.GET_ALL_PRODUCER_INFO)
            for addr in addresses
            if addr
        ]
    tables = [ProducerTable.decode(answer.body).data for answer in answers]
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
