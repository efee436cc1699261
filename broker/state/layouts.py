"""The rules of layout changes: their steps, which sends they reject, and where reads stop. No I/O.

See docs/adr/0008. Stored layouts are replaced, never modified.
"""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from ledgermq.base.errors import PeerError
from ledgermq.remoting.bodies.layout import (
    ANY_LAYOUT,
    Cut,
    LayoutChange,
    Phase,
    TopicLayout,
    layout_mark,
)
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.codes import ResponseCode

from . import topics

# A change is refused if the topic has so many cuts, or so many queue ends in all of them.
MAX_CUTS: Final = 256
MAX_ENDS: Final = 65_536
MAX_BROKERS: Final = 64
MAX_ORDERED_GROUPS: Final = 1024
# The mark of a lite topic that accepts no route; 1 is that of a route without write queues.
_PAUSED: Final = 2


# --- senders and consumers ------------------------------------------------------------------------


def required_mark(layout: TopicLayout) -> int:
    """Return the mark that a marked send must have, or 0; negative if every send needs a mark."""
    is_strict = layout.is_strict or layout.mark == _PAUSED
    return -layout.mark if is_strict and layout.phase < Phase.SETTLED else layout.mark


def accepts(required: int, mark: int) -> bool:
    """Whether a send with this mark, 0 for none, may be stored; `_sends.pyx` has the same rule."""
    return not required or mark in (ANY_LAYOUT, abs(required)) or (not mark and required > 0)


def end_of(cut: Cut, broker_name: str, queue_id: int) -> int:
    """Return the offset of the first message after a cut."""
    ends = cut.ends.get(broker_name, ())
    return ends[queue_id] if 0 <= queue_id < len(ends) else 0


def next_cut(layout: TopicLayout, group: str, after: int = 0) -> Cut | None:
    """Return the first cut after the number `after` that an ordered group has not passed."""
    passed = max(layout.passed.get(group, 0), after)
    return next((cut for cut in layout.cuts if cut.number > passed), None)


# --- the steps of a change ------------------------------------------------------------------------


def layout_of(topic: TopicConfig) -> TopicLayout:
    """Return a topic's layout, or the one before the first change."""
    return topic.layout or TopicLayout()


def prepared(topic: TopicConfig, queues: Mapping[str, int], me: str) -> TopicConfig:
    """Return the topic with a layout, and with a read queue for each future write queue.

    Raises:
        PeerError: 29, the topic cannot get these queues.
    """
    layout, name = layout_of(topic), topic.topic_name
    if not has_keys(topic):
        problem = "the broker chooses its queues, so its keys have no order; use updateTopic"
    elif me not in queues or len(queues) > MAX_BROKERS:
        problem = f"name up to {MAX_BROKERS} broker groups, among them {me}"
    elif not all(0 <= count <= topics.MAX_QUEUES for count in queues.values()):
        problem = f"give each broker group 0 to {topics.MAX_QUEUES} queues"
    elif not any(queues.values()):
        problem = "no broker group would have a write queue"
    elif _is_full(layout.cuts):
        problem = (
            f"it has {len(layout.cuts)} cuts; wait until the messages before the oldest have"
            " expired, or lower its reserve.time"
        )
    else:
        count = max(topic.read_queue_nums, topic.write_queue_nums, queues[me])
        return replace(topic, read_queue_nums=count, stored_layout=layout)
    raise PeerError(
        ResponseCode.INVALID_PARAMETER, f"the layout of topic {name} cannot change: {problem}"
    )


def _is_full(cuts: Collection[Cut]) -> bool:
    count = sum(len(ends) for cut in cuts for ends in cut.ends.values())
    return len(cuts) >= MAX_CUTS or count >= MAX_ENDS


def fenced(topic: TopicConfig, change: LayoutChange, me: str) -> TopicConfig:
    """Return the topic with a change begun, unless it has begun before.

    Raises:
        PeerError: 2, an earlier change is in progress; 29, another change has the same number.
    """
    layout = layout_of(topic)
    if change.number == layout.number and change.queues != layout.queues:
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"another command has just changed the layout of topic {topic.topic_name}",
        )
    if change.number <= layout.number:
        return topic
    if layout.phase < Phase.PUBLISHED:
        raise PeerError(
            ResponseCode.SYSTEM_BUSY,
            f"layout change {layout.number} of topic {topic.topic_name} is still in progress",
        )
    begun = replace(
        layout,
        number=change.number,
        phase=Phase.FENCED,
        queues=change.queues,
        mark=layout_mark(change.queues),
        is_strict=change.is_strict or required_mark(layout) < 0,
        settles_ms=0,
        cuts=[*layout.cuts, Cut(number=change.number, ends=change.ends)],
    )
    return replace(prepared(topic, change.queues, me), stored_layout=begun)


def advanced(
    topic: TopicConfig,
    number: int,
    phase: Phase,
    me: str,
    *,
    ends: Mapping[str, list[int]] | None = None,
    settles_ms: int = 0,
) -> TopicConfig:
    """Return the topic with change `number` in `phase`, if that is its next phase.

    Args:
        topic: its present settings.
        number: the number of the change.
        phase: the phase after FENCED that is wanted.
        me: the name of this broker group.
        ends: are added to the change's cut.
        settles_ms: for PUBLISHED, see `TopicLayout`.
    """
    layout = layout_of(topic)
    if (layout.number, layout.phase + 1) != (number, phase):
        return topic
    cuts = [
        replace(cut, ends={**(ends or {}), **cut.ends}) if cut.number == number else cut
        for cut in layout.cuts
    ]
    if phase is Phase.OPEN:
        cuts = [_not_after(cut, cuts[-1]) for cut in cuts]
    layout = replace(layout, phase=phase, cuts=cuts, settles_ms=settles_ms or layout.settles_ms)
    count = layout.queues[me] if phase is Phase.OPEN else topic.write_queue_nums
    return replace(topic, write_queue_nums=count, stored_layout=layout)


def _not_after(cut: Cut, newest: Cut) -> Cut:
    """Return a cut without the messages that a restored or emptied broker has lost since.

    Otherwise this cut would wait for later messages, which that broker holds back at the newest.
    """
    lowered = {
        name: [min(end, end_of(newest, name, queue_id)) for queue_id, end in enumerate(ends)]
        for name, ends in cut.ends.items()
        if name in newest.ends
    }
    return replace(cut, ends=cut.ends | lowered)


def with_settings(settings: TopicConfig, topic: TopicConfig) -> TopicConfig:
    """Return the settings of an operator with the topic's layout.

    Raises:
        PeerError: 29, they would disturb a change that is not settled.
    """
    layout = layout_of(topic)
    is_smaller = settings.read_queue_nums < topic.read_queue_nums
    is_lite = settings.is_lite or topic.is_lite
    is_changing = layout.phase < (Phase.PUBLISHED if is_lite else Phase.SETTLED)
    if is_changing and (settings.write_queue_nums != topic.write_queue_nums or is_smaller):
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"topic {topic.topic_name} has just got a new layout; change its queues with mqadmin"
            " spreadTopic, or wait a minute",
        )
    return replace(settings, stored_layout=topic.stored_layout)


def has_keys(topic: TopicConfig) -> bool:
    """Whether producers choose a topic's queues, so that its keys can have an order."""
    name = topic.topic_name
    return not (topics.is_retry(name) or topics.is_dlq(name) or topic.has_priorities)


def with_groups(
    layout: TopicLayout, queues: Mapping[str, int], *, is_current: bool = False
) -> TopicLayout:
    """Return the layout with the broker groups that an operator has added without a cut.

    No group is removed, because `queues` may lack one that is down. The result is `layout` itself
    if it has these groups, if a change is in progress, or if there is only one group. Known groups
    get the numbers of `queues` only if that `is_current`; a route may not be.
    """
    added = {name: count for name, count in queues.items() if count > 0}
    merged = layout.queues | added
    is_known = merged == layout.queues if is_current else all(map(layout.queues.get, added))
    if is_known or layout.phase < Phase.SETTLED or not 1 < len(merged) <= MAX_BROKERS:
        return layout
    return replace(layout, queues=merged, mark=layout_mark(merged))


def without_broker(layout: TopicLayout, name: str) -> TopicLayout:
    """Return the layout in which no change and no consumer group waits for a broker."""
    queues = {other: count for other, count in layout.queues.items() if other != name}
    cuts = [
        replace(cut, ends={other: ends for other, ends in cut.ends.items() if other != name})
        for cut in layout.cuts
    ]
    return replace(layout, queues=queues, mark=layout.mark and layout_mark(queues), cuts=cuts)


# --- lite topics, which change without a cut ------------------------------------------------------


def being_changed(topic: str) -> PeerError:
    """Return the error for the later one of concurrent changes."""
    return PeerError(
        ResponseCode.SYSTEM_BUSY,
        f"another command is changing the queues of topic {topic}; retry in 35 s. If that lasts,"
        " a broker group cannot store the change, as with a full disk: run mqadmin doctor",
    )


def is_paused(layout: TopicLayout) -> bool:
    """Whether a change of a lite topic has paused its sends, and that has not settled."""
    return layout.mark == _PAUSED and layout.phase < Phase.SETTLED


def with_layout(topic: TopicConfig, **changes: object) -> TopicConfig:
    """Return the topic with other fields in its layout."""
    return replace(topic, stored_layout=replace(layout_of(topic), **changes))


def paused(topic: TopicConfig, step: LayoutChange, settles_ms: int) -> TopicConfig:
    """Return the topic with a layout that rejects the sends of all routes until it settles.

    Raises:
        PeerError: 2, another change is in progress, or has replaced the queues of the step.
    """
    layout = layout_of(topic)
    if is_paused(layout) or layout.phase < Phase.PUBLISHED or layout.queues != step.queues:
        raise being_changed(topic.topic_name)
    return with_layout(_published(topic, layout.queues, _PAUSED, settles_ms), owner=step.owner)


def resumed(
    topic: TopicConfig, queues: Mapping[str, int], settles_ms: int, *, moved_ms: int = 0
) -> TopicConfig:
    """Return the topic with a layout of these queues; if there are none, of its previous ones.

    A change has `moved_ms` if the topic has had messages. Only such a change counts, and is strict.
    """
    topic = with_layout(topic, is_kept=UNSET) if queues else topic
    queues = queues or layout_of(topic).queues
    published = _published(topic, queues, layout_mark(queues) if queues else 0, settles_ms)
    if published is topic or not moved_ms:
        return published
    number = layout_of(topic).number + 1
    return with_layout(published, number=number, is_strict=True, moved_ms=moved_ms)


def _published(
    topic: TopicConfig, queues: Mapping[str, int], mark: int, settles_ms: int
) -> TopicConfig:
    layout = layout_of(topic)
    if layout.phase < Phase.PUBLISHED:  # a cut must be completed
        return topic
    is_strict = layout.is_strict and layout.phase < Phase.SETTLED
    layout = replace(layout, phase=Phase.PUBLISHED, is_strict=is_strict, settles_ms=settles_ms)
    return replace(topic, stored_layout=replace(layout, queues=dict(queues), mark=mark))


# --- ordered consumer groups ----------------------------------------------------------------------


def with_passed(
    layout: TopicLayout, passed: Mapping[str, int], existing: Collection[str]
) -> TopicLayout:
    """Return the layout with these ordered groups; at the limit, only `existing` others stay.

    Raises:
        PeerError: 29, too many are left.
    """
    merged = {**layout.passed, **passed}
    if len(merged) > MAX_ORDERED_GROUPS:
        merged = {name: n for name, n in merged.items() if name in existing or name in passed}
    if len(merged) > MAX_ORDERED_GROUPS:
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"a topic whose layout has changed can have {MAX_ORDERED_GROUPS} ordered consumer"
            " groups; delete unused ones: mqadmin deleteSubGroup",
        )
    return replace(layout, passed=merged)


def with_known_order(layout: TopicLayout, groups: Collection[str], *, ordered: bool) -> TopicLayout:
    """Return the layout in which these consumer groups are known to be ordered, or unordered."""
    dropped = () if ordered else set(groups)
    return replace(
        layout,
        passed={name: n for name, n in layout.passed.items() if name not in dropped},
        presumed=[name for name in layout.presumed if name not in groups],
    )


def rewound(layout: TopicLayout, group: str, offsets: Mapping[int, int], me: str) -> TopicLayout:
    """Return the layout after a consumer group was moved to these offsets, by queue id.

    At the end of a cut's queue the group may be before the cut in a queue of another broker.
    """
    passed = layout.passed.get(group, 0)
    for cut in layout.cuts:
        if cut.number <= passed and any(at <= end_of(cut, me, q) for q, at in offsets.items()):
            return replace(layout, passed={**layout.passed, group: cut.number - 1})
    return layout
