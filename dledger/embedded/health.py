"""Measures the lag of the members, and describes the delays that last."""

from ledgermq.dledger.ids import NEVER_MS, NodeId
from ledgermq.dledger.server import LogServer

from .applier import Applier
from .delays import Delay
from .forwarding import tell
from .frames import Backlog

# A longer election timeout replaces it, because heartbeats are rarer then.
LATE_MS = 5000
_REPORT_MS = 250
# The most that one tick counts: a pause of this process proves nothing about the group.
_MAX_TICK_MS = 1000


class Health:
    """A follower knows its own lag, and reports it; the leader knows that of all members."""

    def __init__(self, server: LogServer, applier: Applier) -> None:
        self._server, self._applier = server, applier
        self._limit_ms = max(LATE_MS, server.core.election_min_ms)
        self._ticked_ms, self._running_ms = server.host.mono_ms(), 0
        self._reported_ms = NEVER_MS
        self._own, self._commits = Delay(self._limit_ms), Delay(self._limit_ms)
        # Leader: the delays of each follower's responses, and of its entries.
        self._followers: dict[NodeId, tuple[Delay, Delay]] = {}

    @property
    def commit(self) -> int:
        """See `Status.commit_index`."""
        return max(self._server.core.group_commit, self._applier.applied)

    @property
    def lag(self) -> dict[str, int]:
        """See `Status.lag`."""
        core, commit = self._server.core, self.commit
        found = {str(core.self_id): commit - self._applier.applied}
        for peer, follower in core.followers.items() if self._server.is_leader else ():
            found[peer] = max(commit - follower.match, 0) + (follower.unapplied or 0)
        return dict(sorted(found.items()))

    def tick(self) -> None:
        """Measure, and report to the leader."""
        server, core, now_ms = self._server, self._server.core, self._server.host.mono_ms()
        self._running_ms += min(now_ms - self._ticked_ms, _MAX_TICK_MS)
        self._ticked_ms, at_ms, commit, lag = now_ms, self._running_ms, self.commit, self.lag
        self._own.update(at_ms, self._applier.applied, commit)
        self._commits.update(at_ms, commit, core.last_index if core.leader else commit)
        known, self._followers = self._followers, {}
        for peer, follower in core.followers.items():
            delays = known.get(peer) or (Delay(self._limit_ms), Delay(self._limit_ms))
            responses, entries = self._followers[peer] = delays
            responses.update(at_ms, follower.heard_ms + core.election_min_ms // 2, now_ms)
            entries.update(at_ms, commit - lag[peer], commit)
        backlog = Backlog(max(core.commit - self._applier.applied, 0))
        if now_ms >= self._reported_ms + _REPORT_MS and tell(server, core.leader, backlog):
            self._reported_ms = now_ms

    def problems(self) -> list[str]:
        """Return a sentence for each delay that has lasted for some seconds."""
        server, core, lag = self._server, self._server.core, self.lag
        found = []
        if self._commits.is_late and (waiting := core.last_index - self.commit) > 0:
            found.append(
                f"{waiting} entries wait for their commit: no majority stores them in time. Check"
                " the disks of the nodes, and the network between them"
            )
        if self._own.is_late and (own := lag[core.self_id]):
            found.append(
                f"this node is {own} entries behind: "
                + (
                    "it is still applying them. If that lasts, make apply() faster"
                    if 2 * (core.commit - self._applier.applied) > own
                    else "it is still copying them. If that lasts, check its disk and its network"
                )
            )
        # Another sentence names the voters without a connection.
        unreachable = {*server.members.voters} - server.members.linked
        for peer in sorted(self._followers.keys() & lag.keys() - unreachable):
            responses, entries = self._followers[peer]
            if responses.is_late:
                silent_s = (server.host.mono_ms() - core.followers[peer].heard_ms) // 1000
                found.append(f"{peer} has not responded for {silent_s} s. Check its process")
            elif entries.is_late and lag[peer]:
                found.append(f"{peer} is {lag[peer]} entries behind. See its own status()")
        return found
