"""Puts the group address, which follows a broker group's leader, into a topic's route.

The address is broker id 0, so a client's route stays valid after a failover. Every node is listed
too, because any node may lead next and must know the clients by then: consumers send heartbeats to
every id of a broker name. Producers send them only to id 0 of each name, so each node also gets a
*node name* without queues, such as `RaftNode00@n1`.
"""

from collections.abc import Callable, Mapping

from ledgermq.remoting.bodies.route import ALIAS_SIGN, BrokerData, TopicRouteData
from ledgermq.remoting.names import LEADER_ID

# A group address, and the addresses of the registered nodes by node id.
GroupAddresses = tuple[str, Mapping[str, str]]


def use_group_addresses(
    route: TopicRouteData, addresses_of: Callable[[str], GroupAddresses | None], *, node_names: bool
) -> None:
    """Replace the leader by the group address in each broker group that has one.

    Args:
        route: the route with the nodes' own addresses.
        addresses_of: returns the addresses for a broker name; None without a group address.
        node_names: also add the node names.
    """
    for broker in list(route.broker_datas):
        found = addresses_of(broker.broker_name)
        if found is None:
            continue
        address, nodes = found
        # The ids are those of followers: n0 has id 1.
        own = {int(node[1:]) + 1: own_address for node, own_address in nodes.items()}
        broker.broker_addrs = {LEADER_ID: address, **dict(sorted(own.items()))}
        route.broker_datas += [
            BrokerData(
                cluster=broker.cluster,
                broker_name=f"{broker.broker_name}{ALIAS_SIGN}{node}",
                broker_addrs={LEADER_ID: own_address},
            )
            for node, own_address in sorted(nodes.items())
            if node_names
        ]
