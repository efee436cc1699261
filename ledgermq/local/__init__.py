"""Lays out, starts, watches, kills and stops a cluster of real processes on this machine.

The commands `ledgermq` and `fast-try.sh` use it, and so can any program:

    from pathlib import Path
    from ledgermq.local import Cluster, on_free_ports

    with Cluster(on_free_ports(Path("/tmp/mine"))) as cluster:    # starts, and stops at the end
        print(cluster.settings.name_server)                       # for NAMESRV_ADDR
        killed = cluster.kill_leader()                            # kill -9
        print(cluster.wait_for_leader(), "leads now")
        cluster.restart(killed.node)

All methods block; in a coroutine use `asyncio.to_thread`. `Settings` has the deployment, the ports,
the folder and additional lines of configuration. Errors are `TrialError`, with the ends of the logs
where a process has ended. The processes survive the program unless `stop` is called.

Modules: `settings` and `layout` say what belongs to a cluster, `confs` writes its configuration
files, `ports` and `processes` look at this machine, `name_server` asks who leads, `cluster` starts
and stops, `removal` removes data, `keeper` ends temporary clusters with their program. `chaos`
injects faults.
"""

from .cluster import Cluster, Killed
from .errors import TrialError
from .layout import Node
from .settings import Settings, on_free_ports

__all__ = ["Cluster", "Killed", "Node", "Settings", "TrialError", "on_free_ports"]
