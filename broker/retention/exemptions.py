"""The topics and consumer groups whose unread messages may go, without a report.

They have the attribute `hold.unread=false`. That is also the default of the topics that are written
for nobody in particular: the predefined ones, those of our tools, and Celery's broadcasts, unless
they have `keep.unread.for`.
"""

from msgspec.structs import replace

from ledgermq.base import budget
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state import topics
from ledgermq.broker.state.hidden_rows import MUTED_GROUPS_EXEMPTED
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.bodies.group import MUTED
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, TopicConfig
from ledgermq.remoting.names import (
    CHECK_MAX_TIME_TOPIC,
    HOLD_UNREAD,
    RETRY_PREFIX,
    is_transient_topic,
)


def topic_holds(topic: TopicConfig, config: BrokerConfig) -> bool:
    """Whether a topic's unread messages are held."""
    if (value := topic.attributes.get(HOLD_UNREAD)) is not None:
        return value == "true"
    name = topic.topic_name
    is_predefined = topics.is_system(name, config) and name != CHECK_MAX_TIME_TOPIC
    is_kept = bool(topic.attributes.get(KEEP_UNREAD_FOR))
    return is_kept or not (is_predefined or is_transient_topic(name))


def group_holds(node: BrokerNode, group: str) -> bool:
    """Whether a consumer group's unread messages are held."""
    if (settings := node.metadata.groups.get(group)) is None or not settings.attributes:
        return True
    if (value := settings.attributes.get(HOLD_UNREAD)) is not None:
        return value == "true"
    is_muted = settings.attributes.get(MUTED) == "true"
    return not is_muted or bool(node.query_offset(*MUTED_GROUPS_EXEMPTED))


def is_held(node: BrokerNode, queue: GroupQueue) -> bool:
    """Whether no `hold.unread=false` lets go of the messages that a group reads in a queue."""
    topic = node.metadata.topics.get(queue.topic.removeprefix(f"{RETRY_PREFIX}{queue.group}_"))
    attributes = topic.attributes if topic else {}
    holds = attributes.get(KEEP_UNREAD_FOR) == queue.group or group_holds(node, queue.group)
    return holds and attributes.get(HOLD_UNREAD) != "false"


async def exempt_muted_groups(node: BrokerNode) -> None:
    """Give the attribute to the muted groups of a store in which muting has ended holds.

    Raises:
        PeerError: a change is not stored; the next leader continues.
    """
    if node.query_offset(*MUTED_GROUPS_EXEMPTED):
        return
    for name in list(node.metadata.groups):
        settings = node.metadata.groups.get(name)
        if settings and HOLD_UNREAD not in settings.attributes and not group_holds(node, name):
            attributes = {**settings.attributes, HOLD_UNREAD: "false"}
            await node.put_group(replace(settings, attributes=attributes))
        await budget.pause()
    await node.put_offsets({MUTED_GROUPS_EXEMPTED: 1})
