"""Write aliases: further broker names in a topic's route, through which followers accept sends.

Java and C++ clients know one address for each broker name until they ask for the route again, up
to 30 s later, but retry a failed send at once on another broker name. So the route
also lists the followers of a group as separate brokers, `RaftNode00@1` and so on, that accept only
sends and forward them to the leader.

A client tries three names, each only different from the one before it. So of the names from which
it chooses no two have the same address: then one node that is down fails no send, also if the route
is an old one.

Queue i of an alias is queue i of the group. Clients that choose a queue by a key compute it from
the number of all queues in the route, so that number must stay the same whichever nodes are up.

Most sends should go straight to the leader, and each queue should get as many as the others. So the
route also has an order configuration, which producers take as their list of queues: it names the
group several times, and each alias once.
"""

from collections.abc import Callable, Mapping, Sequence

from ledgermq.remoting.bodies.route import ALIAS_SIGN, BrokerData, QueueData, TopicRouteData
from ledgermq.remoting.names import DEFAULT_TOPIC, PERM_WRITE

# Number of sends that go to the group itself for each send to one of its aliases.
_DIRECT = 6
# A topic in more groups has no aliases: a failed send goes to another group, and the route would be
# several times as long.
_MAX_GROUPS = 16
# Brokers without aliases are weighted as if they had this many, so that they get the same share.
_USUAL_ALIASES = 2


def send_addresses(
    nodes: Sequence[str], living: Mapping[str, str], leader: str | None
) -> list[str]:
    """Choose the addresses of a group and of its aliases, as many as it has nodes.

    Args:
        nodes: ids of all nodes of the group.
        living: addresses of the registered nodes by id.
        leader: id of the leader, if there is one.

    Returns:
        The leader's address, then the followers'; the last one again for each node that is missing.
        Nothing for a group of one node.
    """
    if len(nodes) == 1:
        return []
    in_turn = sorted(living, key=lambda node: (node != leader, node))
    addresses = [living[node] for node in in_turn]
    return (addresses + addresses[-1:] * len(nodes))[: len(nodes)]


def add_aliases(
    route: TopicRouteData, topic: str, addresses_of: Callable[[str], Sequence[str]]
) -> None:
    """Add the aliases of each group in a topic's route.

    Args:
        route: as clients without aliases get it.
        topic: its name.
        addresses_of: returns `send_addresses` for a broker name; nothing for one without aliases.
    """
    queues = [queue for queue in route.queue_datas if queue.perm & PERM_WRITE]
    if len(queues) > _MAX_GROUPS:
        return
    addresses = {queue.broker_name: addresses_of(queue.broker_name) for queue in queues}
    if not any(addresses.values()):
        return
    brokers = {broker.broker_name: broker for broker in route.broker_datas}
    choices: list[str] = []
    for queue in queues:
        group, count = queue.broker_name, queue.write_queue_nums
        own, *others = addresses[group] or [""]
        if not others:
            choices += [f"{group}:{count}"] * (_DIRECT + _USUAL_ALIASES)
            continue
        # Until its next poll of the route, a client would send nothing to a group without id 0.
        brokers[group].broker_addrs = {0: own, **brokers[group].broker_addrs}
        for number, address in enumerate(others):
            name = f"{group}{ALIAS_SIGN}{number + 1}"
            is_new = address not in (own, *others[:number])
            share = _DIRECT * (number + 1) // len(others) - _DIRECT * number // len(others)
            choices += [f"{group}:{count}"] * share
            choices.append(f"{name if is_new else group}:{count}")
            route.queue_datas.append(
                QueueData(
                    broker_name=name,
                    # Java uses at most as many queues of a new topic as can be read.
                    read_queue_nums=count if topic == DEFAULT_TOPIC and is_new else 0,
                    write_queue_nums=count,
                    perm=PERM_WRITE,
                    topic_sys_flag=queue.topic_sys_flag,
                )
            )
            route.broker_datas.append(
                BrokerData(
                    cluster=brokers[group].cluster, broker_name=name, broker_addrs={0: address}
                )
            )
    if topic != DEFAULT_TOPIC:
        route.order_topic_conf = ";".join(choices)
