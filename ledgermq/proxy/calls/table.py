"""The methods of RocketMQ's gRPC service."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from google.protobuf.message import Message
from msgspec import Struct

from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.context import Caller
from ledgermq.proxy.requests import parse, read_ack, read_receive
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Response
from ledgermq.remoting.acl.needs import Need

from .batch_responder import BatchResponder
from .batched_acks import merge_acks
from .batched_sends import send_batch
from .lite import needs_to_subscribe, sync_lite_subscription
from .receives import needs_to_receive, receive_message
from .responder import Responder
from .routes import query_assignment, query_route, read_assignment, read_route
from .sends import needs_to_send, read_send, send_message
from .settlements import (
    ack_message,
    change_invisible_duration,
    forward_to_dead_letters,
    needs_to_ack,
    needs_to_read,
)
from .telemetry import heartbeat, notify_client_termination
from .transactions import end_transaction, needs_to_write, recall_message

_PREFIX: Final = "/apache.rocketmq.v2.MessagingService/"
# The only method whose client streams; it is not in `METHODS`.
TELEMETRY_PATH: Final = f"{_PREFIX}Telemetry"

# The last argument checks permissions, and raises `Rejection`.
StartBatch = Callable[[Caller, BatchResponder, Callable[[Sequence[Need]], None]], int]


class Method(Struct, frozen=True):
    """A method with a single request; `_method` checks that its functions accept that request.

    Attributes:
        name: the last part of its path.
        read: parses its request.
        response: the class of its responses.
        start: handles a request, and has the responder end the call, now or later.
        needs: returns the permissions that a request needs, and rejects invalid names.
        is_long_poll: a shutdown does not wait for such a call.
        start_batch: its batched path. It handles calls until one needs the general path, and
            returns their number. It may raise `Rejection` only before it has handled a call.
    """

    name: str
    read: Callable[[bytes, ProxyConfig], Any]
    response: type[Response]
    start: Callable[[Caller, Any, Responder], None]
    needs: Callable[[Any], Sequence[Need]] = lambda _request: ()
    is_long_poll: bool = False
    start_batch: StartBatch | None = None


def _method[Request: Message](
    request: type[Request],
    response: type[Response],
    start: Callable[[Caller, Request, Responder], None],
    needs: Callable[[Request], Sequence[Need]] = lambda _request: (),
) -> Method:
    name = request.__name__.removesuffix("Request")
    return Method(name, lambda data, _: parse(request, data), response, start, needs)


def _in_task[Request: Message](
    handler: Callable[[Caller, Request], Awaitable[Response]],
) -> Callable[[Caller, Request, Responder], None]:
    """Adapt a coroutine function that returns its response."""

    def start(caller: Caller, request: Request, responder: Responder) -> None:
        async def work() -> None:
            responder.respond(await handler(caller, request))

        responder.run(work)

    return start


_ALL: Final = (
    Method("QueryRoute", lambda data, _: read_route(data), pb.QueryRouteResponse, query_route),
    Method(
        "QueryAssignment",
        lambda data, _: read_assignment(data),
        pb.QueryAssignmentResponse,
        query_assignment,
    ),
    Method(
        "SendMessage",
        read_send,
        pb.SendMessageResponse,
        send_message,
        needs_to_send,
        start_batch=send_batch,
    ),
    _method(
        pb.EndTransactionRequest,
        pb.EndTransactionResponse,
        _in_task(end_transaction),
        needs_to_write,
    ),
    _method(
        pb.RecallMessageRequest, pb.RecallMessageResponse, _in_task(recall_message), needs_to_write
    ),
    Method(
        "ReceiveMessage",
        lambda data, _: read_receive(data),
        pb.ReceiveMessageResponse,
        receive_message,
        needs_to_receive,
        is_long_poll=True,
    ),
    Method(
        "AckMessage",
        lambda data, _: read_ack(data),
        pb.AckMessageResponse,
        ack_message,
        needs_to_ack,
        start_batch=merge_acks,
    ),
    _method(
        pb.ChangeInvisibleDurationRequest,
        pb.ChangeInvisibleDurationResponse,
        _in_task(change_invisible_duration),
        needs_to_read,
    ),
    _method(
        pb.ForwardMessageToDeadLetterQueueRequest,
        pb.ForwardMessageToDeadLetterQueueResponse,
        _in_task(forward_to_dead_letters),
        needs_to_read,
    ),
    _method(
        pb.SyncLiteSubscriptionRequest,
        pb.SyncLiteSubscriptionResponse,
        _in_task(sync_lite_subscription),
        needs_to_subscribe,
    ),
    _method(pb.HeartbeatRequest, pb.HeartbeatResponse, heartbeat),
    _method(
        pb.NotifyClientTerminationRequest,
        pb.NotifyClientTerminationResponse,
        notify_client_termination,
    ),
)
# By the path of a call.
METHODS: Final = {_PREFIX + method.name: method for method in _ALL}
