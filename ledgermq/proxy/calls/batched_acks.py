"""The batched path of acks: those that a push consumer sends together become one request."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ledgermq.client.consumer.pop_handle import PopHandle, batch_ack_body
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.context import Caller
from ledgermq.proxy.requests import read_usual_acks
from ledgermq.proxy.schema import wire
from ledgermq.remoting.acl.needs import Need
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.pending_calls import Outcome

from .batch_responder import BatchResponder
from .leader_call import ready_leader, write_request
from .settlements import needs_to_ack

_ACK: Final = int(RequestCode.ACK_MESSAGE)


def merge_acks(
    caller: Caller, responder: BatchResponder, check: Callable[[Sequence[Need]], None]
) -> int:
    """Acknowledge messages of one topic and broker group in one request; see `Method.start_batch`.

    It takes only messages that mqproxy renews at one of our brokers. Their handles are valid and
    cannot expire, and all of our brokers know batch acks.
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
    count, connection = len(handles), leader.connection
    done = partial(_respond, client, responder, acks.message_ids[:count], acks.handles[:count])
    if count == 1:  # brokers serve a single ack faster than a batch
        header = handles[0].ack_request(acks.group, acks.topic)
        write_request(upstream, connection, _ACK, header, caller.left_ms, done)
    else:
        body = batch_ack_body(acks.group, acks.topic, handles)
        connection.call(request(RequestCode.BATCH_ACK_MESSAGE, body=body), caller.left_ms, done)
    return count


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
    message_ids: list[str],
    texts: list[str],
    outcome: Outcome,
) -> None:
    if not isinstance(outcome, RemotingCommand) or outcome.code:
        # Repeating an ack is harmless. The handler follows the leader, or reports the error.
        for at in range(len(texts)):
            responder.batch.start(at)
        return
    for text in texts:
        client.renewals.remove(text)
    responder.finish(dict(enumerate(map(wire.acknowledged, message_ids, texts))))
