"""Decides into which queues the archived messages go, and where the cuts are. No I/O.

Each queue keeps its broker group and its id, so later messages of a key follow the restored ones.
The queues of a group that has retired since become further read queues of another one.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.layout import Cut, Phase, TopicLayout
from ledgermq.remoting.bodies.registration import TopicConfig


class Queue(NamedTuple):
    """A queue of the archived topic, or of the restored one."""

    broker: str
    queue_id: int


class Part(NamedTuple):
    """The archived topic at one broker group: its settings, and the offsets of its messages."""

    settings: TopicConfig
    queues: Mapping[int, range]


@dataclass(frozen=True, slots=True)
class Plan:
    """The restored topic. The same archive and the same groups give the same plan.

    Attributes:
        places: archived queue -> restored queue, in which the offsets start at 0.
        offsets: archived queue -> the offsets of its messages.
        cuts: for each cut, the number of messages before it in each archived queue.
        reads: number of read queues at each broker group.
        writes: number of write queues.
    """

    places: Mapping[Queue, Queue]
    offsets: Mapping[Queue, range]
    cuts: list[dict[Queue, int]]
    reads: Mapping[str, int]
    writes: Mapping[str, int]

    @property
    def counts(self) -> dict[Queue, int]:
        """The number of messages in each archived queue."""
        return {queue: len(offsets) for queue, offsets in self.offsets.items()}

    @property
    def keeps_offsets(self) -> bool:
        """Whether each message gets the queue and the offset that it had."""
        return all(self.places[q] == q and not found.start for q, found in self.offsets.items())

    def restored_offset(self, queue: Queue, offset: int) -> int:
        """Return the offset in the restored queue for one in an archived queue."""
        return _within(self.offsets[queue], offset)


def make_plan(parts: Mapping[str, Part], usable: Collection[str]) -> Plan:
    """Return the plan for the parts by broker name; groups that are not `usable` are retired."""
    offsets = {
        Queue(name, queue_id): part.queues.get(queue_id, range(0))
        for name, part in sorted(parts.items())
        for queue_id in range(_queue_count(part))
    }
    writes = {n: count for n, count in _write_queues(parts).items() if n in usable}
    reads = {name: max(_queue_count(parts[name]), count) for name, count in writes.items()}
    heir = min(writes or usable, key=lambda name: (not writes.get(name), name))
    places = {queue: queue for queue in offsets if queue.broker in usable}
    for queue in (queue for queue in offsets if queue.broker not in usable):
        places[queue] = Queue(heir, reads.get(heir, 0))
        reads[heir] = places[queue].queue_id + 1
    if not any(writes.values()):
        writes[heir] = max(_write_queues(parts).values())
    cuts = [
        {q: _within(found, _end(cut, q)) for q, found in offsets.items()} for cut in _cuts(parts)
    ]
    if parts.keys() - set(usable):  # the keys map to other queues from now on
        cuts.append({queue: len(found) for queue, found in offsets.items()})
    if any(part.settings.has_priorities for part in parts.values()):
        if parts.keys() - set(usable):
            raise AdminError(
                f"the topic has priorities, and {min(parts.keys() - set(usable))} has retired",
                "Restore the messages of the other groups with -b",
            )
        cuts = []
    return Plan(places, offsets, _distinct(cuts), reads, writes)


def named_groups(parts: Mapping[str, Part]) -> set[str]:
    """Return the broker groups that have queues or messages by the layouts of the parts."""
    found = {name for cut in _cuts(parts) for name, ends in cut.ends.items() if any(ends)}
    return found | {name for name, count in _newest(parts).queues.items() if count}


def _queue_count(part: Part) -> int:
    used = (queue_id + 1 for queue_id, offsets in part.queues.items() if offsets)
    return max(part.settings.read_queue_nums, part.settings.write_queue_nums, *used)


def _layouts(parts: Mapping[str, Part]) -> list[TopicLayout]:
    return [part.settings.layout or TopicLayout() for part in parts.values()]


def _newest(parts: Mapping[str, Part]) -> TopicLayout:
    return max(_layouts(parts), key=lambda one: (one.number, one.phase, len(one.queues)))


def _write_queues(parts: Mapping[str, Part]) -> dict[str, int]:
    """If a change was open at one group, it counts for all."""
    newest, found = _newest(parts), {n: p.settings.write_queue_nums for n, p in parts.items()}
    is_changing = newest.number > 0 and Phase.OPEN <= newest.phase < Phase.SETTLED
    return {n: newest.queues.get(n, 0) if is_changing else count for n, count in found.items()}


def _cuts(parts: Mapping[str, Part]) -> list[Cut]:
    """Return the cuts whose ends were known, oldest first. A new group lacks the earlier ones."""
    found = {
        cut.number: cut
        for layout in _layouts(parts)
        for cut in layout.cuts
        if cut.number < layout.number or layout.phase >= Phase.OPEN
    }
    return [found[number] for number in sorted(found)]


def _end(cut: Cut, queue: Queue) -> int:
    ends = cut.ends.get(queue.broker, ())
    return ends[queue.queue_id] if queue.queue_id < len(ends) else 0


def _within(offsets: range, offset: int) -> int:
    return min(max(offset - offsets.start, 0), len(offsets))


def _distinct(cuts: list[dict[Queue, int]]) -> list[dict[Queue, int]]:
    """Drop the cuts without a new message before them. No end falls from one cut to the next."""
    found: list[dict[Queue, int]] = []
    for cut in cuts:
        before = found[-1] if found else dict.fromkeys(cut, 0)
        if (ends := {queue: max(end, before[queue]) for queue, end in cut.items()}) != before:
            found.append(ends)
    return found
