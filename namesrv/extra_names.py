"""Lists write aliases and node names in the table of brokers, for RocketMQ's web consoles.

A console looks up each broker name of a route in that table, and fails at one that is missing. It
asks for the two on different connections, so its route cannot be told from a producer's.
"""

from collections.abc import Callable, Iterable

from ledgermq.remoting.bodies.route import BrokerData, ClusterInfo
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.names import LEADER_ID

# Java numbers the commands of a whole process from 0. A timer of 4.x may send one first.
_LAST_OPENING_OPAQUE = 1


def may_be_console(command: RemotingCommand) -> bool:
    """Whether a request for all brokers is from a Java process that has sent others before.

    The commands of Java's mqadmin that print every entry, such as getConsumerConfig, begin with it.
    """
    return command.language == "JAVA" and command.opaque > _LAST_OPENING_OPAQUE


def with_extra_names(info: ClusterInfo, names_of: Callable[[str], Iterable[str]]) -> ClusterInfo:
    """Add the names to the address table. No cluster lists them, so commands for one skip them.

    Args:
        info: the table of the real brokers, which is changed.
        names_of: returns the further names that a broker group has in routes.
    """
    for group in list(info.broker_addr_table.values()):
        # A follower counts no traffic, so a sum over the table stays right.
        host, _, port = group.broker_addrs[max(group.broker_addrs)].rpartition(":")
        # `mqadmin updateTopic -b` looks up a name by the text of its address. With a leading zero
        # the port is the same, and only the group's own name is found.
        addresses = {LEADER_ID: f"{host}:0{port}"}
        for name in names_of(group.broker_name):
            info.broker_addr_table[name] = BrokerData(
                cluster=group.cluster, broker_name=name, broker_addrs=addresses
            )
    return info
