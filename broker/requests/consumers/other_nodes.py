"""Requests with which the nodes of a group keep consumers running."""

from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.state.clients import HeartbeatChange
from ledgermq.remoting.bodies.known_consumers import HeldPulls
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection, HandlerResult
from ledgermq.remoting.headers.client import NotifyConsumerIdsChangedRequest


@serves(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED)
def notify(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Tell the members of a consumer group that are connected to this node to rebalance."""
    group = NotifyConsumerIdsChangedRequest.of(command).consumer_group
    if broker.clients.consumer_group(group):
        broker.manager.notify(HeartbeatChange([group]))
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.GET_KNOWN_CONSUMERS)
def consumers(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> HandlerResult:
    """The consumers that this node knows."""
    return connection.answer(lambda: broker.clients.export(broker.manager.now_ms()))


@serves(RequestCode.GET_HELD_PULLS)
def held_pulls(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> HandlerResult:
    """The pulls that wait for messages at this node."""
    return connection.answer(lambda: HeldPulls(pulls=broker.polling.pulls()))
