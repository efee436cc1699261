"""The status keys that describe a node's recent past: peers, terms, commits and drops."""

from ledgermq.base.net.addresses import join_address
from ledgermq.dledger.history import KEPT
from ledgermq.dledger.server import LogServer
from ledgermq.remoting.bodies import route


def recent_state(node: LogServer) -> dict[str, str]:
    """Return the keys. Times are ages, so that a reader needs no common clock."""
    now_ms, history = node.host.mono_ms(), node.history
    ends_ms = {period.term: period.last_ms for period in history.periods}
    rows = {
        route.HEARD: [f"{peer}:{now_ms - ms}" for peer, ms in sorted(node.heard_ms.items())],
        route.REACHED_AT: [f"{peer}-{join_address(*at)}" for peer, at in node.reached_at.items()],
        route.TERMS: [f"{term}:{first}" for term, first in node.core.log.last_terms(KEPT).items()],
        route.LEADERS: [
            f"{known.node}:{known.term}:{now_ms - known.first_ms}:"
            f"{now_ms - max(known.first_ms, ends_ms.get(known.term, 0))}"
            for known in history.leaders
        ],
        route.PERIODS: [
            f"{p.leader}:{p.term}:{p.number}:{p.index}:{now_ms - p.first_ms}:{now_ms - p.last_ms}:"
            f"{-1 if p.commit_ms is None else now_ms - p.commit_ms}"
            for p in history.periods
        ],
        route.DROPS: [f"{now_ms - ms}:{count}" for ms, count in history.drops],
        route.DROPPED_ENTRIES: [str(history.dropped_entries)],
    }
    return {key: " ".join(row) for key, row in rows.items()}
