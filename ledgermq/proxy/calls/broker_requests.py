"""Requests that brokers send to a gRPC client; mqproxy relays them on the Telemetry stream."""

import asyncio
import secrets
from itertools import islice
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import wait_up_to
from ledgermq.client.consumer.pop.renewal import Held
from ledgermq.proxy.clients.consumer import Consumer, ConsumerHandlers
from ledgermq.proxy.clients.producer import Producer, ProducerHandlers
from ledgermq.proxy.messages import delivered
from ledgermq.proxy.receipts import Receipt
from ledgermq.proxy.schema import pb
from ledgermq.remoting.bodies.consumer import MAX_HANDLERS, ConsumerRunningInfo, HandlerInfo
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection, HandlerResult
from ledgermq.remoting.headers.client import ConsumerRunningInfoRequest
from ledgermq.remoting.headers.transaction import CHECK_CONFIRM_MS, CheckTransactionStateRequest
from ledgermq.remoting.message import decode_record

from .transactions import TransactionId

log = get_logger(__name__)

# Shorter than the timeout of mqadmin, which should still get the rest of the status.
_STACK_TRACE_S: Final = 2.0


def check_transaction(
    client: Producer, _connection: Connection, command: RemotingCommand
) -> HandlerResult:
    """Pass a broker's transaction check (request 39) to the producer; respond once it arrives."""
    header = CheckTransactionStateRequest.of(command)
    message = decode_record(command.body)
    check = pb.TelemetryCommand()
    orphan = check.recover_orphaned_transaction_command
    orphan.transaction_id = TransactionId(
        header.broker_name or "",
        header.tran_state_table_offset,
        header.commit_log_offset,
        message.msg_id,
        from_check=True,
    ).text()
    orphan.message.CopyFrom(delivered(message))
    arrived = asyncio.Event()
    if not client.send_check(message.topic, check.SerializeToString(), arrived.set):
        log.info("%s can no longer get transaction checks of %s", client.id, message.topic)
    elif not command.is_oneway:
        return _confirm(arrived)
    return None


async def _confirm(arrived: asyncio.Event) -> RemotingCommand:
    await wait_up_to(CHECK_CONFIRM_MS / 1000, arrived.wait())
    return response(ResponseCode.SUCCESS if arrived.is_set() else ResponseCode.SYSTEM_ERROR)


async def running_info(
    client: Consumer, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Report a consumer's status (request 307). It owns no queues, because it pops messages."""
    header = ConsumerRunningInfoRequest.of(command)
    handled = (held for held in client.renewals if held.is_handled)
    info = ConsumerRunningInfo(
        properties={
            "PROP_CONSUME_TYPE": "CONSUME_POP",
            "PROP_CONSUMEORDERLY": str(client.is_ordered).lower(),
            "PROP_CONSUMER_START_TIMESTAMP": str(client.created_ms),
            "protocol": "gRPC",
            "language": client.language,
            "version": ".".join(map(str, client.traits.version)),
            "messagesBeingRenewed": str(len(client.renewals)),
        },
        subscription_set=[s.to_data() for s in client.subscriptions.values()],
        handlers=[*map(_handler_info, islice(handled, MAX_HANDLERS))] or None,
        jstack=await _stack_trace(client) if header.jstack_enable else None,
    )
    return response(ResponseCode.SUCCESS, body=info.encode(standard=False))


def _handler_info(held: Held[Receipt]) -> HandlerInfo:
    group, topic, handle, _ = held.message
    return handle.handler_info(group, topic, mono_ms() - held.received_ms)


async def _stack_trace(client: Consumer) -> str:
    """Return the client's thread stacks, or the reason why there are none."""
    if not client.streams:
        return "the client has no Telemetry stream to this mqproxy"
    nonce = secrets.token_hex(8)
    client.stack_traces[nonce] = asyncio.get_running_loop().create_future()
    try:
        ask = pb.TelemetryCommand(print_thread_stack_trace_command=pb.Nonce(nonce=nonce))
        client.streams[-1].send(ask.SerializeToString())
        async with asyncio.timeout(_STACK_TRACE_S):
            return await client.stack_traces[nonce]
    except TimeoutError:
        return f"the client sent no thread stacks within {_STACK_TRACE_S:g} s"
    finally:
        del client.stack_traces[nonce]


PRODUCER_HANDLERS: Final[ProducerHandlers] = {
    RequestCode.CHECK_TRANSACTION_STATE: check_transaction
}
CONSUMER_HANDLERS: Final[ConsumerHandlers] = {
    RequestCode.GET_CONSUMER_RUNNING_INFO: running_info,
    # gRPC consumers pop, so they do not rebalance.
    RequestCode.NOTIFY_CONSUMER_IDS_CHANGED: lambda *_: None,
}
