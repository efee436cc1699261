"""Requests with which the nodes of a group keep consumers running."""

from ledgermq.base import budget
from ledgermq.broker.consumers.coordinator import Coordinator
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves, serves_groups
from ledgermq.broker.state.clients import HeartbeatChange
from ledgermq.remoting.bodies.known_consumers import HeldPulls, KnownConsumers
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.client import NotifyConsumerIdsChangedRequest


@serves_groups(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED)
def notify(
    groups: Coordinator, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Tell the members of a consumer group that are connected to this node to rebalance."""
    group = NotifyConsumerIdsChangedRequest.of(command).consumer_group
    if groups.clients.consumer_group(group):
        groups.manager.notify(HeartbeatChange([group]))
    return response(ResponseCode.SUCCESS)


@serves_groups(RequestCode.GET_KNOWN_CONSUMERS)
async def consumers(
    groups: Coordinator, connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The consumers that this node knows."""
    known = await budget.gather(groups.clients.export(groups.manager.now_ms()))
    return await connection.answer_parts(KnownConsumers(groups=known).encode_parts())


@serves(RequestCode.GET_HELD_PULLS)
async def held_pulls(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The pulls that wait for messages at this node."""
    pulls = await budget.gather(broker.polling.pulls())
    return await connection.answer_parts(HeldPulls(pulls=pulls).encode_parts())
