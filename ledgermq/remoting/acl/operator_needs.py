"""What a user needs for the requests of operators; `needs.py` has those of clients. No I/O.

A request that neither module lists needs a Super user. Those include the ones that would expose
passwords or the messages of any topic: changes of members and of plain_acl.yml, and 309.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from ledgermq.remoting.bodies.group import SubscriptionGroupConfig, SubscriptionGroupList
from ledgermq.remoting.bodies.pop import AssignmentRequest, RequestMode
from ledgermq.remoting.bodies.registration import TopicConfigList
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import RemotingCommand

from .rules import CLUSTER, Need, Perm

# Consumers send these requests too.
_SUB_OR_GET: Final = Perm.SUB | Perm.GET
_ALL_TOPICS: Final = Need("*", Perm.LIST | Perm.GET)
_ALL_GROUPS: Final = Need.group("*", Perm.LIST | Perm.GET)


class _Fields(NamedTuple):
    """The action that a request needs, and the header fields that name its resources."""

    perm: int
    topic: str = ""
    groups: tuple[str, ...] = ()


_BY_FIELDS: Final[dict[int, _Fields]] = {
    Code.SEARCH_OFFSET_BY_TIMESTAMP: _Fields(_SUB_OR_GET, "topic"),
    Code.GET_MAX_OFFSET: _Fields(_SUB_OR_GET, "topic"),
    Code.GET_MIN_OFFSET: _Fields(_SUB_OR_GET, "topic"),
    Code.GET_EARLIEST_MSG_STORETIME: _Fields(_SUB_OR_GET, "topic"),
    # Tools read the settings that they change.
    Code.GET_SUBSCRIPTIONGROUP_CONFIG: _Fields(_SUB_OR_GET | Perm.CREATE, groups=("group",)),
    Code.GET_CONSUMER_CONNECTION_LIST: _Fields(_SUB_OR_GET, groups=("consumerGroup",)),
    Code.GET_TOPIC_CONFIG: _Fields(Perm.GET | Perm.CREATE, "topic"),
    Code.GET_TOPIC_STATS_INFO: _Fields(_SUB_OR_GET, "topic"),
    Code.QUERY_TOPIC_CONSUME_BY_WHO: _Fields(Perm.GET, "topic"),
    Code.GET_HOLDS: _Fields(Perm.GET, "topic"),
    Code.QUERY_CONSUME_QUEUE: _Fields(Perm.GET, "topic"),
    Code.GET_CONSUME_STATS: _Fields(Perm.GET, groups=("consumerGroup",)),
    Code.GET_CONSUMER_RUNNING_INFO: _Fields(Perm.GET, groups=("consumerGroup",)),
    Code.INVOKE_BROKER_TO_GET_CONSUMER_STATUS: _Fields(Perm.GET, "topic", ("group",)),
    Code.UPDATE_AND_CREATE_TOPIC: _Fields(Perm.CREATE, "topic"),
    Code.DELETE_TOPIC_IN_BROKER: _Fields(Perm.DELETE, "topic"),
    Code.DELETE_SUBSCRIPTIONGROUP: _Fields(Perm.DELETE, groups=("groupName",)),
    Code.INVOKE_BROKER_TO_RESET_OFFSET: _Fields(Perm.UPDATE, "topic", ("group",)),
    Code.CLONE_GROUP_OFFSET: _Fields(Perm.UPDATE, "topic", ("srcGroup", "destGroup")),
}
_FIXED: Final[dict[int, list[Need]]] = {
    Code.GET_ALL_TOPIC_CONFIG: [_ALL_TOPICS],
    Code.GET_SYSTEM_TOPIC_LIST_FROM_BROKER: [_ALL_TOPICS],
    Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG: [_ALL_GROUPS],
    Code.GET_ALL_CONSUMER_OFFSET: [_ALL_GROUPS],
    Code.CHECK_CLIENT_CONFIG: [],
    # They do not name the topic, which their handlers check.
    Code.END_TRANSACTION: [],
    Code.VIEW_MESSAGE_BY_ID: [],
}
_READ_CLUSTER: Final[frozenset[int]] = frozenset(
    {
        Code.AUTH_GET_USER, Code.AUTH_LIST_USER, Code.AUTH_GET_ACL, Code.AUTH_LIST_ACL,
        Code.GET_BROKER_CONFIG, Code.GET_BROKER_RUNTIME_INFO, Code.VIEW_BROKER_STATS_DATA,
        Code.GET_BROKER_CONSUME_STATS, Code.GET_BROKER_HA_STATUS, Code.GET_ALL_DELAY_OFFSET,
        Code.GET_PRODUCER_CONNECTION_LIST, Code.GET_ALL_PRODUCER_INFO, Code.CHECK_ACCESS,
    }
)  # fmt: skip
_UPDATE_CLUSTER: Final[frozenset[int]] = frozenset(
    {
        Code.AUTH_CREATE_USER, Code.AUTH_UPDATE_USER, Code.AUTH_DELETE_USER,
        Code.AUTH_CREATE_ACL, Code.AUTH_UPDATE_ACL, Code.AUTH_DELETE_ACL,
        Code.UPDATE_BROKER_CONFIG, Code.CLEAN_EXPIRED_CONSUMEQUEUE, Code.CLEAN_UNUSED_TOPIC,
        Code.DELETE_EXPIRED_COMMITLOG, Code.TRANSFER_LEADERSHIP,
    }
)  # fmt: skip


def _topics(body: bytes) -> Iterable[Need]:
    for topic in TopicConfigList.decode(body).topic_config_list:
        yield Need.topic(topic.topic_name, Perm.CREATE)


def _group(body: bytes) -> Iterable[Need]:
    yield Need.group(SubscriptionGroupConfig.decode(body).group_name, Perm.CREATE)


def _groups(body: bytes) -> Iterable[Need]:
    for group in SubscriptionGroupList.decode(body).group_config_list:
        yield Need.group(group.group_name, Perm.CREATE)


def _assignment(body: bytes) -> Iterable[Need]:
    asked = AssignmentRequest.decode(body)
    return Need.topic(asked.topic, Perm.SUB), Need.group(asked.consumer_group)


def _request_mode(body: bytes) -> Iterable[Need]:
    yield Need.group(RequestMode.decode(body).consumer_group, Perm.UPDATE)


_BY_BODY: Final[dict[int, Callable[[bytes], Iterable[Need]]]] = {
    Code.UPDATE_AND_CREATE_TOPIC_LIST: _topics,
    Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: _group,
    Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST: _groups,
    Code.QUERY_ASSIGNMENT: _assignment,
    Code.SET_MESSAGE_REQUEST_MODE: _request_mode,
}


def operator_needs(command: RemotingCommand, cluster: str) -> list[Need] | None:
    """Return the permissions that a user needs for a request; None: it needs a Super user.

    Raises:
        PeerError: the body cannot be decoded.
    """
    code, ext = command.code, command.ext
    if code in _BY_FIELDS:
        perm, topic, groups = _BY_FIELDS[code]
        # A request without its topic means all topics.
        needs = [Need.topic(ext.get(topic) or "*", perm)] if topic else []
        return needs + [Need.group(ext.get(group, ""), perm) for group in groups]
    if code in _BY_BODY:
        return list(_BY_BODY[code](command.body))
    if code in _READ_CLUSTER or code in _UPDATE_CLUSTER:
        return [Need(cluster, Perm.GET if code in _READ_CLUSTER else Perm.UPDATE, CLUSTER)]
    return _FIXED.get(code)
