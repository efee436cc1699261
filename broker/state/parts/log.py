"""The log itself: its leader, its begin and its members."""

from collections.abc import Iterable, Sequence
from typing import override

from ledgermq.broker.config.log_names import REFILL
from ledgermq.dledger.member_list import MemberList, Members, decode_list

from .base import (
    Change,
    ChangeKind,
    Entry,
    MetadataError,
    Part,
    State,
    Tagged,
)


class Noop(Tagged, frozen=True, tag="noop"):
    """The first record of a leader's term, a barrier, or a list that binds other stores.

    Such a list follows the leader's id, behind a line break, here and in `Head`.
    """

    term: int
    leader: str

    @classmethod
    def binding(cls, leader: str, stores: MemberList) -> Noop:
        """Return the record of a list that differs from the one before only in its stores."""
        return cls(stores.term, _joined(leader, stores))

    @property
    def stores(self) -> MemberList | None:
        """The list in this record, if any."""
        return _split(self.leader)[1]


def _joined(leader: str, stores: MemberList | None) -> str:
    return leader if stores is None else f"{leader}\n{stores.encode()}"


def _split(text: str) -> tuple[str, MemberList | None]:
    leader, _, stores = text.partition("\n")
    return leader, decode_list(stores) if stores else None


class LogBegin(Tagged, frozen=True, tag="log.begin"):
    """Remove the entries below `index` on every replica."""

    index: int


class MembersPut(Tagged, frozen=True, tag="members"):
    """Replace the list of members. Nodes use it before its commit: `dledger/group_members.py`."""

    members: Members


class Head(Tagged, frozen=True, tag="head"):
    """The first row of a dump."""

    versions: tuple[int, int, int]
    applied: tuple[int, int]
    leader: str
    log_begin: int


class _Members(Tagged, frozen=True, tag="members"):
    newest: MemberList


class LogPart(Part):
    """Also dumps the counters of the other parts."""

    OPS = Noop, LogBegin, MembersPut
    ROWS = Head, _Members

    @override
    def apply(self, state: State, op: Noop | LogBegin | MembersPut, entry: Entry) -> Change | None:
        if isinstance(op, Noop):
            state.leader, stores = _split(op.leader)
            if stores is None:
                return Change(ChangeKind.NOOP, op.leader)
            state.stores = stores.after(state.stores)
            return Change(ChangeKind.MEMBERS)
        if isinstance(op, MembersPut):
            state.members = MemberList(*entry, op.members)
            return Change(ChangeKind.MEMBERS)
        if op.index > entry.log_index:
            raise MetadataError(
                f"metadata record {entry.log_index} lets the log begin at {op.index}, after the"
                f" record itself. {REFILL}"
            )
        if op.index <= state.log_begin:
            return None
        state.log_begin = op.index
        return Change(ChangeKind.LOG_BEGIN)

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        versions = state.topic_version, state.group_version, state.offset_version
        leader = _joined(state.leader, state.stores)
        head = Head(versions, (state.applied_index, state.applied_term), leader, state.log_begin)
        return [head] if state.members is None else [head, _Members(state.members)]

    @override
    def restore(self, state: State, rows: Sequence[Head | _Members]) -> None:
        state.members = None
        for row in rows:
            if isinstance(row, _Members):
                state.members = row.newest
            else:
                state.topic_version, state.group_version, state.offset_version = row.versions
                state.applied_index, state.applied_term = row.applied
                state.leader, state.stores = _split(row.leader)
                state.log_begin = row.log_begin
