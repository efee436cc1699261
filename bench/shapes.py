"""Data types of the table: loads, rows that compare their values, and groups of both."""

from dataclasses import dataclass
from typing import Literal

Kind = Literal[
    "send", "flow", "fleet", "backlog", "failover", "outages", "start", "memory", "archive"
]
Metric = str

# These kinds measure a start or a fresh cluster, or leave a damaged one behind.
_NEED_OWN_START = {"failover", "outages", "start", "memory", "archive"}


@dataclass(frozen=True, slots=True)
class Load:
    """One workload for a running cluster.

    Attributes:
        name: unique in its group.
        kind: selects the function in `measures.py`.
        connections: connections of the load generator.
        in_flight: unanswered sends per connection.
        size: bytes of a body.
        batch: messages per request.
        topics: number of topics of a fleet.
        queues: queues per topic.
        rate: messages/s that a flow or a fleet sends; 0: as many as possible.
        count: messages to read, or in the log; limit of a flow; or number of failovers.
        graceful: end the leader with SIGTERM instead of SIGKILL.
        groups: consumer groups of a flow.
        variant: how a flow sends or consumes; see `load/flow_*.go` and `load/fleet.go`.
        at_follower: the sends of a flow enter at a follower.
        fifo: the topics and groups of a fleet are ordered.
        idle: the consumers of a fleet only wait; each second counts as a message.
    """

    name: str
    kind: Kind = "send"
    connections: int = 1
    in_flight: int = 1
    size: int = 128
    batch: int = 1
    topics: int = 1
    queues: int = 8
    rate: int = 0
    count: int = 0
    graceful: bool = False
    groups: int = 1
    variant: str = ""
    at_follower: bool = False
    fifo: bool = False
    idle: bool = False


@dataclass(frozen=True, slots=True)
class Row:
    """One comparison.

    Attributes:
        name: unique.
        group: name of its group.
        load: load of our side.
        metric: the value that is compared.
        ours: our side.
        theirs: the other side; None: our value itself is compared with the bar.
        their_load: load of the other side, if different.
        bar: required median; None: only for information.
        aim: desired median.
        at_most: whether smaller values are better.
        subtracts: the bar is for ours minus theirs, instead of their ratio.
        detailed: the table also shows throughput and latencies of both sides.
    """

    name: str
    group: str
    load: str
    metric: Metric
    ours: str
    theirs: str | None
    their_load: str = ""
    bar: float | None = None
    aim: float | None = None
    at_most: bool = False
    subtracts: bool = False
    detailed: bool = False

    @property
    def compared_load(self) -> str:
        """Name of the load on the other side."""
        return self.their_load or self.load

    def needs(self) -> set[tuple[str, str]]:
        """Return the required pairs of (side, load)."""
        wanted = {(self.ours, self.load)}
        if self.theirs is not None:
            wanted.add((self.theirs, self.compared_load))
        return wanted


@dataclass(frozen=True, slots=True)
class Group:
    """Loads that run one after the other on each start of each side."""

    name: str
    sides: tuple[str, ...]
    loads: tuple[Load, ...]
    rows: tuple[Row, ...]

    @property
    def shares_starts(self) -> bool:
        """Whether its loads can repeat on one start, between those of other groups."""
        return all(load.kind not in _NEED_OWN_START for load in self.loads)

    def loads_of(self, side: str) -> list[Load]:
        """Return the loads that a side has to run, in order."""
        needed = {load for row in self.rows for s, load in row.needs() if s == side}
        return [load for load in self.loads if load.name in needed]
