"""The ReceiveMessage call: a long poll, whose messages stay invisible to the rest of the group.

Normally it needs no task: the pop is written to the leader at once, and its response ends the call.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from ledgermq.base.clock import wall_ms
from ledgermq.base.logger import get_logger
from ledgermq.client.errors import BrokerRefused, InvalidArgument
from ledgermq.client.subscription import ALL, SQL, TAG, Subscription
from ledgermq.proxy.client_settings import LITE_PUSH, LITE_SIMPLE, max_attempts
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.context import Caller
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.popped import Encoded, Popped, Received, Wanted, encode
from ledgermq.proxy.requests import checked_field, checked_invisible_ms
from ledgermq.proxy.schema import pb, set_ms, to_ms
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.headers.pop import PopMessageRequest
from ledgermq.remoting.message.properties import order_key

from .lite import check_binding
from .polling import has_one_source, poll
from .pops import Pop, pop
from .responder import Responder

log = get_logger(__name__)

_SQL_FILTER = 2
_ANY_QUEUE = -1
_FROM_END = 1
_GO: Final = "GO"
_LITE_KINDS: Final = frozenset({LITE_PUSH, LITE_SIMPLE})
# A long poll ends this long before the client's deadline, to leave time for the response.
_RESPONSE_MS = 500
# Long polls must not take all streams of a connection: acks and further polls would wait for them.
_CROWDED_POLL_MS = 500
_FOUND: Final = pb.ReceiveMessageResponse(status=pb.Status(code=Code.OK)).SerializeToString()
_NOT_FOUND: Final = pb.ReceiveMessageResponse(
    status=pb.Status(code=Code.MESSAGE_NOT_FOUND, message="no new message")
).SerializeToString()


def needs_to_receive(request: pb.ReceiveMessageRequest) -> Sequence[Need]:
    """The permissions for `receive_message`."""
    topic = Need.topic(request.message_queue.topic.name, Perm.SUB)
    return topic, Need.group(request.group.name)


def receive_message(
    caller: Caller, request: pb.ReceiveMessageRequest, responder: Responder
) -> None:
    """Pop messages, once the settings of the consumer group are known."""
    metadata = caller.endpoint.metadata
    group, topic = request.group.name, request.message_queue.topic.name

    async def look_up() -> None:
        settings = await metadata.group(group, [topic], caller.left_ms)
        _Receive(caller, request, responder, settings).start()

    if settings := metadata.cached_group(group, topic):
        _Receive(caller, request, responder, settings).start()
    else:
        responder.run(look_up)


class _Receive:
    """One call from its pop to its response."""

    __slots__ = (
        "_broker_name", "_caller", "_client", "_header", "_is_push", "_responder", "_settings",
        "_wanted",
    )  # fmt: skip

    def __init__(
        self,
        caller: Caller,
        request: pb.ReceiveMessageRequest,
        responder: Responder,
        settings: SubscriptionGroupConfig,
    ) -> None:
        self._caller, self._responder = caller, responder
        self._client = client = caller.consumer(request.group.name)
        queue, is_ordered = request.message_queue, settings.consume_message_orderly
        subscription = _subscribe(client, queue.topic.name, request.filter_expression)
        client.is_ordered = is_ordered
        call = responder.call
        self._header = _pop_header(caller, call, request, subscription, is_ordered=is_ordered)
        self._settings = settings
        if settings.is_ordered_by_key or client.kind in _LITE_KINDS:
            _choose_keys(self._header, client, settings, is_push=request.auto_renew)
        self._broker_name, self._is_push = queue.broker.name, request.auto_renew
        wants = subscription.wants if subscription.tags else None
        self._wanted = Wanted(max_attempts(settings), wants)

    def start(self) -> None:
        """Send the pop."""
        client, header = self._client, self._header
        if self._settings.has_subscribers:
            self._responder.run(self._pop_names)
        elif self._is_push or has_one_source(client, header.topic):
            pop = Pop(client, header, self._broker_name, self._caller.deadline_ms, self._on_popped)
            self._responder.abandon = pop.cancel
            pop.start()
        else:
            self._responder.run(self._poll)

    async def _poll(self) -> None:
        left_ms = self._caller.left_ms
        self._on_popped(await poll(self._client, self._header, self._broker_name, left_ms))

    async def _pop_names(self) -> None:
        caller, client, header = self._caller, self._client, self._header
        request = pop if self._is_push else poll

        async def send(own: PopMessageRequest) -> Popped | None:
            return await request(client, own, self._broker_name, caller.left_ms)

        await client.shared.upstream.open(caller.left_ms)
        names = client.names_in(header.topic)
        self._on_popped(await names.pop(self._broker_name, header, send, caller.left_ms))

    def _encode(self, messages: Sequence[Received]) -> Encoded:
        return encode(
            messages, self._header.invisible_time, is_lite=bool(self._settings.lite_topic)
        )

    def _on_popped(self, popped: Popped | Exception | None) -> None:
        responder = self._responder
        responder.abandon = None
        try:
            if isinstance(popped, Exception):
                responder.fail(popped)
            elif popped is None:
                self._deliver(Encoded([], [], []))
            elif not self._settings.lite_topic and (
                encoded := popped.encode_if_usual(self._wanted)
            ):
                self._deliver(encoded)
            elif all(map(self._wanted.includes, found := popped.decode())):
                self._deliver(self._encode(found))
            else:
                responder.run(partial(self._settle_and_deliver, found))
        except Exception as e:  # noqa: BLE001 (it would close a connection that clients share)
            responder.fail(e)

    async def _settle_and_deliver(self, found: Sequence[Received]) -> None:
        """Settle the popped messages that the client does not get, and deliver the others."""
        caller, calls, header = self._caller, self._client.calls, self._header
        wanted: list[Received] = []
        # The leases that have a message in this response so far, and those that it has blocked.
        begun, blocked = set[object](), set[object]()
        by_key = self._settings.is_ordered_by_key
        for received in found:
            message, receipt, attempt = received
            lease = receipt.handle.retry, message.queue_id, by_key and order_key(message.properties)
            is_first = lease not in begun
            begun.add(lease)
            if lease in blocked:
                continue
            if self._wanted.includes(received):
                wanted.append(received)
            elif not self._wanted.has_tag(received):
                await receipt.acknowledge(calls, caller.left_ms)
            elif attempt > self._wanted.attempts:
                if not await self._dead_letter(received):
                    blocked.add(lease)
            else:
                # It stays invisible, is retried, and ends in the dead letters with its body intact.
                problem = message.unpack_error
                log.error("cannot deliver %s of %s: %s", message.msg_id, header.topic, problem)
                # An ordered one fails only at the head of its lease: that ends all renewals.
                if receipt.is_renewable and (not header.order or is_first):
                    await receipt.change_invisible(calls, header.invisible_time, caller.left_ms)
                if header.order:
                    if receipt.handle.retry != "0" and not by_key:
                        break  # a retry queue comes before all other queues
                    blocked.add(lease)
        self._deliver(self._encode(wanted))

    async def _dead_letter(self, received: Received) -> bool:
        """Move a message to the dead letters; False: that was refused, and only its key waits."""
        message_id = received.message.msg_id
        try:
            await received.receipt.dead_letter(self._client.calls, message_id, self._caller.left_ms)
        except BrokerRefused as e:
            if not self._settings.is_ordered_by_key:
                raise
            log.warning(
                "message %s cannot become a dead letter, so its key waits: %s", message_id, e
            )
            return False
        return True

    def _deliver(self, encoded: Encoded) -> None:
        messages = encoded.responses
        if messages and self._header.lmq_renewable:
            self._renew_after_arrival(encoded)
        end = pb.ReceiveMessageResponse()
        set_ms(end.delivery_timestamp, wall_ms())
        first, code = (_FOUND, Code.OK) if messages else (_NOT_FOUND, Code.MESSAGE_NOT_FOUND)
        self._responder.finish([first, *messages, end.SerializeToString()], code, len(messages))

    def _renew_after_arrival(self, encoded: Encoded) -> None:
        """Start to renew messages when the client confirms their response.

        A client cannot settle the messages of a lost response, so renewals would keep them hidden.
        """
        add = self._client.renewals.add
        messages = [
            add(handle, r, r.handle.broker_name, r.handle.invisible_time)
            for handle, r in zip(encoded.handles, encoded.receipts, strict=True)
        ]

        def set_arrived(has_arrived: bool) -> None:
            for held in messages:
                held.has_arrived = has_arrived

        set_arrived(False)
        self._responder.call.confirm(partial(set_arrived, True))


def _choose_keys(
    header: PopMessageRequest, client: Consumer, settings: SubscriptionGroupConfig, *, is_push: bool
) -> None:
    """Shape the response of a group that is ordered by key, so that no key delays another."""
    if client.kind in _LITE_KINDS:
        check_binding(settings, header.topic)
    elif client.kind and settings.lite_topic:
        reason = f"consumer group {settings.group_name} takes only lite consumers; use another"
        raise Rejection(Code.ILLEGAL_CONSUMER_GROUP, reason)
    header.lmq_per_key = header.max_msg_nums
    if settings.lite_topic and client.language == _GO:
        # Its lite push consumer asks as a simple one does, and passes a message that has failed.
        header.lmq_keys = header.lmq_per_key = 1
    elif settings.lite_topic and is_push:
        header.lmq_keys = 1  # it handles a response in sequence
    elif is_push:  # it handles a response in parallel
        header.lmq_keys, header.lmq_per_key, header.max_msg_nums = header.max_msg_nums, 1, 1


def _subscribe(client: Consumer, topic: str, expression: pb.FilterExpression) -> Subscription:
    """Return a consumer's subscription; register it first if it is new or has changed."""
    known, kind = client.subscriptions.get(topic), SQL if expression.type == _SQL_FILTER else TAG
    if known is None or known.kind != kind or known.expression != (expression.expression or ALL):
        client.subscribe([known := subscription_of(topic, expression)])
    return known


def subscription_of(topic: str, expression: pb.FilterExpression) -> Subscription:
    """Return a subscription from a client's filter expression.

    Raises:
        Rejection: the expression names no tag, or is too long.
    """
    kind = SQL if expression.type == _SQL_FILTER else TAG
    try:
        return Subscription(topic, checked_field("filter", expression.expression), wall_ms(), kind)
    except InvalidArgument as e:
        raise Rejection(Code.ILLEGAL_FILTER_EXPRESSION, str(e)) from e


def _pop_header(
    caller: Caller,
    call: Call,
    request: pb.ReceiveMessageRequest,
    subscription: Subscription,
    *,
    is_ordered: bool,
) -> PopMessageRequest:
    """Return the header of the pop request; `is_ordered`: the consumer group is a FIFO group."""
    config = caller.endpoint.config
    invisible_ms = config.default_invisible_time_mills
    if not request.auto_renew:
        min_ms = config.min_invisible_time_mills_for_recv
        invisible_ms = checked_invisible_ms(request.invisible_duration, min_ms, config)
    wait_ms = config.grpc_client_consumer_max_long_polling_timeout_millis
    if request.HasField("long_polling_timeout"):
        wait_ms = min(wait_ms, to_ms(request.long_polling_timeout))
    if call.is_crowded:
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
        attempt_id=checked_field("attempt id", request.attempt_id),
        lmq_renewable=(request.auto_renew and config.enable_proxy_auto_renew) or None,
    )
