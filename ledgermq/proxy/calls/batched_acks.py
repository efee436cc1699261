"""The batched path of acks: those that a push consumer sends together become one request."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ledgermq.client.consumer.pop_handle import PopHandle, batch_ack_body
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.context import Caller
from ledgermq.proxy.requests import UsualAcks, read_usual_acks
from ledgermq.proxy.schema import wire
from ledgermq.remoting.acl.needs import Need
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.pending_calls import Outcome

from .batch_responder import BatchResponder
from .leader_call import ready_leader, write_request
from .settlements import needs_to_ack

_ACK: Final = int(RequestCode.ACK_MESSAGE)
_BATCH_ACK: Final = int(RequestCode.BATCH_ACK_MESSAGE)
# Brokers serve fewer acks faster as single requests.
_MIN_MERGED: Final = 4


def merge_acks(
    caller: Caller, responder: BatchResponder, check: Callable[[Sequence[Need]], None]
) -> int:
    """Acknowledge messages of one topic and broker group together; see `Method.start_batch`.

    It takes only messages that mqproxy renews and whose receipts are renewable. Their handles
    cannot expire, and every broker that issues such receipts knows batch acks.
    """
    acks = read_usual_acks(responder.batch.requests)
    if not acks.handles:
        return 0
    check(needs_to_ack(acks))
    client = caller.consumer(acks.group)
    handles = _stop_renewals(client, acks.topic, acks.handles)
    upstream = client.shared.upstream
    leader = ready_leader(upstream, acks.topic, handles[0].broker_name) if handles else None
    if leader is None:
        return 0
    respond, left_ms = partial(_respond, client, responder, acks), caller.left_ms
    if len(handles) >= _MIN_MERGED:
        command = request(_BATCH_ACK, body=batch_ack_body(acks.group, acks.topic, handles))
        leader.connection.call(command, left_ms, partial(respond, range(len(handles))))
        return len(handles)
    for at, handle in enumerate(handles):
        header, done = handle.ack_request(acks.group, acks.topic), partial(respond, (at,))
        write_request(upstream, leader.connection, _ACK, header, left_ms, done)
    return len(handles)


def _stop_renewals(client: Consumer, topic: str, texts: Sequence[str]) -> list[PopHandle]:
    """Return the pop handles of the first receipts, as far as one request can acknowledge them."""
    handles: list[PopHandle] = []
    for text in texts:
        held = client.renewals.stop(text)
        if held is None or held.is_queued:
            break
        receipt = held.message
        if receipt.topic != topic or not receipt.is_renewable:
            break
        if handles and receipt.handle.broker_name != handles[0].broker_name:
            break
        handles.append(receipt.handle)
    return handles


def _respond(
    client: Consumer,
    responder: BatchResponder,
    acks: UsualAcks,
    positions: Sequence[int],
    outcome: Outcome,
) -> None:
    """End the calls of one request to the leader."""
    if not isinstance(outcome, RemotingCommand) or outcome.code:
        # Repeating an ack is harmless. The handler follows the leader, or reports the error.
        for at in positions:
            responder.batch.start(at)
        return
    ids, texts = acks.message_ids, acks.handles
    for at in positions:
        client.renewals.remove(texts[at])
    responder.finish({at: wire.acknowledged(ids[at], texts[at]) for at in positions})
