"""`mqadmin addPeer`, `removePeer`, `replacePeer`: the members of a group, while it runs.

Upstream has no such commands.
"""

import asyncio

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER_NAME
from ledgermq.client.admin.brokers import change_members
from ledgermq.remoting.headers.broker import ChangeMembersRequest

_POLL_S = 0.3
_PEER = click.option(
    "-p", "--peer", required=True, metavar="ID-HOST:PORT", help="The new member, as in dLegerPeers."
)
_NODE = click.option("-i", "--node", required=True, help="dLegerSelfId of the member that leaves.")


@subcommand(
    "addPeer",
    help_text="Add a node to a group. It is filled first, then it gets a vote.",
    examples="mqadmin addPeer -n 127.0.0.1:9876 -b RaftNode00 -p n3-10.0.0.4:40911",
    modifies=True,
)
@BROKER_NAME
@_PEER
async def add_peer(common: CommonOptions, broker_name: str, peer: str) -> None:
    """Add a member."""
    await _change(common, broker_name, ChangeMembersRequest(add=peer.strip()))


@subcommand(
    "removePeer",
    help_text="Remove a node from a group. If it leads, another one takes over first.",
    examples="mqadmin removePeer -n 127.0.0.1:9876 -b RaftNode00 -i n3",
    modifies=True,
    question="Remove {node} from {broker_name}?",
)
@BROKER_NAME
@_NODE
async def remove_peer(common: CommonOptions, broker_name: str, node: str) -> None:
    """Remove a member."""
    await _change(common, broker_name, ChangeMembersRequest(remove=node.strip()))


@subcommand(
    "replacePeer",
    help_text=(
        "Replace a node of a group, dead or alive. A new id is filled before the old one leaves."
        " The same id at another address means that the node has moved."
    ),
    examples="""
        mqadmin replacePeer -n 127.0.0.1:9876 -b RaftNode00 -i n1 -p n3-10.0.0.4:40911
        mqadmin replacePeer -n 127.0.0.1:9876 -b RaftNode00 -i n1 -p n1-10.0.0.5:40911
    """,
    modifies=True,
    question="Replace {node} of {broker_name} by {peer}?",
)
@BROKER_NAME
@_NODE
@_PEER
async def replace_peer(common: CommonOptions, broker_name: str, node: str, peer: str) -> None:
    """Replace a member."""
    requested = ChangeMembersRequest(add=peer.strip(), remove=node.strip())
    await _change(common, broker_name, requested)


async def _change(common: CommonOptions, broker_name: str, requested: ChangeMembersRequest) -> None:
    """Ask the leader for one step after the other, and report each."""
    name, reported = broker_name.strip(), ""
    async with common.session() as session:
        while True:
            step = await change_members(session, name, requested)
            pending, members = step.pending, step.members
            if not pending:
                break
            if pending != reported and not common.as_json:
                reported = pending
                output.print_line(pending)
            await asyncio.sleep(_POLL_S)
    if common.as_json:
        output.show_json({"brokerName": name, "members": members.split(";")})
    else:
        unchanged = "" if reported else "Nothing had to change. "
        output.print_line(f"{unchanged}The members of {name} are {members}.")
