"""Lets a consumer process one message that an operator has chosen; offsets do not change."""

from collections.abc import Callable

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.client.decisions import Decision
from ledgermq.client.unreadable import guard_body
from ledgermq.remoting.bodies.consumer import ConsumeMessageDirectlyResult
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.message import decode_records

from .runner import Runner

OTHER_WAY = "Send it again as a new message; for dead letters, run mqadmin replayDeadLetters"


async def process_directly(
    command: RemotingCommand, runner: Runner, deserializer: Callable[[bytes], object] | None
) -> RemotingCommand:
    """Answer request 309: whether the message in its body was processed, or the error."""
    handler = next((run.handler for run in runner.runs), None)
    if handler is None:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR,
            "this consumer reads messages in a loop; only one that calls a handler (`run` or"
            f" `serve`) can be given a message. {OTHER_WAY}",
        )
    [message] = decode_records(command.body)
    guard_body(message).deserializer = deserializer
    result = ConsumeMessageDirectlyResult()
    begin_ms = mono_ms()
    try:
        await runner.work.call(handler, message)
    except Decision as e:
        result.consume_result, result.remark = "CR_LATER", repr(e)
    except Exception as e:  # noqa: BLE001 (the application's function)
        result.consume_result, result.remark = "CR_THROW_EXCEPTION", repr(e)
    result.spent_time_mills = mono_ms() - begin_ms
    return response(ResponseCode.SUCCESS, body=result.encode())
