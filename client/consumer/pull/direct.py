"""Lets a consumer process one message that an operator has chosen; offsets do not change."""

from collections.abc import Awaitable, Callable

from ledgermq.base.clock import mono_ms
from ledgermq.client.decisions import Decision
from ledgermq.remoting.bodies.consumer import ConsumeMessageDirectlyResult
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.message import MessageExt, decode_records


async def process_directly(
    command: RemotingCommand, process: Callable[[MessageExt], Awaitable[None]]
) -> RemotingCommand:
    """Answer request 309: whether the message in its body was processed, or the error."""
    [message] = decode_records(command.body)
    result = ConsumeMessageDirectlyResult()
    begin_ms = mono_ms()
    try:
        await process(message)
    except Decision as e:
        result.consume_result, result.remark = "CR_LATER", repr(e)
    except Exception as e:  # noqa: BLE001 (the application's function)
        result.consume_result, result.remark = "CR_THROW_EXCEPTION", repr(e)
    result.spent_time_mills = mono_ms() - begin_ms
    return response(ResponseCode.SUCCESS, body=result.encode())
