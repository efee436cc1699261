"""Stores which topics each consumer group uses, and so holds; see `TopicUse`.

A use begins with a subscription, a pull or a pop. Only an operator ends it, or a heartbeat which
says that the group broadcasts.
"""

from collections.abc import Iterable

from ledgermq.base.errors import PeerError
from ledgermq.broker.engine import Engine
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.hidden_rows import IN_USE, TOPIC_USE_ID, TopicUse
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import is_broker_group, is_tool_group


def is_program(group: str) -> bool:
    """Whether a consumer group belongs neither to the brokers nor to one of our tools."""
    return not (is_broker_group(group) or is_tool_group(group))


class TopicUses:
    """Writes the rows at a leader or a master."""

    def __init__(self, engine: Engine, clients: ClientTable[Connection]) -> None:
        self._node = engine.node
        self._clients = clients

    def is_missing(self, group: str, name: str) -> bool:
        """Whether a group's use of a topic must still be stored; each pull and pop calls this."""
        use = self._node.query_offset(group, name, TOPIC_USE_ID)
        if use in IN_USE or not is_program(group) or topics.is_retry(name):
            return False
        topic = self._node.metadata.topics.get(name)
        if topic is None or (topic.is_lite and use is None):  # its subscribed names hold instead
            return False
        return self._clients.message_model(group) != "BROADCASTING"

    def store(self, group: str, topic: str, use: TopicUse) -> None:
        """Store that a group uses a topic; a later poller does not hide that it has workers."""
        node = self._node
        has_pollers = node.query_offset(group, topic, TOPIC_USE_ID) == TopicUse.POLLERS
        is_due = has_pollers or self.is_missing(group, topic)
        if is_due and node.ready and group in node.metadata.groups:
            node.commit_offset(group, topic, TOPIC_USE_ID, int(use))

    def end_for_broadcasters(self, group: str) -> None:
        """End the uses of a group whose members all broadcast, because they commit nothing."""
        node = self._node
        if node.ready and all(member.broadcasts for member in self._clients.members(group)):
            for topic in (t for t in node.topics_with_rows(group) if not topics.is_retry(t)):
                node.commit_offset(group, topic, TOPIC_USE_ID, int(TopicUse.LEFT))

    async def leave(self, group: str, name: str, subscribed: Iterable[str]) -> bool:
        """End a use for an operator; return False if the group has never used the topic here.

        Raises:
            PeerError: the group would still hold the topic, or the change is not stored.
        """
        node, topic = self._node, self._node.metadata.topics.get(name)
        if topics.is_retry(name):
            problem = "it has retries. To give them up, run mqadmin skipAccumulatedMessage"
        elif name in subscribed or self._clients.has_pullers(group, name):
            problem = "a member still subscribes to it. Stop that member first"
        elif topic is not None and topic.attributes.get(KEEP_UNREAD_FOR) == group:
            problem = f"its attribute {KEEP_UNREAD_FOR} names the group. Remove that first"
        elif node.query_rows(group, name) or node.stale_offsets.has_mark(group, name):
            await node.put_offsets({(group, name, TOPIC_USE_ID): int(TopicUse.LEFT)})
            return True
        else:
            return False
        remark = f"the consumer group {group} cannot leave the topic {name}: {problem}"
        raise PeerError(ResponseCode.INVALID_PARAMETER, remark)
