"""An operator releases unread messages; see docs/retention.md."""

from ledgermq.base.errors import PeerError
from ledgermq.broker.consumers.coordinator import Coordinator
from ledgermq.broker.requests.serving import serves_groups
from ledgermq.broker.retention.losses import forget_losses
from ledgermq.broker.state import topics
from ledgermq.broker.state.hidden_rows import TOPIC_READ_ID
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.offset import LeaveTopicRequest
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, POP_GROUP


@serves_groups(RequestCode.LEAVE_TOPIC)
async def leave_topic(
    groups: Coordinator, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """End a consumer group's hold, lag and report of losses in a topic."""
    header = LeaveTopicRequest.of(command)
    group, topic = header.group, header.topic
    topics.refuse_internal(topic)
    if not await groups.marks.uses.leave(group, topic, groups.backlogs.subscribed(group)):
        return response(ResponseCode.QUERY_NOT_FOUND, f"{group} has never used {topic}")
    forget_losses(groups.node, group, topic)
    groups.watch.outdate(group)
    return response(ResponseCode.SUCCESS)


@serves_groups(RequestCode.MARK_TOPIC_READ)
async def mark_topic_read(
    groups: Coordinator, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Store that a topic waits for no first consumer group."""
    topic = TopicRequest.of(command).topic
    topics.refuse_internal(topic)
    topics.check_queue(groups.metadata.topics, topic, 0)
    if topics.is_retry(topic) or topics.is_dlq(topic) or topic == CHECK_MAX_TIME_TOPIC:
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"{topic} has retries, dead letters or abandoned transactions, which wait for no first"
            " consumer group. See mqadmin doctor for the command that gives them up",
        )
    await groups.node.put_offsets({(POP_GROUP, topic, TOPIC_READ_ID): 1})
    return response(ResponseCode.SUCCESS)
