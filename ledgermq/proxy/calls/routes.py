"""Which queues a topic has, and which a consumer reads."""

from collections.abc import Iterable
from typing import Any

from ledgermq.client.result import MessageQueue
from ledgermq.proxy.context import Caller
from ledgermq.proxy.metadata import ALL_TYPES
from ledgermq.proxy.names import check_group_name, check_topic_name
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Refusal
from ledgermq.remoting.acl.rules import Need

_BOTH = 4
# By whether a queue can be read, and written.
_PERMISSIONS = {(True, False): 2, (False, True): 3, (True, True): _BOTH}
_ANY_QUEUE = -1
# Limits the copies of the request's topic and endpoints in a response, one for each queue.
_MAX_COPIED_BYTES = 16 << 20


def no_needs(_request: Any) -> Iterable[Need]:
    """Any account may look at routes."""
    return ()


async def query_route(caller: Caller, request: Any) -> Any:
    """Return the queues of a topic.

    Their endpoints are those that the client has used: it reaches them, whatever is in between.
    """
    topic = request.topic.name
    check_topic_name(topic)
    metadata = caller.endpoint.metadata
    route = await metadata.route(topic, caller.left_ms)
    # Clients cache the types with the route, and a missing topic may be created with any type.
    types = await metadata.types(topic, caller.left_ms) or ALL_TYPES
    answer = pb.QueryRouteResponse()
    readable, writable = set(route.read_queues), set(route.write_queues)
    _check_size(request, len(readable | writable))
    for queue in sorted(readable | writable):
        permission = _PERMISSIONS[queue in readable, queue in writable]
        entry = answer.message_queues.add(permission=permission, accept_message_types=types)
        _describe(entry, request, queue)
    return answer


async def query_assignment(caller: Caller, request: Any) -> Any:
    """Return what a push consumer reads: one entry for each broker, or for each queue in order."""
    topic, group = request.topic.name, request.group.name
    check_topic_name(topic)
    check_group_name(group)
    metadata = caller.endpoint.metadata
    route = await metadata.route(topic, caller.left_ms)
    if route.provisional:
        raise Refusal(Code.TOPIC_NOT_FOUND, f"topic {topic} does not exist")
    if not route.read_queues:
        raise Refusal(Code.FORBIDDEN, f"no queue of topic {topic} can be read")
    queues = set(route.read_queues)
    settings = await metadata.group(group, topic, caller.left_ms)
    if not settings.consume_message_orderly:
        queues = {queue._replace(queue_id=_ANY_QUEUE) for queue in queues}
    _check_size(request, len(queues))
    answer = pb.QueryAssignmentResponse()
    for queue in sorted(queues):
        entry = answer.assignments.add().message_queue
        entry.permission = _BOTH
        _describe(entry, request, queue)
    return answer


def _check_size(request: Any, queues: int) -> None:
    size = request.ByteSize()
    if size * queues > _MAX_COPIED_BYTES:
        reason = (
            f"a request of {size} bytes for {queues} queues needs a response of more than"
            f" {_MAX_COPIED_BYTES} bytes; configure fewer endpoints in the client"
        )
        raise Refusal(Code.BAD_REQUEST, reason)


def _describe(entry: Any, request: Any, queue: MessageQueue) -> None:
    entry.topic.CopyFrom(request.topic)
    entry.id = queue.queue_id
    entry.broker.name = queue.broker_name
    entry.broker.id = 0
    entry.broker.endpoints.CopyFrom(request.endpoints)
