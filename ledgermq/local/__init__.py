"""Lays out, starts, watches, kills and stops a cluster of real processes on this machine.

The commands `ledgermq` and `fast-try.sh` use it, and so can any program:

    from pathlib import Path
    from ledgermq.local import Cluster, on_free_ports

    with Cluster(on_free_ports(Path("mine"))) as cluster:    # starts, and stops at the end
        print(cluster.settings.name_server)                       # for NAMESRV_ADDR
        killed = cluster.kill_leader()                            # kill -9
        print(cluster.wait_for_leader(), "leads now")
        cluster.restart(killed.node)

All methods block; in a coroutine use `asyncio.to_thread`. `Settings` has the deployment, the ports,
the folder and additional lines of configuration. Errors are `TrialError`, with the ends of the logs
where a process has ended. The processes survive the program unless `stop` is called.

Each folder has one job. `machine` has ports and temporary folders, and `toxiproxy` that server.
`cluster` lays out, starts and watches a cluster, with or without proxies, and `faults` breaks it.
`commands` has the commands, and `chaos` the runs with a report. The checked load and the report are
in `ledgermq.tooling`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

# Imported on first use: many commands of `ledgermq` need no local cluster.
if TYPE_CHECKING:
    from .cluster import Cluster, Killed
    from .cluster.layout import Node
    from .cluster.settings import Settings, on_free_ports
    from .errors import TrialError

__all__ = ["Cluster", "Killed", "Node", "Settings", "TrialError", "on_free_ports"]

_MODULES = {
    "Cluster": "cluster",
    "Killed": "cluster",
    "Node": "cluster.layout",
    "Settings": "cluster.settings",
    "TrialError": "errors",
    "on_free_ports": "cluster.settings",
}


def __getattr__(name: str) -> object:
    if name in _MODULES:
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return __all__
