"""Reports the nodes of a group that have been away for a while, and what that costs."""

import logging
from collections.abc import Callable, Collection

from ledgermq.base.clock import mono_ms
from ledgermq.dledger.server import LogServer

log = logging.getLogger(__name__)

AWAY_MS = 10_000
_MOVED = (
    "{0} runs, as it connects to this node, but nothing responds at that address. Open the port, or"
    " name the new address: mqadmin replacePeer -b {1} -i {2} -p {2}-HOST:PORT"
)

_UNHEARD = (
    "this node reaches others, but none of them reaches it. They look for it at an old address, or"
    " its port in dLegerPeers is closed. Open the port, or tell them the address: mqadmin"
    " replacePeer with the same id"
)


class MissingCopies:
    """What the leader, or a node without a majority, knows about nodes that it cannot reach.

    Attributes:
        report: names them; "" if none has been away for 10 s, or if another node reports.
    """

    def __init__(self, group: str, node: LogServer, now_ms: Callable[[], int] = mono_ms) -> None:
        self.report = ""
        self._group = group
        self._node = node
        self._now_ms = now_ms
        self._since_ms: dict[str, int] = {}
        # Since when no other node has reached this one, and whether the log says so.
        self._unheard_ms: int | None = None
        self._said_unheard = False

    def check(self) -> None:
        """Update the report, and log it when it has changed; call it every few seconds."""
        now_ms, node = self._now_ms(), self._node
        self._since_ms = {m: self._since_ms.get(m, now_ms) for m in node.members.unreachable}
        away = [m for m, since_ms in self._since_ms.items() if now_ms - since_ms >= AWAY_MS]
        reports = away and (node.is_leader or not node.members.sees_majority)
        # A node that has just left counts too: the cost must be true.
        report = _describe(self._group, self._since_ms, len(node.members.voters)) if reports else ""
        if report and (moved := [m for m in node.members.misplaced if m in away]):
            report += f". {_MOVED.format(', '.join(moved), self._group, moved[0].split()[0])}"
        if report and report != self.report:
            log.warning("%s", report)
        elif self.report and not self._since_ms:
            log.info("%s: all nodes can be reached again", self._group)
        self.report = report
        self._check_own_address(now_ms)

    def _check_own_address(self, now_ms: int) -> None:
        """Log once that the others do not find this node, which reaches them."""
        if not self._node.members.is_misplaced:
            self._unheard_ms, self._said_unheard = None, False
            return
        self._unheard_ms = now_ms if self._unheard_ms is None else self._unheard_ms
        if not self._said_unheard and now_ms - self._unheard_ms >= AWAY_MS:
            self._said_unheard = True
            log.warning("%s: %s", self._group, _UNHEARD)


def _describe(group: str, away: Collection[str], voters: int) -> str:
    """Describe which nodes are away and how many more the group can lose."""
    spare = voters - len(away) - (voters // 2 + 1)
    cost = f"the group survives the loss of {spare} more"
    if spare == 0:
        cost = "if one more is lost, the group takes no messages"
    elif spare < 0:
        cost = "without a majority this node takes no messages"
    return f"{group} has lost the connection to {', '.join(away)}: {cost}"
