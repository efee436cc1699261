"""Tells the operator what a group cannot repair by itself; `mqadmin doctor` repeats it."""

import logging

from ledgermq.dledger.member_list import configured, is_no_majority
from ledgermq.dledger.server import LogServer
from ledgermq.remoting.bodies.route import COPIED_STORE, NEEDS_BOOTSTRAP, TOO_FEW_PEERS

log = logging.getLogger(__name__)


class MemberAdvice:
    """The advice of one node.

    Attributes:
        reports: a sentence for each present problem, by its key in the runtime information.
    """

    def __init__(self, node: LogServer) -> None:
        self.reports: dict[str, str] = {}
        self._node = node

    def check(self) -> bool:
        """Update the reports and log the new ones; return whether they have changed."""
        found = {
            NEEDS_BOOTSTRAP: self._bootstrap(),
            COPIED_STORE: self._copy(),
            TOO_FEW_PEERS: self._peers(),
        }
        before, self.reports = self.reports, {key: text for key, text in found.items() if text}
        for key, text in self.reports.items():
            if text != before.get(key):
                log.error("%s", text)
        return before != self.reports

    @property
    def explains_no_leader(self) -> bool:
        """Whether a report says why the group has no leader."""
        return NEEDS_BOOTSTRAP in self.reports or COPIED_STORE in self.reports

    def _copy(self) -> str:
        core, away = self._node.core, ", ".join(self._node.members.unreachable)
        if core.leader is not None or not away or not self._node.is_unchecked_copy:
            return ""
        return (
            f"no leader: the store of {core.self_id} is a copy, which may lack acknowledged"
            f" messages, so the election needs all nodes. Start {away}. If that is not possible,"
            " restart the node with the longest log once with mqbroker --bootstrap"
        )

    def _bootstrap(self) -> str:
        core, stranded = self._node.core, self._node.ledger.stranded
        if not core.needs_operator or self._node.members.is_outdated:
            return ""
        # A removed node is not in its own list.
        places = {core.self_id: self._node.config.members[core.self_id]}
        places |= {i: (member.host, member.port) for i, member in self._node.members.now.items()}
        rest = ""
        if stranded and stranded.begin:
            rest = ". It lacks only its oldest log files, and continues with all the others"
        elif stranded and stranded.first.log_index <= self._node.ledger.marks.mark.index:
            rest = (
                f". It refuses that without --set-aside, because the group would lose the entries"
                f" {stranded.first.log_index} to {stranded.last} behind the damage"
            )
        return (
            "no leader: too many nodes of this group have an empty or damaged store. Bring their"
            " disks back, and start a node whose removal was interrupted. If that is not possible,"
            f" restart all nodes with dLegerPeers={configured(places).text}, and last"
            f" {core.self_id}, which has the longest log, once with mqbroker --bootstrap{rest}"
        )

    def _peers(self) -> str:
        config, members = self._node.config, self._node.members
        if not is_no_majority(len(config.members), len(members.voters)):
            return ""
        return (
            f"dLegerPeers of {config.raft.self_id} names {len(config.members)} of the group's"
            f" {len(members.voters)} members: after the loss of its disk, it could start a second"
            f" group. Write dLegerPeers={members.newest.text} into its file, and restart it"
        )
