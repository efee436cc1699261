"""The command `ledgermq demo`: sends to a fresh group while its leader is killed."""

import asyncio

from ledgermq.compiled import describe_mode

from .cluster import Cluster
from .demo_load import checked_load, tell
from .keeper import temporary_cluster

_BEFORE_S, _AFTER_S = 4.0, 4.0


def run() -> None:
    """Run the drill on a cluster of its own, and remove it.

    Raises:
        TrialError: sends fail, acknowledged messages are missing, or the cluster did not start.
    """
    if (mode := describe_mode()) != "compiled":
        tell(f"This demo runs in {mode}.")
    tell("Starting a name server and three brokers on free ports ...")
    with temporary_cluster() as cluster:
        asyncio.run(_drill(cluster))


async def _drill(cluster: Cluster) -> None:
    async with checked_load(cluster.settings.name_server) as senders:
        await asyncio.sleep(_BEFORE_S)
        senders.start_watch()
        killed = await asyncio.to_thread(cluster.kill_leader)
        tell(f"Killed the leader, {killed.node.name}, with kill -9.")
        await asyncio.sleep(_AFTER_S)
        leader = await asyncio.to_thread(cluster.wait_for_leader)
        name = leader.name if leader else "no node"
        tell(f"Now {name} leads. For {senders.longest_ms} ms no send was acknowledged.")
