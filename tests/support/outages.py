"""Compares the outages that the dashboard shows with the pauses of a sender."""

from itertools import pairwise

TOLERANCE_MS = 500
# Below the election timeout, a leader that survives has had no outage.
_OUTAGE_MS = 1200
# A leader that works for less than this between two faults may end without a report.
_BRIEF_MS = 600
# The page shows whole seconds, and may date an outage's end a little after the sender does.
_LATEST_MS = 500 + 100


def check_outages(
    acks_ms: list[int], shown: list[tuple[int, int | None]], delay_ms: int = 0
) -> None:
    """Check the end and the length of each outage against the times of the acknowledgements.

    Behind links with `delay_ms` in each direction, a send takes a round trip without any outage,
    also after a new leader's first commit.
    """
    trip_ms = 2 * delay_ms
    shown = [(at_ms, length_ms) for at_ms, length_ms in shown if at_ms > acks_ms[0]]
    episodes: list[list[tuple[int, int]]] = []
    for begin_ms, end_ms in pairwise(acks_ms):
        if end_ms - begin_ms > TOLERANCE_MS // 2:
            if not episodes or begin_ms - episodes[-1][-1][1] > _BRIEF_MS:
                episodes.append([])
            episodes[-1].append((begin_ms, end_ms))
    for pauses in episodes:
        begin_ms, end_ms = pauses[0][0], pauses[-1][1]
        own = [one for one in shown if begin_ms < one[0] <= end_ms + _LATEST_MS]
        shown = [one for one in shown if one not in own]
        assert all(length_ms is not None for _, length_ms in own), (pauses, own)
        total_ms = sum(length_ms or 0 for _, length_ms in own)
        shortest_ms = _OUTAGE_MS * (len(own) < len(pauses))
        lengths_ms = [end - begin - trip_ms for begin, end in pauses]
        least_ms = sum(length_ms for length_ms in lengths_ms if length_ms > shortest_ms)
        assert least_ms - TOLERANCE_MS <= total_ms <= end_ms - begin_ms + TOLERANCE_MS, (
            pauses,
            own,
        )
    assert all(length_ms is not None and length_ms <= TOLERANCE_MS for _, length_ms in shown), shown
