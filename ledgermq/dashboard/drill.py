"""What the dashboard may do to a cluster on this machine; `ledgermq.local` implements it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

# The addresses of two brokers.
Pair = frozenset[str]


class DrillNode(NamedTuple):
    """A broker of the local cluster, also if the dashboard has never seen it run.

    Attributes:
        group: its broker name.
        node: its id in the broker group, such as "n0"; "" for a master or a slave.
        state: "runs", "paused" or "ended".
        is_restarting: a command or the dashboard restarts it now, to add toxiproxy.
        is_proxied: it reaches the other members through toxiproxy. Otherwise the first network
            fault in its group adds the proxies, which restarts the group's brokers one by one.
    """

    group: str
    node: str
    state: str
    is_restarting: bool = False
    is_proxied: bool = False


class LoadState(NamedTuple):
    """The counts of the dashboard's load; they stay after its end.

    Attributes:
        state: "runs", "checks" (it waits for the last messages) or "ended".
        received: the acknowledged messages that have arrived. The others are lost or on their way.
        problem: why the last send has failed, else "".
        untested: the broker groups that have acknowledged none of its messages.
    """

    state: str
    acknowledged: int
    received: int
    repeated: int
    lost: int
    problem: str
    untested: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DrillState:
    """The faults of the local cluster, also those that a command has caused.

    Attributes:
        nodes: the brokers by address.
        cuts: the pairs whose links a partition has cut.
        delays_ms: the delay of each slowed pair, in each direction.
        toxiproxy: its state, as that of a node; "" if the cluster has none.
        is_building: the dashboard prepares toxiproxy for the first network fault.
        load: None until the load has been started.
        has_name_server: it runs, and is not paused.
    """

    nodes: Mapping[str, DrillNode]
    cuts: frozenset[Pair] = frozenset()
    delays_ms: Mapping[Pair, int] = field(default_factory=dict)
    toxiproxy: str = ""
    is_building: bool = False
    load: LoadState | None = None
    has_name_server: bool = True

    def members(self, group: str) -> dict[str, DrillNode]:
        """Return the brokers of a group by address."""
        return {address: node for address, node in self.nodes.items() if node.group == group}

    @property
    def is_toxiproxy_away(self) -> bool:
        """Whether the cluster's toxiproxy is paused or has ended."""
        return self.toxiproxy in {"paused", "ended"}

    def lacks_links(self, group: str) -> bool:
        """Whether a group needs a toxiproxy that does not work."""
        return self.is_toxiproxy_away and any(n.is_proxied for n in self.members(group).values())


class Drill(Protocol):
    """Breaks and repairs a cluster on this machine, so that people see a failover."""

    async def state(self) -> DrillState | None:
        """Return the present faults; None while no process of the cluster runs."""
        ...

    async def do(self, what: str, address: str = "", other: str = "") -> None:
        """Cause or end a fault, and return when it is in effect.

        Args:
            what: for the broker at `address`: "kill", "pause", "resume", "start", or "isolate".
                For its links to `other`: "cut", or "slow" (by `SLOW_MS`; without `other`, all its
                links). For its broker group, or without `address` for all: "heal". For the
                cluster: "load", "stop_load" or "repair_toxiproxy".
            address: a key of `DrillState.nodes`.
            other: another one, of the same broker group.

        Raises:
            LedgerMQError: it failed; the text says why, and what to do.
        """
        ...


SLOW_MS = 400
