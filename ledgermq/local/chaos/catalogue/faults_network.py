"""Faults of the links between processes, injected by toxiproxy."""

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import GROUP, PROXY
from ledgermq.local.faults.network import Toxics, delayed, silent
from ledgermq.local.toxiproxy.api import BOTH_WAYS, Link

from . import faults
from .faults import SLOW_S, Victims, follower, leader, names_of

fault = partial(faults.fault, on_links=True)
_LEADER_POLL_S = 0.2


def _peer_links(cluster: Cluster) -> list[Link]:
    return cluster.between(cluster.names, cluster.names)


def _clients(cluster: Cluster) -> list[Link]:
    return cluster.between(["clients"], [GROUP, *cluster.names])


def _cut(links: Sequence[Link], victims: Victims) -> Iterator[Victims]:
    with silent(links):
        yield victims


def _one_way(links: Sequence[Link]) -> Iterator[Victims]:
    """Drop what the dialling end sends; it still receives data."""
    with Toxics(links, "timeout", streams=["upstream"], timeout=0):
        yield names_of(links)


# --- partitions -------------------------------------------------------------------------------


@fault("leader cut off from its peers", least_s=1, most_s=4)
def isolate_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Cut the leader off from its peers; clients and name servers still reach it."""
    node = leader(cluster, rng)
    yield from _cut(cluster.between([node.name], cluster.names), (node.name,))


@fault("follower cut off from its peers", least_s=1, most_s=4)
def isolate_follower(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Cut a follower off; when it returns it must not depose the leader."""
    node = follower(cluster, rng)
    yield from _cut(cluster.between([node.name], cluster.names), (node.name,))


@fault("halves", least_s=1, most_s=4, least_nodes=5)
def halves(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Split five nodes into two, with the leader, and three."""
    first = leader(cluster, rng).name
    small = [first, rng.choice([n for n in cluster.names if n != first])]
    large = [n for n in cluster.names if n not in small]
    yield from _cut(cluster.between(small, large), tuple(small))


@fault("bridge", least_s=1, most_s=4)
def bridge(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Split the group into two parts that only one node can reach."""
    names = rng.sample(cluster.names, len(cluster.names))
    middle = len(names) // 2
    yield from _cut(cluster.between(names[:middle], names[middle + 1 :]), (names[middle],))


@fault("ring of majorities", least_s=1, most_s=4, least_nodes=5)
def ring(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Cut links so that each node reaches a different majority."""
    names = rng.sample(cluster.names, len(cluster.names))
    far = [(names[i], names[(i + 2) % len(names)]) for i in range(len(names))]
    links = [link for a, b in far for link in cluster.between([a], [b])]
    yield from _cut(links, tuple(names))


@fault("leader receives nothing from peers", least_s=1, most_s=4)
def deaf_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Drop what peers send to the leader; without a quorum check it would stay the leader."""
    node = leader(cluster, rng)
    links = [cluster.links[f"{peer}-{node.name}"] for peer in cluster.names if peer != node.name]
    yield from _one_way(links)


@fault("peers receive nothing from the leader", least_s=1, most_s=4)
def mute_leader(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Drop what the leader sends to its peers."""
    node = leader(cluster, rng)
    links = [cluster.links[f"{node.name}-{peer}"] for peer in cluster.names if peer != node.name]
    yield from _one_way(links)


@fault("name servers cut off", least_s=1, most_s=4)
def no_name_servers(cluster: Cluster, _rng: Random) -> Iterator[Victims]:
    """Cut all name servers off; clients that know the leader continue."""
    names = [f"s{i}" for i in range(len(cluster.name_servers))]
    yield from _cut(cluster.between(["clients", *cluster.names], names), tuple(names))


@fault("clients cut off", most_s=2)
def clients_alone(cluster: Cluster, _rng: Random) -> Iterator[Victims]:
    """Cut clients off from all brokers and name servers; the group must not be affected."""
    ends = [GROUP, PROXY, *cluster.names, *(f"s{i}" for i in range(len(cluster.name_servers)))]
    yield from _cut(cluster.between(["clients"], ends), ("clients",))


@fault("leader cut off from clients", least_s=1, most_s=3)
def no_clients(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Cut clients off from the leader, and also the requests that followers forward to it."""
    links = cluster.between(["clients"], [leader(cluster, rng).name, GROUP])
    yield from _cut(links, names_of(links))


# --- bad links --------------------------------------------------------------------------------


def _some(links: Sequence[Link], rng: Random) -> list[Link]:
    return rng.sample(links, rng.randint(1, len(links)))


def _some_of_all(cluster: Cluster, rng: Random) -> list[Link]:
    """Draw links of peers and clients. That to mqproxy follows, so a seed keeps its draws."""
    clients = _clients(cluster)
    links = _some(_peer_links(cluster) + clients, rng)
    if any(link in clients for link in links):
        links += cluster.between(["clients"], [PROXY])
    return links


@fault("latency with jitter", least_s=1, most_s=4)
def latency(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Delay some links by 20 to 120 ms, with jitter."""
    links = _some_of_all(cluster, rng)
    ms = rng.randint(20, 80)
    with delayed(links, ms, jitter=ms // 2):
        yield names_of(links)


@fault("bandwidth limit", least_s=1, most_s=4)
def bandwidth(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Limit the bandwidth from the leader to its peers, in two steps."""
    node = leader(cluster, rng)
    links = [cluster.links[f"{node.name}-{peer}"] for peer in cluster.names if peer != node.name]
    with Toxics(links, "bandwidth", streams=["upstream"], rate=1000) as toxics:
        toxics.update(rate=rng.choice([50, 100, 300]))
        yield names_of(links)


@fault("slow links of the leader", least_s=SLOW_S, most_s=SLOW_S, comes_last=True)
def slow_links(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Delay the leader's traffic with peers and clients by 100 to 150 ms in each direction."""
    node = leader(cluster, rng)
    links = cluster.between([node.name], ["clients", *cluster.names])
    ms, over = rng.randint(100, 150), threading.Event()

    def delay_group_address() -> None:
        """It has its own link, which leads to this node only until another one takes over."""
        with delayed(cluster.between(["clients"], [GROUP]), ms):
            while not over.wait(_LEADER_POLL_S) and cluster.leader() in (None, node):
                pass

    with delayed(links, ms), ThreadPoolExecutor(1) as thread:
        done = thread.submit(delay_group_address)
        try:
            yield (node.name,)
        finally:
            over.set()
    done.result()


@fault("slow close", least_s=1)
def slow_close(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Delay the closing of connections, and close some after a number of bytes."""
    links = _some(_peer_links(cluster), rng)
    with (
        Toxics(links, "slow_close", streams=BOTH_WAYS, delay=rng.randint(100, 1000)),
        Toxics(links, "limit_data", streams=["upstream"], bytes=rng.randint(2_000, 50_000)),
    ):
        yield names_of(links)


@fault("reset connections", most_s=1)
def reset(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Reset the connections of some links repeatedly."""
    links = _some_of_all(cluster, rng)
    with Toxics(links, "reset_peer", timeout=rng.choice([0, 50, 200])):
        yield names_of(links)


@fault("sliced bytes", least_s=1, most_s=3)
def slices(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Deliver frames in small pieces with pauses."""
    links = _some_of_all(cluster, rng)
    with Toxics(
        links, "slicer", streams=BOTH_WAYS, average_size=400, size_variation=300, delay=100
    ):
        yield names_of(links)


@fault("frames cut in the middle", least_s=1)
def cut_frames(cluster: Cluster, rng: Random) -> Iterator[Victims]:
    """Close connections after a number of bytes, also inside a frame."""
    links = _some_of_all(cluster, rng)
    with Toxics(links, "limit_data", streams=BOTH_WAYS, bytes=rng.randint(100, 20_000)):
        yield names_of(links)
