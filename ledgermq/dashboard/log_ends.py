"""Chooses the entries that the picture of a group's logs shows. No I/O."""

from collections.abc import Sequence

from ledgermq.client.admin.status import BrokerStatus

COLUMNS = 16
# The picture keeps the first entry of so many terms in view, and the entry before it.
_TERM_CHANGES = 2


def shown_indexes(logs: Sequence[BrokerStatus]) -> list[int | None]:
    """Return the index of each column; None stands for entries that are left out.

    Logs may be far apart, so the columns are the end of each log, and the last changes of term.
    """
    ends = {log.last_index for log in logs if log.last_index >= 0}
    firsts = sorted({first for log in logs for first in log.terms.values()})
    wanted = [
        *sorted(ends, reverse=True),
        *(end - 1 for end in ends),
        *(first - back for first in reversed(firsts[-_TERM_CHANGES:]) for back in (0, 1)),
        *(max(ends) - back for back in range(COLUMNS if ends else 0)),
    ]
    chosen: set[int] = set()
    for index in wanted:
        if index >= 0 and len(_with_gaps(chosen | {index})) <= COLUMNS:
            chosen.add(index)
    return _with_gaps(chosen)


def _with_gaps(indexes: set[int]) -> list[int | None]:
    found: list[int | None] = []
    for index in sorted(indexes):
        found += [None, index] if found and index - 1 not in indexes else [index]
    return found


def term_at(log: BrokerStatus, index: int) -> int | None:
    """Return the term of an entry; None if the node's status does not reach back to it."""
    return max((term for term, first in log.terms.items() if first <= index), default=None)
