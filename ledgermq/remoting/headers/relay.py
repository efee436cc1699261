"""The headers and fields of the relay, through which classic clients reach a cluster."""

from typing import Final

from .base import Header, Int64

# In a relay's response with brokers' addresses. ledgermq's clients then ask again, with one of the
# next two fields.
RELAY_FIELD: Final = "lmqRelay"
# In a route request: the address at which the client has reached the relay.
DIALLED_FIELD: Final = "lmqDialled"
# In a tool's request: the address of the node that must get it. It is empty in a request for the
# name servers, whose response then keeps the nodes' own addresses.
NODE_FIELD: Final = "lmqNode"
# In the relay's error for such a request: "true" if the node may have received it.
SENT_FIELD: Final = "lmqSent"
# In a change of file accounts: it is for the name servers.
NAME_SERVERS_FIELD: Final = "lmqNameServers"


class RelayHelloRequest(Header):
    """Code 77070, a relay's first request on a connection.

    Attributes:
        client: the IP address of the client whose requests follow.
        follows_leader: the relay repeats requests at the leader, so a follower must reject them.
        watches: the node reports each change of its role.
        merges_names: its routes have one name for each broker group, so no request is a copy.
    """

    client: str = ""
    follows_leader: bool = False
    watches: bool = False
    merges_names: bool = False


class RelayHelloResponse(Header):
    """A broker's response to 77070.

    Attributes:
        checks_access: it serves only accounts or users.
        members: "n0=10.0.0.1:10911 n1=", the group's nodes, with their addresses if they are known.
    """

    broker_name: str
    leads: bool
    term: Int64
    checks_access: bool
    members: str = ""
