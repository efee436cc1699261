"""Reads the addresses that a group's log holds after a change of its members.

Such addresses win over those in dLegerPeers, so they decide whether traffic passes the proxies.
"""

import json
from contextlib import suppress

from ledgermq.dledger.member_list import from_json
from ledgermq.local.errors import TrialError

from .layout import Node
from .settings import Settings
from .typed import next_command


def logged_ports(node: Node) -> set[int]:
    """Return the ports at which a broker's log says that the members are."""
    ports: set[int] = set()
    for path in node.store.glob("dledger-*/identity.json"):
        with suppress(OSError, ValueError):  # The broker itself reports a damaged file.
            lists = from_json(json.loads(path.read_bytes()).get("members", []))
            ports.update(member.port for each in lists[-1:] for member in each.members.values())
    return ports


def check_no_addresses(settings: Settings, node: Node) -> None:
    """Check that a broker takes the addresses of the others from its configuration.

    Raises:
        TrialError: its log holds them.
    """
    if logged_ports(node):
        raise TrialError(
            f"The log of {node.group} holds the addresses of its members, since addPeer or"
            " removePeer. They win over dLegerPeers, so its links cannot pass through proxies of"
            " their own.\nKill or pause a node instead, or use a new cluster:"
            f" {next_command(settings, 'stop')}, then start with another STORE_ROOT."
        )
