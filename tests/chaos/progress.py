"""Requires progress during a fault, whenever the fault leaves a healthy majority.

Such a fault is repaired only after sends have succeeded under it. So a busy machine makes the fault
last longer, and only a group that is stuck fails the run.
"""

from collections.abc import Callable, Sequence
from typing import override

from ledgermq.local.chaos.catalogue.faults import Kind, Victims
from ledgermq.local.chaos.catalogue.nemesis import Nemesis
from ledgermq.remoting.bodies.route import NO_VOTE

from . import relayed
from .faults_machine import CLOCK_STEP

# More than the workload has in flight when a fault begins.
ANSWERS = 100
HARMLESS = {"name server forgets", CLOCK_STEP, *relayed.FAULTS}
# Each of their victims is a sick node.
OF_NODES = {
    *("kill the leader", "kill a follower", "kill some at random", "kill all", "lost store"),
    *("pause the leader", "pause a follower", "slow disk", "full disk", "read-only disk"),
    *("SIGTERM of the leader", "SIGTERM of a follower", "restart of all"),
    *("leader cut off from its peers", "follower cut off from its peers", "halves"),
    *("slow the leader", "slow links of the leader"),
}
# Their victims are the links of one node.
OF_LINKS = {
    "leader receives nothing from peers",
    "peers receive nothing from the leader",
    "bandwidth limit",
}


def has_healthy_majority(nodes: int, without_vote: set[str], faults: dict[str, Victims]) -> bool:
    """Whether a majority of the nodes is certainly healthy, and in reach of the clients."""
    sick, unnamed = set(without_vote), 0
    for kind, victims in faults.items():
        if kind in OF_NODES:
            sick.update(victims)
        elif kind in OF_LINKS:
            unnamed += 1
        elif kind == "bridge":
            unnamed += nodes // 2
        elif kind not in HARMLESS:
            return False
    return len(sick) + unnamed < nodes / 2


class ProgressNemesis(Nemesis):
    """Holds each fault that leaves a healthy majority until that majority has stored messages."""

    def add_relay_faults(self, kinds: Sequence[str] | None) -> None:
        """Also draw the faults of the relay, or those of them that `kinds` names."""
        self._kinds += [k for k in relayed.FAULTS.values() if kinds is None or k.name in kinds]

    @override
    def bring(
        self, kinds: Sequence[Kind], tell: Callable[[int, str], None] = lambda _n, _what: None
    ) -> None:
        field = self._cluster
        # After a lost store, a node may have the log, but no vote yet.
        self._without_vote = {n.name for n in field.brokers if NO_VOTE in field.status(n)}
        super().bring(kinds, tell)

    @override
    def _hold(self, faults: dict[str, Victims], hold_s: float) -> None:
        answers = self._record.answers_ns
        enough = len(answers) + ANSWERS
        super()._hold(faults, hold_s)
        if has_healthy_majority(len(self._cluster.brokers), self._without_vote, faults):
            during = " and ".join(faults)
            self._wait(lambda: len(answers) >= enough, f"No sends during {during}")
