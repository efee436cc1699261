"""The order in which a consumer group's filters for a topic have appeared. No I/O.

A deploy brings a newer filter, and the members with the older one then leave. So by default only
the older ones wait: a canary that drops a tag does not wait for the members that still want it.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from .conflict import ALL, HASHES, NOTHING, Selector, hash_of

# The members with older filters wait for a new one for this time.
NEW_MS: Final = 600_000


class Age(NamedTuple):
    """A filter's `hash_of`, and when its first member has asked for a message, in s since 1970."""

    since_s: int
    hashed: int

    @property
    def row(self) -> int:
        """The stored form."""
        return self.since_s * HASHES + self.hashed


def ages_in(rows: Iterable[int | None]) -> list[Age]:
    """Decode the stored rows, the oldest filter first."""
    return [Age(*divmod(row, HASHES)) for row in rows if row]


def updated(
    ages: Sequence[Age], asking: Sequence[Selector], running: Collection[int], now_ms: int
) -> list[Age]:
    """Return the ages after a change of the members.

    Args:
        asking: the filters whose members ask for messages, in the order of their joins.
        running: the hashes of all filters that may still have a member.
    """
    kept = [age for age in ages if age.hashed in running]
    if not kept and list(asking) == [ALL]:
        return []  # the usual consumer group needs no row, because no filter is wider
    known = {age.hashed for age in kept}
    return kept + [Age(now_ms // 1000, h) for h in map(hash_of, asking) if h not in known]


def is_new(age: Age, now_ms: int) -> bool:
    """Whether older members still wait; a step of the clock must not prolong that for ever."""
    return abs(now_ms - age.since_s * 1000) < NEW_MS


def awaited_by(
    own: Collection[Selector], ages: Sequence[Age], known: Mapping[int, Selector], now_ms: int
) -> frozenset[Selector]:
    """Return the filters for which a reader waits; one that is not `known` may want everything.

    A reader with `NOTHING` has not named its filter, and counts as the oldest one.
    """
    hashes = {hash_of(one) for one in own if one != ALL}
    places = (n for n, age in enumerate(ages) if age.hashed in hashes)
    newer = ages[1 if NOTHING in own else next(places, len(ages)) + 1 :]
    return frozenset(known.get(age.hashed, ALL) for age in newer if is_new(age, now_ms))
