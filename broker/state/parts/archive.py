"""How far the archive reaches, and which messages have expired."""

from collections.abc import Iterable, Sequence
from typing import get_args, override

from ledgermq.broker.state.archive_state import ArchiveOp, ArchiveState, apply_archive_op
from ledgermq.broker.state.expiry import Expiry

from .base import (
    Change,
    ChangeKind,
    Entry,
    Part,
    State,
    Tagged,
)


class TopicExpire(Tagged, frozen=True, tag="topic.expire"):
    """Raise the first offsets of queues, unless `State.settings_index` has changed meanwhile."""

    name: str
    settings_index: int
    first_offsets: dict[int, int]


class ArchiveTrim(Tagged, frozen=True, tag="archive.trim"):
    """All archived entries before this log position have expired."""

    begin_pos: int


class _Archive(Tagged, frozen=True, tag="archive"):
    """Only present if the group has had an archive."""

    state: ArchiveState


class _Expiry(Tagged, frozen=True, tag="expiry"):
    """Only present if a topic has a retention time, or the archive was trimmed."""

    expiry: Expiry


class ArchivePart(Part):
    """Its operations are in `archive_state.py`."""

    OPS = get_args(ArchiveOp)
    ROWS = (_Archive,)

    @override
    def apply(self, state: State, op: ArchiveOp, entry: Entry) -> Change | None:
        before, state.archive = state.archive, apply_archive_op(state.archive, op)
        return None if state.archive == before else Change(ChangeKind.ARCHIVE)

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        return [] if state.archive is None else [_Archive(state.archive)]

    @override
    def restore(self, state: State, rows: Sequence[_Archive]) -> None:
        state.archive = rows[0].state if rows else None


class ExpiryPart(Part):
    """The retention times themselves change with the topics."""

    OPS = TopicExpire, ArchiveTrim
    ROWS = (_Expiry,)

    @override
    def apply(self, state: State, op: TopicExpire | ArchiveTrim, entry: Entry) -> Change | None:
        if isinstance(op, ArchiveTrim):
            state.expiry.begin_pos = max(state.expiry.begin_pos, op.begin_pos)
            return Change(ChangeKind.ARCHIVE)
        if op.settings_index != state.settings_index(op.name):
            return None
        state.expiry.expire(op.name, op.settings_index, op.first_offsets)
        return Change(ChangeKind.TOPIC_EXPIRED, op.name)

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        return [] if state.expiry == Expiry() else [_Expiry(state.expiry.copy())]

    @override
    def restore(self, state: State, rows: Sequence[_Expiry]) -> None:
        expiry = rows[0].expiry if rows else Expiry()
        state.expiry.topics, state.expiry.begin_pos = expiry.topics, expiry.begin_pos
