"""The SyncLiteSubscription call: a lite consumer changes its names."""

from collections.abc import Sequence
from typing import Final

from ledgermq.client.errors import BrokerRefused
from ledgermq.proxy.context import Caller
from ledgermq.proxy.messages import check_lite_name
from ledgermq.proxy.names import needs_to_consume
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.acl.needs import Need
from ledgermq.remoting.bodies.group import LITE_TOPIC, SubscriptionGroupConfig
from ledgermq.remoting.bodies.lite import MAX_LITE_QUOTA, OVER_QUOTA, Action, NameStart
from ledgermq.remoting.codes import ResponseCode

_LIST, _REMOVE_ALL = 2, 3
_ACTIONS: Final[dict[int, Action]] = {
    0: "add",
    1: "remove",
    _LIST: "replace",
    _REMOVE_ALL: "replace",
}
# By `OffsetOption.policy`: continue, the first message, the end.
_POLICIES: Final = {0: None, 1: NameStart(by="offset"), 2: NameStart(by="tail")}


def needs_to_subscribe(request: pb.SyncLiteSubscriptionRequest) -> Sequence[Need]:
    """The permissions for `sync_lite_subscription`."""
    return needs_to_consume(request.topic.name, request.group.name)


def check_binding(settings: SubscriptionGroupConfig, topic: str) -> None:
    """Reject a lite consumer whose group is not bound to its topic."""
    name, bound = settings.group_name, settings.lite_topic
    if not bound:
        reason = (
            f"consumer group {name} takes no lite consumers. Bind it:"
            f" mqadmin updateSubGroup -g {name} --attributes +{LITE_TOPIC}={topic}"
        )
        raise Rejection(Code.ILLEGAL_CONSUMER_GROUP, reason)
    if bound != topic:
        raise Rejection(
            Code.ILLEGAL_TOPIC, f"consumer group {name} is bound to {bound}, not {topic}"
        )


async def sync_lite_subscription(
    caller: Caller, request: pb.SyncLiteSubscriptionRequest
) -> pb.SyncLiteSubscriptionResponse:
    """Change a consumer's names at all broker groups of its topic."""
    group, topic, metadata = request.group.name, request.topic.name, caller.endpoint.metadata
    if (action := _ACTIONS.get(request.action)) is None:
        raise Rejection(Code.BAD_REQUEST, f"subscription action {request.action} is unknown")
    check_binding(await metadata.group(group, [topic], caller.left_ms), topic)
    if len(request.lite_topic_set) > MAX_LITE_QUOTA:  # before the names become objects
        raise Rejection(Code.TOO_MANY_NAMES, f"{OVER_QUOTA}: a request may have {MAX_LITE_QUOTA}")
    names = [] if request.action == _REMOVE_ALL else request.lite_topic_set[:]
    if action == "add" and caller.traits.splits_names and {*map(len, names)} == {1}:
        names = ["".join(names)]
    for name in names:
        check_lite_name(name)
    client, start = await caller.connected_consumer(group), _start(request.offset_option)
    route = await metadata.route(topic, caller.left_ms)
    try:
        await client.names_in(topic).change(
            route, action, names, start, caller.left_ms, is_periodic=request.action == _LIST
        )
    except BrokerRefused as e:
        if e.code != ResponseCode.INVALID_PARAMETER:
            raise
        code = Code.TOO_MANY_NAMES if e.remark.startswith(OVER_QUOTA) else Code.BAD_REQUEST
        raise Rejection(code, e.remark) from e
    client.has_sent_names = True
    return pb.SyncLiteSubscriptionResponse()


def _start(option: pb.OffsetOption) -> NameStart | None:
    if option.HasField("offset"):
        return NameStart(by="offset", value=option.offset)
    if option.HasField("tail_n"):
        return NameStart(by="tail", value=option.tail_n)
    if option.HasField("timestamp"):
        return NameStart(by="time", value=option.timestamp)
    if option.policy not in _POLICIES:
        raise Rejection(Code.BAD_REQUEST, f"offset policy {option.policy} is unknown")
    return _POLICIES[option.policy]
