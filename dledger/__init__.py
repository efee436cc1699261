"""A replicated log, and a replicated state machine, inside your own asyncio program.

    peers = {"a": "127.0.0.1:7001", "b": "127.0.0.1:7002", "c": "127.0.0.1:7003"}
    async with Node("a", peers, "data/a") as node:
        index = await node.append(b"hello")

docs/raft.md is the guide. Only the names in `__all__` are public; all submodules are private. They
hold a sans-IO Raft core, its store and the shell that runs both, which the broker uses too.
"""

from importlib import import_module
from typing import TYPE_CHECKING

# Imported on first use: the broker does not need them.
if TYPE_CHECKING:
    from .embedded.errors import (
        Compacted,
        DiskFull,
        NodeError,
        NodeStopped,
        NotLeader,
        OutcomeUnknown,
        Rejected,
        Unavailable,
        UsageError,
    )
    from .embedded.node import Node
    from .embedded.values import Entry, StateMachine, Status, Tls

__all__ = [
    "Compacted",
    "DiskFull",
    "Entry",
    "Node",
    "NodeError",
    "NodeStopped",
    "NotLeader",
    "OutcomeUnknown",
    "Rejected",
    "StateMachine",
    "Status",
    "Tls",
    "Unavailable",
    "UsageError",
]

_MODULES = {"Node": "node"} | dict.fromkeys(("Entry", "StateMachine", "Status", "Tls"), "values")

if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> object:
        if name in __all__:
            module = _MODULES.get(name, "errors")
            return getattr(import_module(f"{__name__}.embedded.{module}"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return __all__
