"""Compares the calls of `send` with the log, for clients whose retries are stored once. No I/O.

Each rule yields its violations. A failed call may be stored at any time, or never.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple


class Call(NamedTuple):
    """A call of `send`, with all its retries. It began after the previous one of its key had ended.

    Attributes:
        body: only consecutive calls of one key share a body.
        position: of the record that the response names; None if the client does not report it.
    """

    key: str
    body: str
    is_acknowledged: bool
    position: int | None = None


@dataclass(slots=True)
class CallLog:
    """Calls in their order, and the bodies in one broker group's log by their position."""

    calls: list[Call] = field(default_factory=list)
    records: dict[int, str] = field(default_factory=dict)

    def successes(self) -> list[Call]:
        """Return the calls whose records cannot be mistaken for those of a failed call."""
        doubtful = {call.body for call in self.calls if not call.is_acknowledged}
        return [call for call in self.calls if call.body not in doubtful]


def own_record(log: CallLog) -> Iterator[str]:
    """Each acknowledged call has a record of its own, even if another call has the same body."""
    acknowledged = [call for call in log.calls if call.is_acknowledged]
    stored, taken = Counter(log.records.values()), set()
    for body, count in Counter(call.body for call in acknowledged).items():
        if stored[body] < count:
            yield f"{body!r}: {count} acknowledged, {stored[body]} stored"
    for _, body, _, position in acknowledged:
        if position is None:
            continue
        if log.records.get(position) != body:
            yield f"{body!r} was acknowledged at {position}, and is not stored there"
        elif position in taken:
            yield f"two calls with {body!r} were acknowledged with the one record at {position}"
        taken.add(position)


def stored_once(log: CallLog) -> Iterator[str]:
    """The retries of a successful call add no record."""
    stored = Counter(log.records.values())
    for body, count in Counter(call.body for call in log.successes()).items():
        if stored[body] > count:
            yield f"{body!r}: {count} sent, {stored[body]} stored"


def key_order_in_log(log: CallLog) -> Iterator[str]:
    """All records of a key's successful calls, copies too, are in the order of these calls."""
    calls = log.successes()
    turns = {call.body: turn for turn, call in enumerate(calls)}
    latest = defaultdict[str, int](int)
    for position, body in sorted(log.records.items()):
        if (turn := turns.get(body)) is None:
            continue
        key = calls[turn].key
        if turn < latest[key]:
            yield f"{body!r} is stored at {position}, after the later {calls[latest[key]].body!r}"
        latest[key] = max(latest[key], turn)
