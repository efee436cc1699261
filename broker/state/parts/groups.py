"""The consumer groups and their offsets."""

from collections.abc import Iterable, Sequence
from typing import override

from ledgermq.remoting.bodies.group import SubscriptionGroupConfig

from .base import (
    Change,
    ChangeKind,
    Entry,
    Offsets,
    Part,
    State,
    Tagged,
    slices,
)


class GroupPut(Tagged, frozen=True, tag="group.put"):
    """Create a consumer group or replace its settings."""

    config: SubscriptionGroupConfig


class GroupCreate(Tagged, frozen=True, tag="group.create"):
    """Create a consumer group unless it exists."""

    config: SubscriptionGroupConfig


class GroupDelete(Tagged, frozen=True, tag="group.delete"):
    """Delete a consumer group; its offsets only with `clean_offsets`."""

    name: str
    clean_offsets: bool


class OffsetsPut(Tagged, frozen=True, tag="offsets"):
    """Changed consumer offsets."""

    offsets: Offsets


class _Groups(Tagged, frozen=True, tag="groups"):
    rows: list[SubscriptionGroupConfig]


class _Offsets(Tagged, frozen=True, tag="offsets"):
    group: str
    topics: dict[str, dict[int, int]]


class GroupPart(Part):
    """The settings of the consumer groups."""

    OPS = GroupPut, GroupCreate, GroupDelete
    ROWS = (_Groups,)

    @override
    def apply(
        self, state: State, op: GroupPut | GroupCreate | GroupDelete, entry: Entry
    ) -> Change | None:
        if isinstance(op, GroupDelete):
            return _delete(state, op)
        name = op.config.group_name
        if isinstance(op, GroupCreate) and name in state.groups:
            return None
        if not op.config.is_exclusive:
            _drop_claims(state, name)
        state.groups[name] = op.config
        state.group_version += 1
        return Change(ChangeKind.GROUP_PUT, name)

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        return map(_Groups, slices(list(state.groups.values()), size))

    @override
    def restore(self, state: State, rows: Sequence[_Groups]) -> None:
        state.groups = {config.group_name: config for row in rows for config in row.rows}


def _drop_claims(state: State, group: str) -> None:
    if group in state.groups and state.groups[group].is_exclusive:
        state.claims = {of: client_id for of, client_id in state.claims.items() if of[0] != group}


def _delete(state: State, op: GroupDelete) -> Change | None:
    _drop_claims(state, op.name)
    had_offsets = op.clean_offsets and state.offsets.pop(op.name, None) is not None
    had_config = state.groups.pop(op.name, None) is not None
    was_barred = state.forbidden.pop(op.name, None) is not None
    was_marked = state.stale_marks.drop_group(op.name)
    if not (had_config or had_offsets or was_barred or was_marked):
        return None
    state.group_version += 1
    return Change(ChangeKind.GROUP_DELETED, op.name)


class OffsetPart(Part):
    """Drops the offsets of a topic that was deleted after the leader received them."""

    OPS = (OffsetsPut,)
    ROWS = (_Offsets,)

    @override
    def apply(self, state: State, op: OffsetsPut, entry: Entry) -> Change | None:
        changed = False
        for group, topics in op.offsets.items():
            known = state.offsets.get(group, {})
            moved = {
                topic: known.get(topic, {}) | queues
                for topic, queues in topics.items()
                if topic in state.topics and queues
            }
            if moved:
                state.offsets[group] = known | moved
                changed = True
        if not changed:
            return None
        state.offset_version += 1
        return Change(ChangeKind.OFFSETS)

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        return (
            _Offsets(group, dict(some))
            for group, topics in state.offsets.copy().items()
            for some in slices(topics.items(), size)
        )

    @override
    def restore(self, state: State, rows: Sequence[_Offsets]) -> None:
        state.offsets = {}
        for row in rows:
            state.offsets.setdefault(row.group, {}).update(row.topics)
