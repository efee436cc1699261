"""A bootstrap: the group continues with this node's log, unless another one is longer.

Each node reports the end of its log in its reply to a HELLO; see `rpc/report.py`.
"""

import logging
from collections.abc import Callable, Iterable

from ledgermq.base.net.addresses import join_address
from ledgermq.base.replaced_stores import FAR_TERMS

from .errors import CallerError
from .ids import NONE, NodeId
from .raft.core import RaftCore
from .raft.events import Bootstrap, Event
from .rpc.report import Report

log = logging.getLogger(__name__)


class LogComparison:
    """Compares this node's log with that of each node it reaches, until the group has a leader.

    Attributes:
        is_refused: another node forbids the bootstrap.
    """

    def __init__(
        self,
        core: RaftCore,
        step: Callable[[Event], None],
        stop: Callable[[Exception], None],
        lacked: range = range(0),
        *,
        is_early: bool = False,
    ) -> None:
        """`lacked` are the entries before this log's begin that the group may still need.

        Their files are missing, or a full disk has removed them early (`is_early`).
        """
        self._core, self._step, self._stop = core, step, stop
        self._lacked, self._is_early, self._names = lacked, is_early, core.names
        self.is_refused = False
        # Why each node forbids the bootstrap, with its log's end for their order.
        self._objections: dict[NodeId, tuple[int, int, str]] = {}
        self._compared = {core.self_id}
        self._gives_way = self._is_decided = False

    def on_report(self, peer: NodeId, address: tuple[str, int], end: Report) -> None:
        """Compare the log of a node that has replied to a HELLO."""
        if self._is_decided and (not self._core.bootstraps or self._core.leader is not None):
            return
        self._compared.add(peer)
        # The present end: this node may have led already, and given entries to the other one.
        own, node = Report.of(self._core, has_bootstrap=True), f"{peer} at {join_address(*address)}"
        theirs, ours = (end.term, end.index), (own.term, own.index)
        has_older = max(end.begin, self._lacked.start) < min(end.index + 1, self._lacked.stop)
        if theirs <= ours and not has_older:
            return
        if theirs < ours:
            reason = (
                f"{node} has old log files that this node lacks, but a shorter log ({end}) than"
                f" this node ({own}). To keep those files' {self._names.entries} instead of the"
                f" newest ones, restart {peer} with {self._names.recover}, and {self._names.force}"
            )
            self._objections[peer] = (end.term, end.index, reason)
        elif end.has_bootstrap:
            log.warning("%s has %s too, and a longer log: it may lead", node, self._names.recover)
            self._gives_way = True
        elif end.term >= own.term + FAR_TERMS and self._core.is_copy:
            log.warning("%s has been bootstrapped already: this copy joins it", node)
            self._gives_way = True
        else:
            what = f"a longer log ({end}) than this node ({own})"
            if theirs == ours:
                what = "old log files that this node lacks"
            reason = (
                f"{node} has {what}. Start this node without {self._names.recover}. If no leader"
                f" is elected, restart {peer} with it, and then each node that refuses {peer}"
            )
            self._objections[peer] = (end.term, end.index, reason)
        if self._is_decided:
            try:
                self.decide(())
            except CallerError as e:
                self._stop(e)

    def decide(self, members: Iterable[NodeId]) -> None:
        """Let the core bootstrap; call it when all `members` that can be reached have replied.

        Raises:
            CallerError: one of them has, or may have, a longer log.
        """
        self._is_decided, names = True, self._names
        if self._objections:
            self.is_refused = True
            *_, reason = max(self._objections.values())
            raise CallerError(
                f"{names.recover} is refused: {reason}. To lose the {names.entries} that only the"
                f" other node has, {names.force}, and start that node with another {names.folder}"
            )
        if self._is_early and not self._gives_way:
            self.is_refused = True
            others = ", ".join(sorted({*members} - {self._core.self_id})) or "another node"
            raise CallerError(
                f"{names.recover} is refused: this node has removed log files on a full disk before"
                f" it had the copies of their kept and delayed {names.entries}. Use the longest log"
                f" of {others}, or a backup. To lose those {names.entries}, {names.force}"
            )
        if missing := ", ".join(sorted({*members} - self._compared)):
            if self._core.last_index == NONE and not self._gives_way:
                raise CallerError(
                    f"{names.recover} is refused: this node's log is empty, and {missing} cannot be"
                    f" reached. Start the node with the longest log with {names.recover}. To start"
                    f" a new, empty group, {names.force}"
                )
            log.warning("%s: %s that only %s has are lost", names.recover, names.entries, missing)
        self._step(Bootstrap(is_allowed=not self._gives_way))
