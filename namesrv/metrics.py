"""The figures of a name server for Prometheus."""

from ledgermq.process.metrics import Figures
from ledgermq.remoting.bodies.route import ClusterInfo
from ledgermq.remoting.names import LEADER_ID


def figures_of(address: str, info: ClusterInfo, topics: int, connections: int) -> Figures:
    """Return the figures of the name server that listens on `address`."""
    figures = Figures(node_type="nameserver", node_id=address)
    groups = [
        ({"cluster": data.cluster, "broker_name": name}, data.broker_addrs)
        for name, data in sorted(info.broker_addr_table.items())
    ]
    figures.gauge(
        "ledgermq_namesrv_brokers",
        "Registered brokers of a group",
        ((labels, len(addresses)) for labels, addresses in groups),
    )
    figures.gauge(
        "ledgermq_namesrv_leaders",
        "1: the group has a leader, or a master",
        ((labels, int(LEADER_ID in addresses)) for labels, addresses in groups),
    )
    figures.gauge("ledgermq_namesrv_topics", "Topics", topics)
    figures.gauge("ledgermq_namesrv_connections", "Open connections", connections)
    return figures
