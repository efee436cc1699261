"""Measures the latency of a fixed load by the size of the cluster, and during routine work.

    python -m bench tail small medium large                    # only the load
    python -m bench tail small medium --scenario all           # and each routine job beside it
    python -m bench tail medium --side ledgermq --side java

The load is `load crowd`, and the work beside it `load chore`. Compare only rows of one run.
"""

from typing import NamedTuple

SIDES = {
    "ledgermq": "consumers that make the requests of Java's",
    "secured": "the same with users and TLS",
    "java": "Java's DLedger group",
}


class Size(NamedTuple):
    """A cluster's size. Each topic has 8 queues; only those with a consumer group get the load.

    Attributes:
        connections: of the consumers of all groups.
        backlog: keyed messages of 1 KiB in a further topic.
        timers: waiting timer messages.
    """

    topics: int
    groups: int
    connections: int
    backlog: int = 0
    timers: int = 0


SIZES = {
    "small": Size(1, 1, 1),
    "medium": Size(1000, 500, 1000, 300_000),
    "large": Size(10_000, 5000, 5000, 2_000_000, 1_000_000),
}
