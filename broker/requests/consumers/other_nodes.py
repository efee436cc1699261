"""Requests with which the nodes of a group keep consumers running."""

from ledgermq.base import budget
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.state.clients import HeartbeatChange
from ledgermq.remoting.bodies.known_consumers import HeldPulls, KnownConsumers
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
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
async def consumers(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The consumers that this node knows."""
    groups = await budget.gather(broker.clients.export(broker.manager.now_ms()))
    return await connection.answer_parts(KnownConsumers(groups=groups).encode_parts())


@serves(RequestCode.GET_HELD_PULLS)
async def held_pulls(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The pulls that wait for messages at this node."""
    pulls = await budget.gather(broker.polling.pulls())
    return await connection.answer_parts(HeldPulls(pulls=pulls).encode_parts())
