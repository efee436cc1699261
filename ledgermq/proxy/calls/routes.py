"""Route calls: the queues of a topic, and the assignment of a push consumer."""

from collections.abc import Sequence

from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.context import Caller
from ledgermq.proxy.metadata import ALL_TYPES
from ledgermq.proxy.names import check_group_name, check_topic_name
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig

from .responder import Responder

_Request = pb.QueryRouteRequest | pb.QueryAssignmentRequest
_BOTH = 4
# A queue's permission, by whether it is readable and writable.
_PERMISSIONS = {(True, False): 2, (False, True): 3, (True, True): _BOTH}
_ANY_QUEUE = -1
# Limits the copies of the request's topic and endpoints in a response, one for each queue.
_MAX_COPIED_BYTES = 16 << 20


async def query_route(caller: Caller, request: pb.QueryRouteRequest) -> pb.QueryRouteResponse:
    """Return the queues of a topic.

    They name the endpoints from the request, which the client can reach even through NAT or a load
    balancer.
    """
    topic = request.topic.name
    check_topic_name(topic)
    metadata = caller.endpoint.metadata
    route = await metadata.route(topic, caller.left_ms)
    # Clients cache the types with the route, and a missing topic may be created with any type.
    types = await metadata.types(topic, caller.left_ms) or ALL_TYPES
    response = pb.QueryRouteResponse()
    readable, writable = set(route.read_queues), set(route.write_queues)
    _check_size(request, len(readable | writable))
    for queue in sorted(readable | writable):
        permission = _PERMISSIONS[queue in readable, queue in writable]
        entry = response.message_queues.add(permission=permission, accept_message_types=types)
        _describe(entry, request, queue)
    return response


def query_assignment(
    caller: Caller, request: pb.QueryAssignmentRequest, responder: Responder
) -> None:
    """Respond with a push consumer's assignments, for which it asks every few seconds."""
    metadata, topic, group = caller.endpoint.metadata, request.topic.name, request.group.name
    check_topic_name(topic)
    check_group_name(group)
    for client in caller.endpoint.clients.find(caller.identity.client_id, caller.keys):
        client.touch()

    async def look_up() -> None:
        queues = _read_queues(await metadata.route(topic, caller.left_ms))
        settings = await metadata.group(group, [topic], caller.left_ms)
        responder.respond(_assignments(request, queues, settings))

    if (route := metadata.cached_route(topic)) and (known := metadata.cached_group(group, topic)):
        responder.respond(_assignments(request, _read_queues(route), known))
    else:
        responder.run(look_up)


def _read_queues(route: TopicRoute) -> Sequence[MessageQueue]:
    if route.provisional:
        raise Rejection(Code.TOPIC_NOT_FOUND, f"topic {route.topic} does not exist")
    if not route.read_queues:
        raise Rejection(Code.FORBIDDEN, f"no queue of topic {route.topic} can be read")
    return route.read_queues


def _assignments(
    request: pb.QueryAssignmentRequest,
    queues: Sequence[MessageQueue],
    settings: SubscriptionGroupConfig,
) -> pb.QueryAssignmentResponse:
    """Return one assignment per broker group; for a FIFO group, one per queue."""
    if not settings.consume_message_orderly:
        names = {queue.broker_name for queue in queues}
        queues = [MessageQueue(request.topic.name, name, _ANY_QUEUE) for name in names]
    _check_size(request, len(queues))
    response = pb.QueryAssignmentResponse()
    for queue in sorted(set(queues)):
        entry = response.assignments.add().message_queue
        entry.permission = _BOTH
        _describe(entry, request, queue)
    return response


def _check_size(request: _Request, queues: int) -> None:
    size = request.ByteSize()
    if size * queues > _MAX_COPIED_BYTES:
        reason = (
            f"a request of {size} bytes for {queues} queues needs a response of more than"
            f" {_MAX_COPIED_BYTES} bytes; configure fewer endpoints in the client"
        )
        raise Rejection(Code.BAD_REQUEST, reason)


def _describe(entry: pb.MessageQueue, request: _Request, queue: MessageQueue) -> None:
    entry.topic.CopyFrom(request.topic)
    entry.id = queue.queue_id
    entry.broker.name = queue.broker_name
    entry.broker.id = 0
    entry.broker.endpoints.CopyFrom(request.endpoints)
