"""All calls of RocketMQ's gRPC service, except `Telemetry`, whose stream does not end."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, NamedTuple

from ledgermq.proxy.context import Caller
from ledgermq.remoting.acl.rules import Need

from .receives import (
    ack_message,
    change_invisible_duration,
    forward_to_dead_letters,
    needs_to_read,
    needs_to_receive,
    receive_message,
)
from .routes import query_assignment, query_route
from .sends import (
    end_transaction,
    needs_to_send,
    needs_to_write,
    recall_message,
    send_message,
)
from .telemetry import heartbeat, notify_client_termination


class Row(NamedTuple):
    """A call.

    Attributes:
        name: of its method; its messages are called nameRequest and nameResponse.
        answer: returns the answer to a request, or a list of answers.
        needs: returns the permissions that a request needs; the service validates their names.
    """

    name: str
    answer: Callable[[Caller, Any], Awaitable[Any]]
    needs: Callable[[Any], Iterable[Need]] = lambda _request: ()


CALLS: Final = {
    row.name: row
    for row in (
        Row("QueryRoute", query_route),
        Row("QueryAssignment", query_assignment),
        Row("SendMessage", send_message, needs_to_send),
        Row("EndTransaction", end_transaction, needs_to_write),
        Row("RecallMessage", recall_message, needs_to_write),
        Row("ReceiveMessage", receive_message, needs_to_receive),
        Row("AckMessage", ack_message, needs_to_read),
        Row("ChangeInvisibleDuration", change_invisible_duration, needs_to_read),
        Row("ForwardMessageToDeadLetterQueue", forward_to_dead_letters, needs_to_read),
        Row("Heartbeat", heartbeat),
        Row("NotifyClientTermination", notify_client_termination),
    )
}
