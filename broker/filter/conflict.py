"""Finds the messages that one member of a consumer group skips, and another one wants. No I/O."""

from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Final, NamedTuple
from zlib import crc32

from ledgermq.base.errors import PeerError
from ledgermq.remoting.message import PropertyName, java_hash

from .sql import Filter, compile_filter

# A member's filter in a comparable form: its tags, the text of its SQL92 filter, or `ALL`.
Selector = frozenset[str] | str
ALL: Final[Selector] = ""
NOTHING: Final[Selector] = frozenset()
HASHES: Final = 1 << 20


@lru_cache(maxsize=4096)
def selector_of(expression: str | None, kind: str | None) -> Selector:
    """Return the selector for a subscription's text and expression type."""
    text = (expression or "").strip()
    if (kind or "TAG").upper() != "TAG":
        return text
    tags = frozenset(filter(None, map(str.strip, text.split("||"))))
    return tags if tags and "*" not in tags else ALL


@lru_cache(maxsize=4096)
def hash_of(selector: Selector) -> int:
    """Return the number by which stored rows name a filter; it is above 0 and below `HASHES`."""
    text = repr(selector if isinstance(selector, str) else sorted(selector))
    return crc32(text.encode()) % (HASHES - 1) + 1


def _compiled(selector: Selector) -> Filter:
    if isinstance(selector, frozenset):
        return Filter(lambda properties: properties.get(PropertyName.TAGS) in selector, 1)
    try:
        return compile_filter(selector) if selector else Filter(lambda _: True, 0)
    except PeerError:  # such a member gets no message
        return _compiled(NOTHING)


class Foreign(NamedTuple):
    """The verdict on a foreign message.

    Attributes:
        is_awaited: it must wait for a member that wants it.
        unwanted_by: the narrowest filter of a member that does not want it.
        is_typical: no foreign message of this reader is awaited, or passes that filter.
    """

    is_awaited: bool
    unwanted_by: Selector | None
    is_typical: bool


class Conflict(NamedTuple):
    """What a reader would skip although another member wants it: the *foreign* messages.

    Attributes:
        judge: takes the properties of a message; None: it is not foreign.
        comparisons: the cost of that; see `Filter`.
        codes: the tags codes that they can have; None: any.
    """

    judge: Callable[[Mapping[str, str]], Foreign | None]
    comparisons: int
    codes: Collection[int] | None = None


@lru_cache(maxsize=256)
def conflict_of(
    own: frozenset[Selector], every: frozenset[Selector], awaited: frozenset[Selector]
) -> Conflict | None:
    """Compare a reader that gets what passes all `own` selectors with those of `every` member."""
    others = [other for other in every if not all(includes(one, other) for one in own)]
    if not others:
        return None
    mine, theirs = list(map(_compiled, own)), list(map(_compiled, others))
    by_width = sorted(every, key=lambda s: (s in others, isinstance(s, str), len(s), sorted(s)))

    def judge(properties: Mapping[str, str]) -> Foreign | None:
        if all(one.matches(properties) for one in mine):
            return None
        wanting = {s for s, one in zip(others, theirs, strict=True) if one.matches(properties)}
        if not wanting:
            return None
        unwanted_by = next((one for one in by_width if one not in wanting), None)
        is_typical = unwanted_by not in others and awaited.isdisjoint(others)
        return Foreign(not awaited.isdisjoint(wanting), unwanted_by, is_typical)

    codes = None
    if all(isinstance(other, frozenset) for other in others):
        tags = {tag for other in others for tag in other}
        codes = {java_hash(t) for t in tags if not all(includes(s, frozenset([t])) for s in own)}
    return Conflict(judge, sum(one.comparisons for one in mine + theirs), codes)


def includes(wide: Selector, narrow: Selector) -> bool:
    """Whether all messages that pass `narrow` are known to pass `wide`."""
    if isinstance(wide, frozenset) and isinstance(narrow, frozenset):
        return wide >= narrow
    return wide in (ALL, narrow)


def conflict_of_retries(by_topic: Mapping[str, Conflict]) -> Conflict | None:
    """Return the conflict in a retry topic, which has the messages of all these topics."""

    def judge(properties: Mapping[str, str]) -> Foreign | None:
        conflict = by_topic.get(properties.get(PropertyName.RETRY_TOPIC, ""))
        return conflict.judge(properties) if conflict else None

    costs = [conflict.comparisons for conflict in by_topic.values()]
    return Conflict(judge, max(costs)) if costs else None
