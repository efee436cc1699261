"""Renews all leases of a push consumer, for an mqproxy that does not know its messages."""

from ledgermq.base import budget
from ledgermq.broker.delivery.invisible import check_invisible_time
from ledgermq.broker.delivery.ordered_leases import Renewal
from ledgermq.broker.delivery.retries import queues_of
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.pop import RenewLeasesRequest


@serves(RequestCode.RENEW_LEASES)
async def renew_leases(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Renew the leases of a holder in all queues of a topic."""
    header, popped = RenewLeasesRequest.of(command), broker.popped
    check_invisible_time(header.invisible_time)
    for queue in queues_of(broker.metadata.topics, header.consumer_group, header.topic):
        await popped.ready()
        visible_ms = popped.now_ms() + header.invisible_time
        await popped.renew_leases(queue, Renewal(header.holder, header.since, visible_ms))
        await budget.pause()
    await broker.node.confirm()
    return response(ResponseCode.SUCCESS)
