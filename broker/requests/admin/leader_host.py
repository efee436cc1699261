"""Gives the messages that Java's tools look up the leader's address as their store host.

They show a message as consumed only if that is the address of the present leader, and they send
"Resend" to it.
"""

from ledgermq.base.errors import PeerError
from ledgermq.broker.requests.context import RequestContext
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.message.ids import pack_host
from ledgermq.remoting.message.store_host import with_store_host


def with_leader_host(broker: RequestContext, command: RemotingCommand, records: bytes) -> bytes:
    """Return the records for the response to a query; only Java's, in a broker group, change."""
    if command.language != "JAVA" or not broker.config.in_group:
        return records
    leader = broker.node.leader_address
    try:
        host = pack_host(leader) if leader else broker.config.store_host.packed
    except PeerError:  # a record cannot hold a host name
        return records
    return with_store_host(records, host)
