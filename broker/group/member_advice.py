"""Tells the operator what a group cannot repair by itself; `mqadmin doctor` repeats it."""

import logging

from ledgermq.dledger import advice
from ledgermq.dledger.server import LogServer
from ledgermq.remoting.bodies.route import (
    COPIED_STORE,
    DELAYED_ELECTION,
    NEEDS_BOOTSTRAP,
    OLD_MEMBERS,
    TOO_FEW_PEERS,
)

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
            NEEDS_BOOTSTRAP: advice.about_bootstrap(self._node),
            COPIED_STORE: advice.about_copy(self._node),
            DELAYED_ELECTION: advice.about_wait(self._node),
            OLD_MEMBERS: advice.about_releases(self._node),
            TOO_FEW_PEERS: advice.about_peers(self._node),
        }
        before, self.reports = self.reports, {key: text for key, text in found.items() if text}
        for key, text in self.reports.items():
            if text != before.get(key):
                log.error("%s", text)
        return before != self.reports

    @property
    def explains_no_leader(self) -> bool:
        """Whether a report says why the group has no leader."""
        return bool(self.reports.keys() - {TOO_FEW_PEERS})
