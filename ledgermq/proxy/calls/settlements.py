"""Calls about received messages: acknowledge, change the invisible time, dead-letter."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

from ledgermq.base.clock import wall_ms
from ledgermq.client.consumer.renewal import Held
from ledgermq.client.errors import ClientError
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.context import Caller
from ledgermq.proxy.receipts import Receipt
from ledgermq.proxy.requests import check_entries, checked_field, checked_invisible_ms
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Rejection, set_error, summarize
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.codes import RequestCode

from .leader_call import LeaderCall, Outcome
from .responder import Responder

SettleRequest = (
    pb.AckMessageRequest
    | pb.ChangeInvisibleDurationRequest
    | pb.ForwardMessageToDeadLetterQueueRequest
)

_ACK: Final = int(RequestCode.ACK_MESSAGE)
_OK: Final = int(Code.OK)


def needs_to_read(request: SettleRequest) -> Sequence[Need]:
    """The permissions for requests about messages that were received."""
    return Need.topic(request.topic.name, Perm.SUB), Need.group(request.group.name)


def ack_message(caller: Caller, request: pb.AckMessageRequest, responder: Responder) -> None:
    """Acknowledge messages; the response has a status for each."""
    entries, group, topic = request.entries[:], request.group.name, request.topic.name
    check_entries(entries)
    acks = _Acks(caller.consumer(group), responder, caller.deadline_ms, len(entries))
    for entry in entries:
        acks.start(topic, entry.message_id, entry.receipt_handle)


class _Acks:
    """The acks of one request; they continue if the call is cancelled."""

    __slots__ = ("_client", "_deadline_ms", "_missing", "_responder", "_response")

    def __init__(
        self, client: Consumer, responder: Responder, deadline_ms: int, count: int
    ) -> None:
        self._client = client
        self._responder = responder
        self._deadline_ms = deadline_ms
        self._missing = count
        self._response = pb.AckMessageResponse()

    def start(self, topic: str, message_id: str, handle: str) -> None:
        """Stop renewing a message, and send its latest receipt; the client has only the first."""
        client = self._client
        result = self._response.entries.add(message_id=message_id, receipt_handle=handle)
        held = client.renewals.stop(handle)
        if held is None or held.message.topic != topic:
            try:
                self._send(result, Receipt.parse(client.group, topic, handle))
            except Rejection as e:
                self._settle(result, e)
        elif held.lock.locked():
            client.shared.jobs.start(self._send_after_renewal(result, held))
        else:
            self._send(result, held.message)

    async def _send_after_renewal(
        self, result: pb.AckMessageResultEntry, held: Held[Receipt]
    ) -> None:
        self._send(result, await held.current())

    def _send(self, result: pb.AckMessageResultEntry, receipt: Receipt) -> None:
        # Brokers confirm a late ack and ignore it. It is sent all the same, so that a wrong clock
        # on this machine cannot cause endless redelivery.
        done = partial(self._on_outcome, result, receipt.lateness(wall_ms()))
        header = receipt.handle.ack_request(receipt.group, receipt.topic)
        upstream = self._client.shared.upstream
        LeaderCall("ack", upstream, receipt.queue, _ACK, header, self._deadline_ms, done).start()

    def _on_outcome(
        self, result: pb.AckMessageResultEntry, lateness: Rejection | None, outcome: Outcome
    ) -> None:
        if isinstance(outcome, ClientError):
            self._settle(result, outcome)  # the latest receipt stays, for a retry
        else:
            self._client.renewals.remove(result.receipt_handle)
            self._settle(result, lateness)

    def _settle(
        self, result: pb.AckMessageResultEntry, error: ClientError | Rejection | None
    ) -> None:
        if error is None:
            result.status.code = _OK
        else:
            set_error(result.status, error)
        self._missing -= 1
        if not self._missing:
            summarize(self._response)
            self._responder.respond(self._response)


async def change_invisible_duration(
    caller: Caller, request: pb.ChangeInvisibleDurationRequest
) -> pb.ChangeInvisibleDurationResponse:
    """Set a message's invisible time, and return its new receipt handle."""
    client = await caller.connected_consumer(request.group.name)
    invisible_ms = checked_invisible_ms(request.invisible_duration, 0, caller.endpoint.config)
    async with _settling(client, request, request.receipt_handle) as receipt:
        changed = await receipt.change_invisible(
            client.calls, invisible_ms, caller.left_ms, failed=not request.suspend
        )
    return pb.ChangeInvisibleDurationResponse(receipt_handle=changed.text())


async def forward_to_dead_letters(
    caller: Caller, request: pb.ForwardMessageToDeadLetterQueueRequest
) -> pb.ForwardMessageToDeadLetterQueueResponse:
    """Dead-letter a message that a FIFO consumer has failed to process."""
    message_id = checked_field("message id", request.message_id)
    client = await caller.connected_consumer(request.group.name)
    async with _settling(client, request, request.receipt_handle) as receipt:
        await receipt.dead_letter(client.calls, message_id, caller.left_ms)
    return pb.ForwardMessageToDeadLetterQueueResponse()


def _settling(
    client: Consumer, request: SettleRequest, handle: str
) -> AbstractAsyncContextManager[Receipt]:
    """Stop renewing a message, and yield its latest receipt; the client has only the first."""
    receipt = Receipt.parse(request.group.name, request.topic.name, handle)
    return client.renewals.settling(handle, receipt)
