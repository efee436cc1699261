"""Consumer calls: receive, acknowledge, change the invisible time, dead-letter."""

import asyncio
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial

from ledgermq.base.clock import wall_ms
from ledgermq.base.logger import get_logger
from ledgermq.client.errors import ClientError, InvalidArgument
from ledgermq.client.subscription import SQL, TAG, Subscription
from ledgermq.proxy.client_settings import max_attempts
from ledgermq.proxy.clients import Client
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.context import Caller
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.messages import delivered
from ledgermq.proxy.receipts import Receipt
from ledgermq.proxy.requests import check_entries
from ledgermq.proxy.schema import pb, set_ms, to_ms
from ledgermq.proxy.status import Code, Rejection, set_error, summarize
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.headers.pop import PopMessageRequest

from .polling import poll
from .pops import Received, pop

log = get_logger(__name__)

# The requests about messages that a consumer has received.
SettleRequest = (
    pb.AckMessageRequest
    | pb.ChangeInvisibleDurationRequest
    | pb.ForwardMessageToDeadLetterQueueRequest
)

_SQL_FILTER = 2
_ANY_QUEUE = -1
_FROM_END = 1
# A long poll ends this long before the client's deadline, to leave time for the response.
_RESPONSE_MS = 500
# Long polls must not take all streams of a connection: acks and further polls would wait for them.
_CROWDED_POLL_MS = 500


def needs_to_receive(request: pb.ReceiveMessageRequest) -> Sequence[Need]:
    """The permissions for `receive_message`."""
    topic = Need.topic(request.message_queue.topic.name, Perm.SUB)
    return topic, Need.group(request.group.name)


def needs_to_read(request: SettleRequest) -> Sequence[Need]:
    """The permissions for requests about messages that were received."""
    return Need.topic(request.topic.name, Perm.SUB), Need.group(request.group.name)


# --- receiving ------------------------------------------------------------------------------------


async def receive_message(
    caller: Caller, request: pb.ReceiveMessageRequest
) -> list[pb.ReceiveMessageResponse]:
    """Pop messages with a long poll; they stay invisible to the rest of the consumer group."""
    topic, group = request.message_queue.topic.name, request.group.name
    subscription = subscription_of(topic, request.filter_expression)
    settings = await caller.endpoint.metadata.group(group, [topic], caller.left_ms)
    client = await caller.consumer(group)
    client.subscribe([subscription])
    client.is_ordered = settings.consume_message_orderly
    header = _pop_header(caller, request, subscription, is_ordered=settings.consume_message_orderly)
    receive = pop if request.auto_renew else poll
    found = await receive(client, header, request.message_queue.broker.name, caller.left_ms)
    wanted = await _deliverable(caller, client, found, header, subscription, max_attempts(settings))
    responses = [pb.ReceiveMessageResponse()]
    for message, receipt, attempt in wanted:
        converted = delivered(message, handle=receipt.text(), attempt=attempt)
        set_ms(converted.system_properties.invisible_duration, header.invisible_time)
        responses.append(pb.ReceiveMessageResponse(message=converted))
    if wanted and header.lmq_renewable:
        _renew_after_arrival(caller.call, client, [received.receipt for received in wanted])
    if wanted:
        responses[0].status.code = Code.OK
    else:
        responses[0].status.code = Code.MESSAGE_NOT_FOUND
        responses[0].status.message = "no new message"
    end = pb.ReceiveMessageResponse()
    set_ms(end.delivery_timestamp, wall_ms())
    return [*responses, end]


async def _deliverable(
    caller: Caller,
    client: Client,
    found: Sequence[Received],
    header: PopMessageRequest,
    subscription: Subscription,
    attempts: int,
) -> list[Received]:
    """Return the popped messages that the client gets, and settle the others."""
    wanted: list[Received] = []
    blocked_queues: set[int] = set()
    for received in found:
        message, receipt, attempt = received
        if message.queue_id in blocked_queues:
            continue
        if not subscription.wants(message.tag):  # brokers compare the tag's hash
            await receipt.acknowledge(client.calls, caller.left_ms)
        elif attempt > attempts:
            await receipt.dead_letter(client.calls, message.msg_id, caller.left_ms)
        elif problem := message.unpack_error:
            # It stays invisible, is retried, and ends in the dead letters with its body intact.
            log.error("cannot deliver %s of %s: %s", message.msg_id, header.topic, problem)
            # An ordered one fails only at the head of its lease, because that ends all renewals.
            if receipt.is_renewable and (not header.order or _is_first(received, found)):
                await receipt.change_invisible(client.calls, header.invisible_time, caller.left_ms)
            if header.order:
                if receipt.handle.retry != "0":
                    break  # a retry queue comes before all other queues
                blocked_queues.add(message.queue_id)
        else:
            wanted.append(received)
    return wanted


def _renew_after_arrival(call: Call, client: Client, receipts: Sequence[Receipt]) -> None:
    """Start to renew messages when the client confirms their response.

    A client cannot settle the messages of a lost response, so renewals would keep them hidden.
    """
    messages = [
        client.renewals.add(r.text(), r, r.handle.broker_name, r.handle.invisible_time)
        for r in receipts
    ]

    def set_arrived(has_arrived: bool) -> None:
        for held in messages:
            held.has_arrived = has_arrived

    set_arrived(False)
    call.confirm(partial(set_arrived, True))


def _is_first(received: Received, found: Sequence[Received]) -> bool:
    """Whether no message of the same queue precedes this one."""
    handle = received.receipt.handle
    handles = (other.receipt.handle for other in found)
    return handle is next(
        h for h in handles if (h.retry, h.queue_id) == (handle.retry, handle.queue_id)
    )


def subscription_of(topic: str, expression: pb.FilterExpression) -> Subscription:
    """Return a subscription from a client's filter expression.

    Raises:
        Rejection: the expression names no tag.
    """
    kind = SQL if expression.type == _SQL_FILTER else TAG
    try:
        return Subscription(topic, expression.expression, wall_ms(), kind)
    except InvalidArgument as e:
        raise Rejection(Code.ILLEGAL_FILTER_EXPRESSION, str(e)) from e


def _pop_header(
    caller: Caller,
    request: pb.ReceiveMessageRequest,
    subscription: Subscription,
    *,
    is_ordered: bool,
) -> PopMessageRequest:
    """Return the header of the pop request; `is_ordered`: the consumer group is a FIFO group."""
    config = caller.endpoint.config
    invisible_ms = config.default_invisible_time_mills
    if not request.auto_renew:
        invisible_ms = _invisible_ms(request, config.min_invisible_time_mills_for_recv, config)
    wait_ms = config.grpc_client_consumer_max_long_polling_timeout_millis
    if request.HasField("long_polling_timeout"):
        wait_ms = min(wait_ms, to_ms(request.long_polling_timeout))
    if caller.call.is_crowded:
        wait_ms = min(wait_ms, _CROWDED_POLL_MS)
    # A FIFO push consumer polls all its queues at once. A simple consumer names them in turn,
    # and would wait at an empty queue while another one has messages.
    is_one_queue = is_ordered and request.auto_renew
    return PopMessageRequest(
        consumer_group=request.group.name,
        topic=subscription.topic,
        queue_id=request.message_queue.id if is_one_queue else _ANY_QUEUE,
        max_msg_nums=min(
            max(request.batch_size, 1), config.grpc_client_consumer_long_polling_batch_size
        ),
        invisible_time=invisible_ms,
        poll_time=max(min(wait_ms, caller.left_ms - _RESPONSE_MS), 0),
        born_time=wall_ms(),
        init_mode=_FROM_END,
        exp_type=subscription.kind,
        exp=subscription.expression,
        order=is_ordered,
        attempt_id=request.attempt_id,
        lmq_renewable=(request.auto_renew and config.enable_proxy_auto_renew) or None,
    )


def _invisible_ms(
    request: pb.ReceiveMessageRequest | pb.ChangeInvisibleDurationRequest,
    min_ms: int,
    config: ProxyConfig,
) -> int:
    invisible_ms, max_ms = to_ms(request.invisible_duration), config.max_invisible_time_mills
    if not min_ms <= invisible_ms <= max_ms:
        reason = f"an invisible duration of {invisible_ms} ms; give {min_ms} to {max_ms} ms"
        raise Rejection(Code.ILLEGAL_INVISIBLE_TIME, reason)
    return invisible_ms


# --- settling -------------------------------------------------------------------------------------


async def ack_message(caller: Caller, request: pb.AckMessageRequest) -> pb.AckMessageResponse:
    """Acknowledge messages; the response has a status for each."""
    check_entries(request.entries)
    client = await caller.consumer(request.group.name)
    response = pb.AckMessageResponse()

    async def acknowledge(entry: pb.AckMessageEntry) -> None:
        result = response.entries.add(
            message_id=entry.message_id, receipt_handle=entry.receipt_handle
        )
        try:
            async with _settling(client, request, entry.receipt_handle) as receipt:
                now_ms = wall_ms()
                # Brokers confirm a late acknowledgement and ignore it. It is sent all the same,
                # so that a wrong clock on this machine cannot cause endless redelivery.
                await receipt.acknowledge(client.calls, caller.left_ms)
            receipt.check_in_time(now_ms)
            result.status.code = Code.OK
        except (Rejection, ClientError) as e:
            set_error(result.status, e)

    if len(request.entries) == 1:  # the usual case needs no further task
        await acknowledge(request.entries[0])
    else:
        await asyncio.gather(*map(acknowledge, request.entries))
    summarize(response)
    return response


async def change_invisible_duration(
    caller: Caller, request: pb.ChangeInvisibleDurationRequest
) -> pb.ChangeInvisibleDurationResponse:
    """Set a message's invisible time, and return its new receipt handle."""
    client = await caller.consumer(request.group.name)
    invisible_ms = _invisible_ms(request, 0, caller.endpoint.config)
    async with _settling(client, request, request.receipt_handle) as receipt:
        changed = await receipt.change_invisible(
            client.calls, invisible_ms, caller.left_ms, failed=not request.suspend
        )
    return pb.ChangeInvisibleDurationResponse(receipt_handle=changed.text())


async def forward_to_dead_letters(
    caller: Caller, request: pb.ForwardMessageToDeadLetterQueueRequest
) -> pb.ForwardMessageToDeadLetterQueueResponse:
    """Dead-letter a message that a FIFO consumer has failed to process."""
    client = await caller.consumer(request.group.name)
    async with _settling(client, request, request.receipt_handle) as receipt:
        await receipt.dead_letter(client.calls, request.message_id, caller.left_ms)
    return pb.ForwardMessageToDeadLetterQueueResponse()


def _settling(
    client: Client, request: SettleRequest, handle: str
) -> AbstractAsyncContextManager[Receipt]:
    """Stop renewing a message, and yield its latest receipt; the client has only the original."""
    receipt = Receipt.parse(request.group.name, request.topic.name, handle)
    return client.renewals.settling(receipt.text(), receipt)
