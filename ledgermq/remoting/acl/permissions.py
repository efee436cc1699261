"""The kinds of permission that a row of `remoting/codes.py` can demand. No I/O.

Users need what the row's function returns. The accounts of plain_acl.yml have rules for messages
only, so for other requests either every account is allowed, or only an administrator.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from ledgermq.remoting.bodies.consumer import LockBatchBody
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig, SubscriptionGroupList
from ledgermq.remoting.bodies.heartbeat import HeartbeatData
from ledgermq.remoting.bodies.lite import SubscribeRequest
from ledgermq.remoting.bodies.pop import AssignmentRequest, BatchAckRequest, RequestMode
from ledgermq.remoting.bodies.registration import TopicConfigList
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers.client import PutGroupRequest
from ledgermq.remoting.names import REPLY_TOPIC_SUFFIX, RETRY_PREFIX, TRACE_TOPIC

from .needs import CLUSTER, Need, Perm

# Returns what a request needs; raises PeerError if its body cannot be decoded.
NeedsOf = Callable[[RemotingCommand], Iterable[Need]]


class FileAccounts(Enum):
    """Which accounts of plain_acl.yml may send a request."""

    BY_RULES = auto()
    ALL = auto()
    ADMINISTRATORS = auto()


class Permission(NamedTuple):
    """Who may send a request.

    Attributes:
        needs_of: what a user needs; None: it must be a Super user.
        is_audited: the server logs who has sent it.
        is_local: a server without accounts accepts it only from its own machine.
        is_open: it needs no account.
    """

    needs_of: NeedsOf | None
    file_accounts: FileAccounts
    is_audited: bool = False
    is_local: bool = False
    is_open: bool = False


def clients(needs_of: NeedsOf) -> Permission:
    """For a request of producers and consumers."""
    return Permission(needs_of, FileAccounts.BY_RULES)


def reading(needs_of: NeedsOf | None) -> Permission:
    """For a request that shows routes, settings, offsets or statistics."""
    return Permission(needs_of, FileAccounts.ALL)


def operators(needs_of: NeedsOf | None, *, is_local: bool = False) -> Permission:
    """For a request that changes settings, or shows what not every account may see."""
    return Permission(needs_of, FileAccounts.ADMINISTRATORS, is_audited=True, is_local=is_local)


def servers(needs_of: NeedsOf | None) -> Permission:
    """Like `operators`, but not logged, because brokers or proxies repeat the request."""
    return Permission(needs_of, FileAccounts.ADMINISTRATORS)


# --- needs ----------------------------------------------------------------------------------------

SUPER: Final = None


def always(*needs: Need) -> NeedsOf:
    """The same needs for every request."""
    return lambda _command: needs


NOTHING: Final = always()
ANYONE: Final = Permission(NOTHING, FileAccounts.ALL, is_open=True)
ALL_TOPICS: Final = always(Need("*", Perm.LIST | Perm.GET))
ALL_GROUPS: Final = always(Need.group("*", Perm.LIST | Perm.GET))
# The guard adds the name of its cluster.
READ_CLUSTER: Final = always(Need("", Perm.GET, CLUSTER))
UPDATE_CLUSTER: Final = always(Need("", Perm.UPDATE, CLUSTER))


def on(perm: int, topic: str = "", groups: Sequence[str] = ()) -> NeedsOf:
    """One of the actions `perm` on what these header fields name; a missing topic means all."""

    def needs_of(command: RemotingCommand) -> list[Need]:
        ext = command.ext
        needs = [Need.topic(ext.get(topic) or "*", perm)] if topic else []
        return needs + [Need.group(ext.get(group, ""), perm) for group in groups]

    return needs_of


def consuming(topic: str = "topic", group: str = "consumerGroup", or_perm: int = 0) -> NeedsOf:
    """Sub on the topic, and on the consumer group if the request names one."""
    perm = Perm.SUB | or_perm

    def needs_of(command: RemotingCommand) -> list[Need]:
        ext = command.ext
        needs = [Need.topic(ext.get(topic, ""), perm)] if topic else []
        return [*needs, Need.group(name, perm)] if (name := ext.get(group)) else needs

    return needs_of


def is_open_topic(topic: str, *, is_reply: bool) -> bool:
    """Whether every account may send to a topic: traces and replies need no rule."""
    return topic == TRACE_TOPIC or (is_reply and topic.endswith(REPLY_TOPIC_SUFFIX))


def sending(field: str, *, is_reply: bool = False) -> NeedsOf:
    """Pub on the topic in a header field, unless `is_open_topic`."""

    def needs_of(command: RemotingCommand) -> list[Need]:
        topic = command.ext.get(field, "")
        return [] if is_open_topic(topic, is_reply=is_reply) else [Need.topic(topic, Perm.PUB)]

    return needs_of


def of_batch(command: RemotingCommand) -> Iterable[Need]:
    """Old clients send a batch with the long field names."""
    return sending("b" if "b" in command.ext else "topic")(command)


def of_popped(command: RemotingCommand) -> Iterable[Need]:
    """For a message that was popped before, the request names the retry topic of its group."""
    group = command.ext.get("consumerGroup")
    topic = command.ext.get("topic", "").removeprefix(f"{RETRY_PREFIX}{group}_")
    return [Need.topic(topic, Perm.SUB), *([Need.group(group)] if group else [])]


def of_heartbeat(command: RemotingCommand) -> Iterable[Need]:
    """Sub on each consumer group and its topics."""
    for consumer in HeartbeatData.decode(command.body).consumer_data_set:
        yield Need.group(consumer.group_name)
        for subscription in consumer.subscription_data_set:
            yield Need.topic(subscription.topic, Perm.SUB)


def of_lock(command: RemotingCommand) -> Iterable[Need]:
    """Sub on the consumer group and the topics of the queues."""
    locked = LockBatchBody.decode(command.body)
    yield Need.group(locked.consumer_group)
    for topic in dict.fromkeys(queue.topic for queue in locked.mq_set):
        yield Need.topic(topic, Perm.SUB)


def of_acknowledgements(command: RemotingCommand) -> Iterable[Need]:
    """Sub on the consumer group and the topic of each ack."""
    for ack in BatchAckRequest.decode(command.body).acks:
        yield Need.group(ack.consumer_group)
        yield Need.topic(ack.topic, Perm.SUB)


def of_assignment(command: RemotingCommand) -> Iterable[Need]:
    """Sub on the topic and the consumer group."""
    asked = AssignmentRequest.decode(command.body)
    return Need.topic(asked.topic, Perm.SUB), Need.group(asked.consumer_group)


def of_request_mode(command: RemotingCommand) -> Iterable[Need]:
    """Update on the consumer group."""
    yield Need.group(RequestMode.decode(command.body).consumer_group, Perm.UPDATE)


def of_topics(command: RemotingCommand) -> Iterable[Need]:
    """Create on each topic."""
    for topic in TopicConfigList.decode(command.body).topic_config_list:
        yield Need.topic(topic.topic_name, Perm.CREATE)


def of_subscription(command: RemotingCommand) -> Iterable[Need]:
    """Sub on the lite topic and on the consumer group."""
    body = SubscribeRequest.decode(command.body)
    return Need.topic(body.topic, Perm.SUB), Need.group(body.consumer_group)


def of_group(command: RemotingCommand) -> Iterable[Need]:
    """Require Create on the consumer group. Sub suffices to set up a worker's unused group."""
    perm = Perm.CREATE | Perm.SUB if PutGroupRequest.of(command).lmq_if_unused else Perm.CREATE
    yield Need.group(SubscriptionGroupConfig.decode(command.body).group_name, perm)


def of_groups(command: RemotingCommand) -> Iterable[Need]:
    """Create on each consumer group."""
    for group in SubscriptionGroupList.decode(command.body).group_config_list:
        yield Need.group(group.group_name, Perm.CREATE)
