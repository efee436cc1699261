"""The command `ledgermq demo`: sends to a fresh group while its leader is killed."""

import time

from ledgermq.compiled import describe_mode
from ledgermq.local.cluster.temporary import temporary_cluster

from .demo_load import shown_load, tell

_BEFORE_S, _AFTER_S = 4.0, 4.0


def run() -> None:
    """Run the drill on a cluster of its own, and remove it.

    Raises:
        TrialError: sends fail, acknowledged messages are missing, or the cluster did not start.
    """
    if (mode := describe_mode()) != "compiled":
        tell(f"This demo runs in {mode}.")
    tell("Starting a name server and three brokers on free ports ...")
    with temporary_cluster() as cluster, shown_load(cluster.settings.name_server) as load:
        time.sleep(_BEFORE_S)
        pace = load.measure()
        killed = cluster.kill_leader()
        tell(f"Killed the leader, {killed.node.name}, with kill -9.")
        time.sleep(_AFTER_S)
        leader = cluster.wait_for_leader()
        name, pause_ms = leader.name if leader else "no node", pace.pause_s(time.monotonic()) * 1000
        tell(f"Now {name} leads. For {pause_ms:.0f} ms no send was acknowledged.")
