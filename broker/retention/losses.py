"""The unread messages that each consumer group has lost to retention, by topic.

They are hidden rows among the group's offsets, so a new leader reports them too.
"""

import logging
from typing import Final, NamedTuple, assert_never

from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.group_events import (
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)
from ledgermq.broker.state.hidden_rows import LOSS_IDS
from ledgermq.broker.state.topics import pop_retry_topic, retry_topic

from .exemptions import group_holds

log = logging.getLogger(__name__)

REPORTED_MS: Final = 3_600_000


class Loss(NamedTuple):
    """Removals of which each followed the last one within `REPORTED_MS`.

    Attributes:
        number: an upper bound of their messages, because the group's filters are not applied.
        last_ms: the time of the last removal, ms since 1970.
        finding_ms: that of the last one before which the group had read messages.
        progress: the sum of the group's offsets at that time, plus 1.
    """

    number: int = 0
    last_ms: int = 0
    finding_ms: int = 0
    progress: int = 0

    def with_more(self, number: int, progress: int, now_ms: int) -> Loss:
        """Add a removal."""
        before = self.number if now_ms - self.last_ms < REPORTED_MS else 0
        finding_ms = self.finding_ms if progress == self.progress else now_ms
        return Loss(before + number, now_ms, finding_ms, progress)


def _stored(node: BrokerNode, group: str, topic: str) -> Loss:
    return Loss(*(node.query_offset(group, topic, row) or 0 for row in LOSS_IDS))


def _store(node: BrokerNode, group: str, topic: str, loss: Loss) -> None:
    node.commit_offsets(group, topic, dict(zip(LOSS_IDS, loss, strict=True)))
    node.flush_offsets_of(group)


def _progress(node: BrokerNode, group: str, topic: str) -> int:
    return 1 + sum(node.query_offsets(group, topic).values())


def record_loss(node: BrokerNode, group: str, topic: str, number: int) -> None:
    """Log and store that a group loses messages of a topic, unless it lets them go."""
    if not (number and node.ready and topic in node.metadata.topics and group_holds(node, group)):
        return
    progress = _progress(node, group, topic)
    loss = _stored(node, group, topic).with_more(number, progress, node.records.wall_ms())
    _store(node, group, topic, loss)
    log.warning(  # the sum tells it from a repeated warning, which the log would omit
        "retention removes up to %d messages of topic %s that consumer group %s has not read;"
        " fewer if it filters them. The recent sum is %d. See mqadmin doctor",
        number,
        topic,
        group,
        loss.number,
    )


class Losses:
    """Ends the reports."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node

    def apply(self, event: GroupEvent) -> None:
        """An operator's reset ends a report; a commit may be that of a program."""
        match event:
            case OffsetsReset(offsets, is_commit):
                for group, topic in () if is_commit else {key[:2] for key in offsets}:
                    forget_losses(self._node, group, topic)
            case (
                MemberJoined()
                | MemberLeft()
                | GroupDeleted()
                | TopicChanged()
                | TopicDeleted()
                | LeadershipChanged()
            ):
                pass
            case _:
                assert_never(event)


def forget_losses(node: BrokerNode, group: str, topic: str) -> None:
    """End the report of a group's losses in a topic and in its retries."""
    for name in topic, pop_retry_topic(group, topic), retry_topic(group):
        if node.ready and _stored(node, group, name).number:
            _store(node, group, name, Loss())


def recent_losses(node: BrokerNode, group: str) -> dict[str, Loss]:
    """Return the losses that are still reported, by topic."""
    tables = node.metadata.offsets.get(group, {}) if group_holds(node, group) else {}
    found = ((t, _stored(node, group, t)) for t, rows in tables.items() if LOSS_IDS[0] in rows)
    return {t: loss for t, loss in found if node.records.wall_ms() - loss.last_ms < REPORTED_MS}
