"""The key of a consumer offset, and offsets in one flat map."""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from .parts.base import Offsets

# (group, topic, queue id) -> next offset to read.
FlatOffsets = dict[tuple[str, str, int], int]


class GroupQueue(NamedTuple):
    """A queue as one consumer group reads it."""

    group: str
    topic: str
    queue_id: int


def only(
    ids: range, table: Iterable[tuple[str, dict[int, int]]]
) -> Iterator[tuple[str, dict[int, int]] | None]:
    """Yield the part of each entry that has these ids; None if it is empty, for a short step."""
    start, stop = ids.start, ids.stop
    for name, rows in table:
        kept = {n: value for n, value in rows.items() if start <= n < stop}
        yield (name, kept) if kept else None


def flat(offsets: Offsets) -> FlatOffsets:
    """The offsets of `Metadata`."""
    return {
        (group, topic, queue_id): offset
        for group, topics in offsets.items()
        for topic, queues in topics.items()
        for queue_id, offset in queues.items()
    }


def nested(offsets: Mapping[tuple[str, str, int], int]) -> Offsets:
    """The reverse of `flat`."""
    found: Offsets = {}
    for (group, topic, queue_id), offset in offsets.items():
        found.setdefault(group, {}).setdefault(topic, {})[queue_id] = offset
    return found


def from_table(table: Mapping[str, Mapping[int, int]]) -> FlatOffsets:
    """The offsets of a `ConsumerOffsetTable`; upstream's -1 means that a group has not read yet."""
    found: FlatOffsets = {}
    for key, queues in table.items():
        topic, _, group = key.partition("@")
        found |= {(group, topic, queue): offset for queue, offset in queues.items() if offset >= 0}
    return found


def to_table(offsets: Mapping[tuple[str, str, int], int]) -> dict[str, dict[int, int]]:
    """The reverse of `from_table`."""
    found: dict[str, dict[int, int]] = {}
    for (group, topic, queue_id), offset in offsets.items():
        found.setdefault(f"{topic}@{group}", {})[queue_id] = offset
    return found
