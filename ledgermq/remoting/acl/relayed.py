"""Keeps a relay's clients from getting the rights of the relay's own address."""

from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.relay import RelayHelloRequest

from .white_addresses import WhiteAddresses, read_host


def accept_relay(
    connection: Connection, command: RemotingCommand, trusted: WhiteAddresses | None = None
) -> RelayHelloRequest:
    """Give a connection the address of the client that a relay names; return the request's header.

    The request needs no account, because from an untrusted host it can only remove rights. The
    address is then "CLIENT via RELAY:PORT", which no allow list matches. A client on the machine of
    the relay or of this server gets that form too: it may be the end of a tunnel.
    """
    header = RelayHelloRequest.of(command)
    relay, _, port = connection.remote.rpartition(" ")[2].rpartition(":")
    client = read_host(header.client)
    machines = read_host(relay), read_host(connection.local.rpartition(":")[0])
    is_remote = client is not None and not client.is_loopback and client not in machines
    if is_remote and trusted is not None and relay in trusted:
        # The relay's port distinguishes its connections for one client.
        connection.remote = f"{client}:{port}"
    else:
        connection.remote = f"{client or 'unknown'} via {relay}:{port}"
    connection.follows_leader = header.follows_leader
    connection.sends_copies = not header.merges_names
    return header
