"""Calls about received messages: acknowledge, change the invisible time, dead-letter."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

from msgspec import Struct

from ledgermq.base.clock import wall_ms
from ledgermq.client.consumer.pop.renewal import Held
from ledgermq.client.errors import ClientError
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.context import Caller
from ledgermq.proxy.names import needs_to_consume
from ledgermq.proxy.receipts import Receipt
from ledgermq.proxy.requests import (
    AckRequest,
    check_entries,
    checked_field,
    checked_invisible_ms,
)
from ledgermq.proxy.schema import pb, to_ms, wire
from ledgermq.proxy.status import Code, Rejection, set_error, summarize
from ledgermq.remoting.acl.needs import Need
from ledgermq.remoting.codes import RequestCode

from .leader_call import LeaderCall, Outcome
from .responder import Responder

SettleRequest = pb.ChangeInvisibleDurationRequest | pb.ForwardMessageToDeadLetterQueueRequest

_ACK: Final = int(RequestCode.ACK_MESSAGE)
_OK: Final = int(Code.OK)


def needs_to_read(request: SettleRequest) -> Sequence[Need]:
    """The permissions for requests about messages that were received."""
    return needs_to_consume(request.topic.name, request.group.name)


def needs_to_ack(request: AckRequest) -> Sequence[Need]:
    """The permissions for `ack_message`."""
    return needs_to_consume(request.topic, request.group)


def ack_message(caller: Caller, request: AckRequest, responder: Responder) -> None:
    """Acknowledge messages; the response has a status for each."""
    check_entries(request.entries)
    acks = _Acks(caller.consumer(request.group), request, responder, caller.deadline_ms)
    for at in range(len(request.entries)):
        acks.start(at)


class _Acks(Struct):
    """The acks of one request; they continue if the call is cancelled.

    Attributes:
        errors: the outcome of each finished ack, by its position in the request.
    """

    client: Consumer
    request: AckRequest
    responder: Responder
    deadline_ms: int
    errors: dict[int, ClientError | Rejection | None] = {}

    def start(self, at: int) -> None:
        """Stop renewing a message, and send its latest receipt; the client has only the first."""
        client, topic, handle = self.client, self.request.topic, self.request.entries[at][1]
        held = client.renewals.stop(handle)
        if held is None or held.message.topic != topic:
            try:
                self._send(at, Receipt.parse(client.group, topic, handle))
            except Rejection as e:
                self._settle(at, e)
        elif held.lock.locked():
            client.shared.jobs.start(self._send_after_renewal(at, held))
        else:
            self._send(at, held.message)

    async def _send_after_renewal(self, at: int, held: Held[Receipt]) -> None:
        self._send(at, await held.current())

    def _send(self, at: int, receipt: Receipt) -> None:
        # Brokers confirm a late ack and ignore it. It is sent all the same, so that a wrong clock
        # on this machine cannot cause endless redelivery.
        done = partial(self._on_outcome, at, receipt.lateness(wall_ms()))
        header = receipt.handle.ack_request(receipt.group, receipt.topic)
        upstream = self.client.shared.upstream
        place = receipt.topic, receipt.handle.broker_name
        LeaderCall("ack", upstream, *place, _ACK, header, self.deadline_ms, done).start()

    def _on_outcome(self, at: int, lateness: Rejection | None, outcome: Outcome) -> None:
        if isinstance(outcome, ClientError):
            self._settle(at, outcome)  # the latest receipt stays, for a retry
        else:
            self.client.renewals.remove(self.request.entries[at][1])
            self._settle(at, lateness)

    def _settle(self, at: int, error: ClientError | Rejection | None) -> None:
        entries = self.request.entries
        self.errors[at] = error
        if len(entries) == 1 and error is None:
            self.responder.finish((wire.acknowledged(*entries[0]),), _OK)
        elif len(self.errors) == len(entries):
            response = pb.AckMessageResponse()
            for n, (message_id, handle) in enumerate(entries):
                status = response.entries.add(message_id=message_id, receipt_handle=handle).status
                status.code = _OK
                if failure := self.errors[n]:
                    set_error(status, failure)
            summarize(response)
            self.responder.respond(response)


async def change_invisible_duration(
    caller: Caller, request: pb.ChangeInvisibleDurationRequest
) -> pb.ChangeInvisibleDurationResponse:
    """Set a message's invisible time, and return its new receipt handle."""
    client = await caller.connected_consumer(request.group.name)
    invisible_ms = checked_invisible_ms(
        to_ms(request.invisible_duration), 0, caller.endpoint.config
    )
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
