"""Layout changes in one broker group, and the rules of their cuts."""

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

from ledgermq.broker.interfaces import AppendResult, OutgoingRecord
from ledgermq.broker.layout.store import LayoutStore
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state import layouts
from ledgermq.remoting.bodies.layout import Cut, LayoutChange, Phase, TopicLayout
from tests.sim.invariants import ViolationError

from .run_settings import has_pauses

if TYPE_CHECKING:
    from ledgermq.broker.group.engine import GroupEngine

    from .group import Group

_ME = "me"
# A topic's name, the index of its creation, and the number of a cut.
_CutKey = tuple[str, int | None, int]


def layout_store(group: Group, node: BrokerNode) -> LayoutStore:
    """Return the store through which all edits of a node's topics go."""
    return group.layouts.setdefault(node, LayoutStore(node, _ME))


class Cuts:
    """Changes layouts as a leader does, and checks each cut against the acknowledged sends."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._cuts: dict[_CutKey, Cut] = {}
        # The read queues of the topic when the cut was found.
        self._queues: dict[_CutKey, int] = {}
        # By body: the cut before which a message must be stored.
        self._next_cuts: dict[bytes, _CutKey] = {}
        # The queue ids and offsets of the acknowledged ones.
        self._before: defaultdict[_CutKey, list[tuple[int, int]]] = defaultdict(list)
        # A majority without power may lose cuts, too.
        group.truth.on_cut += [self._cuts.clear, self._next_cuts.clear, self._before.clear]

    def accepts(self, replica: GroupEngine, record: OutgoingRecord) -> None:
        """Record that a leader accepts a send under the layout that it has now."""
        if topic := replica.metadata.topics.get(record.topic):
            created = replica.metadata.creation_index(record.topic)
            number = layouts.layout_of(topic).number + 1
            self._next_cuts[record.body] = record.topic, created, number

    def acked(self, record: OutgoingRecord, result: AppendResult) -> None:
        """Check a send after SEND_OK."""
        if key := self._next_cuts.pop(record.body, None):
            self._before[key].append((record.queue_id, result.queue_offset))
            self._check_sends(key)

    async def change(self, replica: GroupEngine, topic: str, queues: int) -> None:
        """Change the number of queues by a cut, or finish the change of an earlier leader."""
        stored = layout_store(self._group, replica.node)
        created = replica.metadata.creation_index(topic)
        layout = stored.get(topic) or TopicLayout()
        if has_pauses(self._group.seed) and queues == 1 and layout.phase >= Phase.PUBLISHED:
            await self._pause(replica, topic, layout)
            return
        change = LayoutChange(topic=topic, number=layout.number, queues=layout.queues)
        if layout.phase >= Phase.PUBLISHED:
            change = LayoutChange(topic=topic, number=layout.number + 1, queues={_ME: queues})
        layout = await stored.cut(change, ["G0"], ())
        if replica.metadata.creation_index(topic) != created:
            return
        try:
            for cut in layout.cuts:
                if _ME in cut.ends:
                    self._check_cut(replica, (topic, created, cut.number), cut)
        except ViolationError as e:
            self._group.fail(e)
        for phase in (Phase.OPEN, Phase.PUBLISHED):
            step = partial(layouts.advanced, number=change.number, phase=phase, me=_ME)
            await stored.edit_topic(topic, step)
        self._group.operations["layouts changed"] += 1

    async def _pause(self, replica: GroupEngine, topic: str, layout: TopicLayout) -> None:
        """Pause and resume a topic, as the change of a lite topic does; some of these count."""
        stored = layout_store(self._group, replica.node)
        is_abandoned = layouts.is_paused(layout)
        owner = layout.owner if is_abandoned else f"{_ME}:{replica.term}"
        if not is_abandoned:
            await stored.pause(LayoutChange(topic=topic, queues=layout.queues, owner=owner))
        resume = LayoutChange(topic=topic, is_strict=bool(layout.number % 2), owner=owner)
        await stored.resume(resume, is_abandoned=is_abandoned)
        self._group.operations["topics paused"] += 1

    def _check_cut(self, replica: GroupEngine, key: _CutKey, cut: Cut) -> None:
        if (known := self._cuts.setdefault(key, cut)) != cut:
            raise ViolationError("cuts_stay", f"{key[0]} had {known}, and now has {cut}")
        self._queues[key] = replica.metadata.topics[key[0]].read_queue_nums
        for queue_id, end in enumerate(cut.ends[_ME]):
            if end > replica.reader.max_offset(key[0], queue_id):
                what = f"{key[0]}/{queue_id} has a cut at {end}, after its last committed message"
                raise ViolationError("cuts_are_committed", what)
        self._check_sends(key)

    def _check_sends(self, key: _CutKey) -> None:
        if cut := self._cuts.get(key):
            for queue_id, offset in self._before.pop(key, ()):
                # A second creation of the topic may have removed the queue; no consumer reads it.
                if queue_id < self._queues[key] and offset >= layouts.end_of(cut, _ME, queue_id):
                    what = f"{key[0]}/{queue_id}/{offset} was accepted before the fence of {cut}"
                    raise ViolationError("old_sends_are_before_the_cut", what)
