"""The elections of a broker group, put together from what its nodes remember. No I/O."""

from itertools import pairwise
from typing import NamedTuple

from .status import BrokerStatus

_KEPT_TERMS = 100


class Election(NamedTuple):
    """A change of leader.

    Attributes:
        at_ms: when the new leader began to take messages.
        without_ms: the time without a leader before it; None if no node knows it.
    """

    at_ms: int
    node: str
    term: int
    without_ms: int | None


class _Witness(NamedTuple):
    """When a node has seen a leader work; `is_over` if it no longer does."""

    first_ms: int
    last_ms: int
    is_over: bool


class Elections:
    """Collects the statuses of one group, and keeps what a node forgets when it restarts.

    No single node is enough: the new leader may have been cut off, or have just started.
    """

    def __init__(self) -> None:
        self._leaders: dict[int, str] = {}
        # By term, and by the node that reports it.
        self._witnesses: dict[int, dict[str, _Witness]] = {}
        # The term of the entries that precede those of a term.
        self._before: dict[int, int] = {}
        self._majority = 1

    def add(self, status: BrokerStatus, now_ms: int) -> None:
        """Take a node's status, which has arrived at this time."""
        self._majority = len({status.node, *status.peers}) // 2 + 1
        for node, term, first_age_ms, last_age_ms in status.leaders:
            is_over = status.term > term or status.role != "LEADER"
            seen = _Witness(now_ms - first_age_ms, now_ms - last_age_ms, is_over)
            witnesses = self._witnesses.setdefault(term, {})
            known = witnesses.get(status.node, seen)
            # A response can only be late, so the earliest time is the most exact one. A leader
            # moves its time once, when it is ready.
            if known.first_ms < seen.first_ms and (node != status.node or known.is_over):
                seen = seen._replace(first_ms=known.first_ms)
            self._leaders[term], witnesses[status.node] = node, seen
        self._before |= {t: b for b, t in pairwise(status.terms) if t in self._leaders}
        for term in sorted(self._leaders)[:-_KEPT_TERMS]:
            del self._leaders[term], self._witnesses[term]
            self._before.pop(term, None)

    def all(self) -> list[Election]:
        """Return the known elections, the newest first."""
        found = []
        previous = None
        for term, node in sorted(self._leaders.items()):
            witnesses = self._witnesses[term]
            own = witnesses.get(node)
            at_ms = own.first_ms if own else min(seen.first_ms for seen in witnesses.values())
            without_ms = None
            if (
                previous is not None
                and previous >= self._before.get(term, previous)
                and self._knows_end(previous)
            ):
                without_ms = max(0, at_ms - self._end_ms(previous))
            found.append(Election(at_ms, node, term, without_ms))
            previous = term
        return found[::-1]

    def _knows_end(self, term: int) -> bool:
        """Return whether the term's leader or a majority of the nodes has reported the term.

        A minority may have been paused before the term ended, and would report too early an end.
        """
        witnesses = self._witnesses[term]
        return self._leaders[term] in witnesses or len(witnesses) >= self._majority

    def _end_ms(self, term: int) -> int:
        """Return when a term's leader has last worked. It knows that best, if it still runs."""
        witnesses = self._witnesses[term]
        own = witnesses.get(self._leaders[term])
        return own.last_ms if own and own.is_over else max(w.last_ms for w in witnesses.values())
