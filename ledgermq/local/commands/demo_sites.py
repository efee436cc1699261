"""The command `ledgermq demo --sites`: a broker group across three sites loses the leader's site.

toxiproxy delays the links between the sites. It then drops all data of one site and closes no
connection, as after a loss of power, so the others must wait for their timeouts.
"""

import time
from collections.abc import Mapping

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import CLIENTS
from ledgermq.local.cluster.settings import link_host_problem
from ledgermq.local.cluster.temporary import temporary_cluster
from ledgermq.local.errors import TrialError
from ledgermq.local.faults.network import delayed, silent
from ledgermq.local.toxiproxy.program import find_toxiproxy
from ledgermq.tooling.load import quiet_clients

from .demo_load import median_ms, shown_load, tell

_ROUND_TRIPS_MS = {("A", "B"): 30, ("A", "C"): 60, ("B", "C"): 80}
_MEASURE_S, _FAILOVER_S = 3.0, 6.0

# The name of a site -> the ends of links in it.
Sites = Mapping[str, list[str]]


def run() -> None:
    """Run the drill on a cluster of its own, and remove it.

    Raises:
        TrialError: toxiproxy is missing, the cluster did not start, sends did not resume, or
            acknowledged messages are missing.
    """
    if problem := link_host_problem():
        raise TrialError(problem)
    program = find_toxiproxy(None, tell, may_build=True)
    quiet_clients()
    tell("Starting two name servers and three brokers behind toxiproxy ...")
    with temporary_cluster(toxiproxy=program, client_links=True, name_servers=2) as cluster:
        _drill(cluster)


def _drill(cluster: Cluster) -> None:
    """Measure three phases; the toxics stay, so the final check cannot read from the lost site."""
    first = _leader(cluster)
    second, third = (name for name in cluster.names if name != first)
    # `Cluster.leader` asks s0 first, so that name server must survive.
    sites = {"A": [first, "s1"], "B": [second, "s0", CLIENTS], "C": [third]}
    with shown_load(cluster.settings.name_server) as load:
        tell(f"In one site, a send takes {median_ms(load, _MEASURE_S):.0f} ms.")
        _separate(cluster, sites)
        latency_ms = median_ms(load, _MEASURE_S)
        tell(f"With the leader in A and the clients in B, a send takes {latency_ms:.0f} ms.")
        pace = load.measure()
        silent(cluster.between(sites["A"], sites["B"] + sites["C"]))
        tell("Site A has failed.")
        time.sleep(_FAILOVER_S)
        load.await_send(_MEASURE_S)
        pause_ms = pace.pause_s(time.monotonic()) * 1000
        latency_ms = median_ms(load, _MEASURE_S)
        site = "B" if _leader(cluster) == second else "C"
        tell(f"For {pause_ms:,.0f} ms no send was acknowledged.")
        tell(f"With the leader in {site}, a send takes {latency_ms:.0f} ms.")


def _separate(cluster: Cluster, sites: Sites) -> None:
    """Delay the links between the sites."""
    for (one, other), ms in _ROUND_TRIPS_MS.items():
        delayed(cluster.between(sites[one], sites[other]), ms // 2)
    trips = (f"{one}-{other} {ms} ms" for (one, other), ms in _ROUND_TRIPS_MS.items())
    tell(f"Now each broker has its own site. Round trips: {', '.join(trips)}.")


def _leader(cluster: Cluster) -> str:
    if (node := cluster.wait_for_leader()) is None:
        raise TrialError("The broker group has no leader.")
    return node.name
