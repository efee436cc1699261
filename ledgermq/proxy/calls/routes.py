"""Route calls: the queues of a topic, and the assignment of a push consumer.

Clients repeat these calls every few seconds, so the requests and the responses are cached.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.clients.prefetch import assignment_count
from ledgermq.proxy.context import Caller
from ledgermq.proxy.metadata import ALL_TYPES
from ledgermq.proxy.names import MAX_CACHED_NAMES, check_group_name, check_topic_name
from ledgermq.proxy.requests import MAX_CACHED_BYTES, parse
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig

from .responder import Responder

_Request = pb.QueryRouteRequest | pb.QueryAssignmentRequest
_Queues = tuple[MessageQueue, ...]
_OK: Final = int(Code.OK)
_BOTH = 4
# A queue's permission, by whether it is readable and writable.
_PERMISSIONS = {(True, False): 2, (False, True): 3, (True, True): _BOTH}
_ANY_QUEUE = -1
# Limits the copies of the request's topic and endpoints in a response, one for each queue.
_MAX_COPIED_BYTES = 16 << 20
# Limits a response in the cache. Besides these copies, a queue takes about `_QUEUE_BYTES`.
_MAX_CACHED_RESPONSE_BYTES, _QUEUE_BYTES = 4096, 64


class Query(NamedTuple):
    """A request with valid names; that of a route has no consumer group."""

    data: bytes
    topic: str
    group: str


def read_route(data: bytes) -> Query:
    """Parse a `QueryRouteRequest`; see `parse`."""
    topic = parse(pb.QueryRouteRequest, data).topic.name
    check_topic_name(topic)
    return Query(data, topic, "")


def read_assignment(data: bytes) -> Query:
    """Parse a `QueryAssignmentRequest`; see `parse`."""
    is_small = len(data) <= MAX_CACHED_BYTES
    return (_read_assignment if is_small else _read_assignment.__wrapped__)(data)


@lru_cache(maxsize=MAX_CACHED_NAMES)
def _read_assignment(data: bytes) -> Query:
    request = parse(pb.QueryAssignmentRequest, data)
    check_topic_name(request.topic.name)
    check_group_name(request.group.name)
    return Query(data, request.topic.name, request.group.name)


def query_route(caller: Caller, query: Query, responder: Responder) -> None:
    """Respond with the queues of a topic.

    They name the endpoints from the request, which the client can reach even through NAT or a load
    balancer.
    """
    metadata, clients, topic = caller.endpoint.metadata, caller.endpoint.clients, query.topic
    if not clients.find(caller.client_id, caller.keys):
        clients.starting.put(caller.remote, caller.client_id)

    def respond(route: TopicRoute, types: tuple[int, ...]) -> None:
        read, write = route.read_queues, route.write_queues
        is_small = _is_small(query, max(len(read), len(write)))
        encode = _encode_route if is_small else _encode_route.__wrapped__
        responder.finish((encode(query.data, read, write, types),), _OK)

    async def look_up() -> None:
        route = await metadata.route_for_client(topic, caller.left_ms)
        # Clients cache the types with the route, and a missing topic may be created with any type.
        respond(route, await metadata.types(topic, caller.left_ms) or ALL_TYPES)

    route = metadata.cached_route(topic)
    if route and route.write_queues and (types := metadata.cached_types(topic)):
        respond(route, types)
    else:
        responder.run(look_up)


def query_assignment(caller: Caller, query: Query, responder: Responder) -> None:
    """Respond with assignments of broker groups, or of the queues if a lease covers a queue."""
    metadata, (_, topic, group) = caller.endpoint.metadata, query
    for client in caller.endpoint.clients.find(caller.client_id, caller.keys):
        client.touch()

    def respond(queues: _Queues, settings: SubscriptionGroupConfig) -> None:
        if settings.consume_message_orderly and caller.endpoint.config.enable_proxy_auto_renew:
            # A push consumer with a full cache makes no other call that names its topics.
            inherited = caller.consumer(group).inherited
            inherited.calls_from(responder.call.remote)
            inherited.add_topic(topic)
        count = None if settings.consume_message_orderly else 1
        if settings.is_ordered_by_key:
            consumer = caller.consumer(group)
            if consumer.would_lose_assignment:
                reason = "the lite consumer is still starting; its next request gets an assignment"
                raise Rejection(Code.TOO_MANY_REQUESTS, reason)
            count = assignment_count(caller.traits, settings, consumer.largest_batch)
        is_small = _is_small(query, len(queues) * (count or 1))
        encode = _encode_assignments if is_small else _encode_assignments.__wrapped__
        responder.finish((encode(query.data, queues, count),), _OK)

    async def look_up() -> None:
        queues = _read_queues(await metadata.route(topic, caller.left_ms))
        respond(queues, await metadata.group(group, [topic], caller.left_ms))

    if (route := metadata.cached_route(topic)) and (known := metadata.cached_group(group, topic)):
        respond(_read_queues(route), known)
    else:
        responder.run(look_up)


def _is_small(query: Query, queues: int) -> bool:
    return (len(query.data) + _QUEUE_BYTES) * max(queues, 1) <= _MAX_CACHED_RESPONSE_BYTES


def _read_queues(route: TopicRoute) -> _Queues:
    if route.provisional:
        raise Rejection(Code.TOPIC_NOT_FOUND, f"topic {route.topic} does not exist")
    if not route.read_queues:
        raise Rejection(Code.FORBIDDEN, f"no queue of topic {route.topic} can be read")
    return route.read_queues


@lru_cache(maxsize=MAX_CACHED_NAMES)
def _encode_route(data: bytes, read: _Queues, write: _Queues, types: tuple[int, ...]) -> bytes:
    request, readable, writable = pb.QueryRouteRequest.FromString(data), set(read), set(write)
    response = pb.QueryRouteResponse(status=pb.Status(code=_OK))
    for queue in _checked(request, readable | writable):
        permission = _PERMISSIONS[queue in readable, queue in writable]
        entry = response.message_queues.add(permission=permission, accept_message_types=types)
        _describe(entry, request, queue)
    return response.SerializeToString()


@lru_cache(maxsize=MAX_CACHED_NAMES)
def _encode_assignments(data: bytes, queues: _Queues, count: int | None) -> bytes:
    """Assign each broker group `count` times, with negative queue ids; None: each queue once."""
    request = pb.QueryAssignmentRequest.FromString(data)
    response = pb.QueryAssignmentResponse(status=pb.Status(code=_OK))
    if count is not None:
        queues = tuple(q._replace(queue_id=_ANY_QUEUE - n) for q in queues for n in range(count))
    for queue in _checked(request, queues):
        entry = response.assignments.add().message_queue
        entry.permission = _BOTH
        _describe(entry, request, queue)
    return response.SerializeToString()


def _checked(request: _Request, queues: Iterable[MessageQueue]) -> list[MessageQueue]:
    """Return the distinct queues in order; reject a request whose response would be too large."""
    size, found = request.ByteSize(), sorted(set(queues))
    if size * len(found) > _MAX_COPIED_BYTES:
        reason = (
            f"a request of {size} bytes for {len(found)} queues needs a response of more than"
            f" {_MAX_COPIED_BYTES} bytes; configure fewer endpoints in the client"
        )
        raise Rejection(Code.BAD_REQUEST, reason)
    return found


def _describe(entry: pb.MessageQueue, request: _Request, queue: MessageQueue) -> None:
    entry.topic.CopyFrom(request.topic)
    entry.id = queue.queue_id
    entry.broker.name = queue.broker_name
    entry.broker.id = 0
    entry.broker.endpoints.CopyFrom(request.endpoints)
