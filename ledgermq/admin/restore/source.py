"""Finds the topic to restore in the archives of all broker groups."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ledgermq.broker.archive.archived_log import ArchivedLog, Extent
from ledgermq.broker.archive.past_state import (
    PastState,
    deletions,
    holes,
    index_before,
    lacks_entries,
    last_index,
    state_at,
)
from ledgermq.client.errors import AdminError

# One command deletes a topic at all groups within this time, by their clocks.
_ONE_DELETION_MS: Final = 60_000


class Moment(NamedTuple):
    """The states of the broker groups, by name, just before a time in ms since 1970."""

    time_ms: int
    states: dict[str, PastState]


class _Deletion(NamedTuple):
    time_ms: int
    broker: str
    before: PastState


async def at_time(logs: Mapping[str, ArchivedLog], time_ms: int) -> Moment:
    """Return the states at a time, of the groups that existed then."""
    indexes = {name: await index_before(log, time_ms) for name, log in logs.items()}
    return Moment(time_ms, {n: await state_at(logs[n], i) for n, i in indexes.items() if i >= 0})


async def at_end(log: ArchivedLog) -> PastState:
    """Return the newest state in a group's archive."""
    return await state_at(log, last_index(log))


async def before_deletion(logs: Mapping[str, ArchivedLog], topic: str, expired_ms: int) -> Moment:
    """Return the states just before a topic's last deletion after `expired_ms`.

    The deletion of a topic that never had a message does not count, nor that of an unfinished
    restore. Each group has deleted the topic at its own time.

    Raises:
        AdminError: the archives have no such deletion.
    """
    extents = [(name, extent) for name, log in logs.items() for extent in log.extents]
    extents.sort(key=lambda one: (one[1].name.detail, one[1].last), reverse=True)
    after_holes = {
        name: {
            after: first
            for after, first in holes(log).items()
            if _is_restorable(log, after.first - 1)
        }
        for name, log in logs.items()
    }
    found: list[_Deletion] = []
    last: _Deletion | None = None
    for name, extent in extents:
        if last and extent.name.detail < last.time_ms - _ONE_DELETION_MS:
            break
        if last and last.broker == name:
            continue
        new = await _deletions_in(name, logs[name], extent, topic, expired_ms)
        found += new
        for deletion in new:
            if (last is None or deletion.time_ms > last.time_ms) and await _counts(deletion, topic):
                last = deletion
        hole = after_holes[name].get(extent)
        if hole and (last is None or await index_before(logs[name], last.time_ms) < extent.first):
            raise lacks_entries(logs[name], hole)  # it may have a later deletion
    if last is None:
        raise AdminError(
            f"the archive has no deletion of a topic {topic} with messages",
            "Check its spelling. To restore it from a time at which it existed, add --until TIME",
        )
    earliest_ms = max(last.time_ms - _ONE_DELETION_MS, last.before.created_ms.get(topic, 0))
    same = [d for d in found if earliest_ms <= d.time_ms <= last.time_ms + _ONE_DELETION_MS]
    same.sort(key=lambda deletion: abs(deletion.time_ms - last.time_ms), reverse=True)
    states = {deletion.broker: deletion.before for deletion in (*same, last)}
    others = await at_time({n: log for n, log in logs.items() if n not in states}, last.time_ms)
    return Moment(last.time_ms, others.states | states)


async def _deletions_in(
    name: str, log: ArchivedLog, extent: Extent, topic: str, expired_ms: int
) -> list[_Deletion]:
    """Return the deletions in an extent that had an effect."""
    if not _is_restorable(log, extent.last) and extent.name.detail <= expired_ms:
        return []
    places = await deletions(log, extent, topic)
    found = [_Deletion(ms, name, await state_at(log, index - 1)) for index, ms in places]
    return [deletion for deletion in found if topic in deletion.before.metadata.topics]


def _is_restorable(log: ArchivedLog, index: int) -> bool:
    """Whether an entry comes after the oldest snapshot, so that the archive must have it."""
    return not log.snapshots or index > log.snapshots[-1].last_index


async def _counts(deletion: _Deletion, topic: str) -> bool:
    """Whether the deleted topic had a message, and was not an unfinished restore."""
    state = deletion.before
    if state.metadata.topics[topic].is_restoring:
        return False
    created = state.metadata.creation_index(topic) or 0
    if created <= state.snapshot_index and any(
        r.topic == topic and r.max_offset for r in state.rows
    ):
        return True
    for extent in state.log.extents:
        if extent.last > max(created, state.snapshot_index) and extent.first <= state.index:
            blocks = (await state.log.contents(extent, topic)).blocks
            firsts = [located.block.first_index for located in blocks]
            if own := [index for index in firsts if created <= index <= state.index]:
                return await _was_open(state, topic, max(min(own), state.snapshot_index))
    return False


async def _was_open(state: PastState, topic: str, index: int) -> bool:
    """A restore by 0.2.0 has no attribute, but it stores its first message at permission 0."""
    if state.metadata.topics[topic].perm:
        return True
    return bool((await state_at(state.log, index)).metadata.topics[topic].perm)
