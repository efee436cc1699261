"""`mqadmin groupStatus`, `transferLeader`: the nodes of a group. Upstream has no such commands."""

import asyncio
from collections.abc import Collection

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER_NAME
from ledgermq.admin.output import Cell, Columns
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.brokers import runtime_infos, transfer_leadership
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.route import BrokerData

_NODES = Columns(
    "%-24s  %-5s  %-22s  %-9s  %-6s  %-12s  %-12s  %-12s  %s",
    {
        "#Broker Name": "brokerName",
        "#Node": "node",
        "#Addr": "addr",
        "#Role": "role",
        "#Term": "term",
        "#Last Index": "lastIndex",
        "#Commit Index": "commitIndex",
        "#Match Index": "matchIndex",
        "#Behind": "behind",
    },
)
_ABSENCES = {
    "DOWN": "is down: its group has no connection to it",
    "SILENT": "is connected to its group, but does not respond here: it may be paused or cut off",
}
_TRANSFER_S = 10.0
_POLL_S = 0.1
# It counts as a number, so that its column stays aligned.
_UNKNOWN = Cell("-", -1)


async def _states(session: Session, broker: BrokerData) -> dict[str, BrokerStatus]:
    """Return the status of each node by address, without nodes that do not respond."""
    found = await runtime_infos(session, list(broker.broker_addrs.values()))
    for address, answer in found.items():
        if isinstance(answer, LedgerMQError):
            output.warn(f"{address} does not answer: {answer}")
    return {a: answer for a, answer in found.items() if not isinstance(answer, LedgerMQError)}


def _absent(leader: BrokerStatus, states: Collection[BrokerStatus]) -> dict[str, str]:
    """Return the members that have not responded, each with its key in `_ABSENCES`."""
    witnesses = [leader] if leader.node else states
    members = {peer for state in witnesses for peer in state.peers}
    linked = {peer for state in witnesses for peer in state.reached_at}
    if leader.node:
        # `unreachable` has only voters.
        away = {place.split()[0] for place in leader.unreachable} | {*leader.learners} - linked
        linked = members - away
    absent = sorted(members - {state.node for state in states})
    return {node: "SILENT" if node in linked else "DOWN" for node in absent}


@subcommand(
    "groupStatus",
    help_text="Show the role of each node of a group, and how far its log is behind the leader's.",
    examples="""
        mqadmin groupStatus -n 127.0.0.1:9876
        mqadmin groupStatus -n 127.0.0.1:9876 -b RaftNode00 --watch 1
    """,
)
@click.option("-b", "--brokerName", "broker_name", help="Only this group.")
async def group_status(common: CommonOptions, broker_name: str | None) -> None:
    """Ask every node; the leader knows up to where each log is equal to its own."""
    rows: list[tuple[object, ...]] = []
    has_answer = False
    async with common.session() as session:
        table = (await session.cluster_info()).broker_addr_table
        for name in sorted(table) if broker_name is None else [broker_name.strip()]:
            if name not in table:
                raise AdminError(f"there is no group {name}", f"Groups: {', '.join(sorted(table))}")
            states = await _states(session, table[name])
            has_answer |= bool(states)
            leader = states.get(table[name].leader or "", BrokerStatus())
            for address, state in states.items():
                if not state.node:
                    continue  # a master
                last, match = state.last_index, leader.match_indexes.get(state.node)
                # A follower that was asked later than the leader may have more by then.
                behind = max(leader.last_index - last, 0) if leader.node else None
                indexes = (last, state.commit_index, match, behind)
                role, term = state.role_under(leader), state.term
                rows.append((name, state.node, address, role, term, *indexes))
            for node, role in _absent(leader, states.values()).items():
                output.warn(f"{node} of {name} {_ABSENCES[role]}")
                match = leader.match_indexes.get(node, -1)
                known = (match, leader.last_index - match) if match >= 0 else (_UNKNOWN,) * 2
                # A script takes each row for a node that runs, and may then restart the next one.
                if output.on_terminal() and not common.as_json:
                    rows.append((name, node, "-", role, *[_UNKNOWN] * 3, *known))
    if not has_answer:
        cause = "no node has told its state" if table else "no broker is registered"
        raise AdminError(cause, "See mqadmin doctor")
    output.show(_NODES.table(rows), as_json=common.as_json)


@subcommand(
    "transferLeader",
    help_text="Let another node lead a group, for example before maintenance. No message is lost.",
    examples="mqadmin transferLeader -n 127.0.0.1:9876 -b RaftNode00 -i n1",
    modifies=True,
)
@BROKER_NAME
@click.option("-i", "--node", required=True, help="dLegerSelfId of the next leader.")
async def transfer_leader(common: CommonOptions, broker_name: str, node: str) -> None:
    """Ask the leader, and wait until the name server has the new one."""
    broker_name, node = broker_name.strip(), node.strip()
    async with common.session() as session:
        asked = False
        try:
            async with asyncio.timeout(_TRANSFER_S):
                while True:
                    broker = await session.broker_group(broker_name)
                    if broker is None:
                        raise AdminError(f"there is no group {broker_name}", "See clusterList")
                    leader = broker.leader
                    if leader and not asked:
                        await transfer_leadership(session, leader, node)
                        asked = True
                    status = (await runtime_infos(session, [leader]))[leader] if leader else None
                    if isinstance(status, BrokerStatus) and status.node == node:
                        break
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise AdminError(
                f"{node} does not lead {broker_name} yet",
                "It must be up and have the whole log: mqadmin groupStatus",
            ) from None
    if common.as_json:
        output.show_json({"brokerName": broker_name, "node": node, "addr": leader})
    else:
        output.print_line(f"{node} leads {broker_name} at {leader}.")
