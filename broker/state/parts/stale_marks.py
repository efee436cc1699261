"""The marks of consumers that may hold offsets of a deleted topic; see `MarkingTopicDelete`."""

from collections.abc import Iterable, Sequence
from typing import override

from ledgermq.broker.state.stale_marks import Holder, MarkRow, StaleMarks

from .base import Change, ChangeKind, Entry, Part, State, Tagged, slices


class QueueBegin(Tagged, frozen=True, tag="queue.begin"):
    """A marked holder has begun a queue of the topic that has the creation index `created`."""

    topic: str
    created: int
    holder: Holder
    queue_id: int


class _Marks(Tagged, frozen=True, tag="stale.marks"):
    topic: str
    rows: list[MarkRow]


class StaleMarkPart(Part):
    """A dump has the topics in the order of their deletions."""

    OPS = (QueueBegin,)
    ROWS = (_Marks,)

    @override
    def apply(self, state: State, op: QueueBegin, entry: Entry) -> Change | None:
        is_current = state.created_at.get(op.topic) == op.created
        if is_current and state.stale_marks.begin(op.topic, op.holder, op.queue_id):
            return Change(ChangeKind.OFFSETS)
        return None

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        return (
            _Marks(topic, some)
            for topic, rows in state.stale_marks.rows().items()
            for some in list(slices(rows, size)) or [[]]
        )

    @override
    def restore(self, state: State, rows: Sequence[_Marks]) -> None:
        state.stale_marks = StaleMarks()
        for row in rows:
            state.stale_marks.load(row.topic, row.rows)
