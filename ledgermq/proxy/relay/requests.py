"""Where the relay sends a request, and what becomes of it when its leader is lost. No I/O."""

import re
from typing import Final

import msgspec

from ledgermq.base.errors import LedgerMQError
from ledgermq.compiled import twin_in
from ledgermq.remoting import frame
from ledgermq.remoting.acl.permissions import FileAccounts
from ledgermq.remoting.bodies.route import OWN_LANGUAGE
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode, Where
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.forwarding import (
    FORWARDING_FIELDS,
    REPEAT_FIELD,
    refuse_oversized,
    with_fields,
)
from ledgermq.remoting.headers.client import HeartbeatResponse
from ledgermq.remoting.headers.pop import PopMessageResponse
from ledgermq.remoting.headers.pull import PullMessageRequest, PullMessageResponse
from ledgermq.remoting.headers.relay import NODE_FIELD
from ledgermq.remoting.message.batch import first_properties
from ledgermq.remoting.response_codes import MAY_BE_STORED, NOT_LEADER

FOR_NAME_SERVERS: Final = frozenset(code for code in Code if code.row.where is Where.NAME_SERVER)
# Brokers' registrations would let a client choose the addresses that the relay dials.
NOT_RELAYED: Final = {Code.RELAY_HELLO} | {
    code
    for code in FOR_NAME_SERVERS
    if code.row.permission.file_accounts is FileAccounts.ADMINISTRATORS
    and not code.row.permission.is_audited
}
SENDS: Final = frozenset({Code.SEND_MESSAGE, Code.SEND_MESSAGE_V2, Code.SEND_BATCH_MESSAGE})
REPLIES: Final = frozenset({Code.SEND_REPLY_MESSAGE, Code.SEND_REPLY_MESSAGE_V2})
PULLS: Final = frozenset({Code.PULL_MESSAGE, Code.LITE_PULL_MESSAGE})
LONG_POLLS: Final = PULLS | {Code.POP_MESSAGE, Code.NOTIFICATION}
MEMBERSHIP: Final = frozenset({Code.HEART_BEAT, Code.UNREGISTER_CLIENT})
FOR_EACH_NODE: Final = {code for code in Code if Where.EACH_NODE in code.row.where} - MEMBERSHIP
FILE_ACCOUNTS: Final = {code for code in FOR_EACH_NODE if Where.NAME_SERVER in code.row.where}
# An operator must decide whether to repeat a change.
_REPEATABLE: Final = {code for code in Code if not code.row.permission.is_audited} - REPLIES

# Clients retry a send after 3 s. By then the relay must have given its own copy up.
WAIT_MS: Final = 2700
# A request may itself be the reason why brokers close its connection.
_MAX_ATTEMPTS: Final = 5
# A second hold of an older pop could outlast the client's timeout.
_YOUNG_POP_MS: Final = 1000
_SUSPEND_FLAG: Final = 2
_BATCH: Final = int(Code.SEND_BATCH_MESSAGE)
_UNIQUE_KEY: Final = re.compile("UNIQ_KEY\x01[^\x02]")
STOPPING: Final = "the relay stops; try again"


class _Fields(msgspec.Struct, gc=False, rename={"node": NODE_FIELD}):
    node: str | None = None
    # Of a send, with their long and short names.
    properties: object = None
    i: object = None
    batch: object = None
    m: object = None


class Head(msgspec.Struct, gc=False, rename={"fields": "extFields"}):
    """The parts of a header that the relay needs of every frame."""

    code: int
    opaque: int = 0
    flag: int = 0
    fields: _Fields | None = None


class Request(msgspec.Struct, gc=False):
    """A request without a response.

    Attributes:
        data: its frame, without the length.
        attempts: how many brokers have been sent it.
        is_oneway: its client expects no response.
        is_rejected: the last broker has responded that it does not lead.
        key: the unique key that the relay has given a send without one.
    """

    code: int
    data: bytes
    arrived_ms: int
    attempts: int = 0
    is_oneway: bool = False
    is_rejected: bool = False
    key: str = ""


_decode_head = msgspec.json.Decoder(Head).decode


def head_of(data: bytes) -> Head:
    """Read the head of a frame; raise FrameError if it is invalid."""
    try:
        return _decode_head(data[4 : 4 + int.from_bytes(data[:4])])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        command = frame.decode(data, frame.MAX_REQUEST_HEADER_BYTES)
        return Head(
            command.code,
            command.opaque,
            command.flag,
            _Fields(*map(command.field, _Fields.__struct_encode_fields__)),
        )


@twin_in("_relayed_sends", Head=Head)
def head_of_keyed_send(_data: bytes, /) -> Head | None:
    """A quicker `head_of` for usual sends with a unique key; else None, as in pure Python."""
    return None


def needs_key(head: Head, data: bytes) -> bool:
    """Whether the first message of a send has no unique key, and the relay can add one."""
    if head.code not in SENDS:
        return False
    fields = head.fields or _Fields()
    properties = fields.i or fields.properties
    if head.code == _BATCH or (fields.m or fields.batch) in ("true", "1", True):
        properties = first_properties(data, 4 + int.from_bytes(data[1:4])).decode("latin-1")
    if _UNIQUE_KEY.search(str(properties)):
        return False
    command = frame.decode(data, frame.MAX_REQUEST_HEADER_BYTES)
    return refuse_oversized(command) is None and FORWARDING_FIELDS.isdisjoint(command.ext)


def renumbered(data: bytes, opaque: int, flag: int) -> bytes:
    """Return a whole frame with another opaque and flag, which no signature covers."""
    command = frame.decode(data)
    command.opaque, command.flag = opaque, flag
    return frame.encode(command)


def next_attempt(request: Request) -> bytes:
    """Count an attempt, and return its whole frame."""
    request.attempts += 1
    request.is_rejected = False
    if (request.attempts == 1 and not request.key) or request.code not in SENDS:
        return len(request.data).to_bytes(4) + request.data
    return marked(request)


def marked(request: Request) -> bytes:
    """Return the whole frame of a send, with the relay's key and the mark of a repeat."""
    command = frame.decode(request.data)
    copy = with_fields(command, {REPEAT_FIELD: f"{request.attempts > 1:d}{request.key}"})
    copy.opaque = command.opaque
    return frame.encode(copy)


def is_due(request: Request) -> bool:
    """Whether a working leader responds soon. It never responds to an undecided transaction."""
    if request.code == Code.END_TRANSACTION:
        return not request.attempts
    return request.code not in LONG_POLLS


def is_not_leader(reply: RemotingCommand) -> bool:
    """Whether the next leader would give another response."""
    return reply.code == ResponseCode.GO_AWAY or (reply.remark or "").startswith(NOT_LEADER)


def substitute(request: Request, now_ms: int) -> RemotingCommand | None:
    """Return the relay's own response to a request whose leader is lost; None: repeat it."""
    if request.code in MEMBERSHIP:  # `Membership` repeats it
        return response(ResponseCode.SUCCESS, ext=HeartbeatResponse(is_sub_change=True).to_ext())
    error = failure(request, "the leader was lost")
    if request.code not in _REPEATABLE or request.attempts >= _MAX_ATTEMPTS:
        return error
    if request.code not in LONG_POLLS:
        return None
    try:
        command = frame.decode(request.data)
        if request.code in PULLS:
            return _pull_again(PullMessageRequest.of(command))
    except LedgerMQError:
        return error
    if now_ms - request.arrived_ms < _YOUNG_POP_MS:
        return None
    # ledgermq's client retries at once and keeps its attempt id. Java's pauses after an error.
    if request.code != Code.POP_MESSAGE or command.language == OWN_LANGUAGE:
        return error
    empty = PopMessageResponse(pop_time=0, invisible_time=0, revive_qid=0, rest_num=0)
    return response(ResponseCode.POLLING_TIMEOUT, ext=empty.to_ext())


def _pull_again(pull: PullMessageRequest) -> RemotingCommand | None:
    """Let the client renew a held pull, whose timeout and consumer offset may be outdated."""
    if not pull.sys_flag & _SUSPEND_FLAG:
        return None
    at = pull.queue_offset
    header = PullMessageResponse(
        suggest_which_broker_id=0, next_begin_offset=at, min_offset=0, max_offset=at
    )
    return response(ResponseCode.PULL_RETRY_IMMEDIATELY, ext=header.to_ext())


def failure(request: Request, reason: str) -> RemotingCommand:
    """Return the error for a request that no leader has responded to."""
    remark = f"{NOT_LEADER}{reason}"
    if request.code in SENDS:
        # After this code, Java clients of all versions send to another broker name.
        error = response(ResponseCode.SYSTEM_ERROR, remark)
        return with_doubt(error) if request.attempts else error
    doubt = "; the request may have been carried out" if request.attempts else ""
    return response(ResponseCode.SERVICE_NOT_AVAILABLE, remark + doubt)


def with_doubt(error: RemotingCommand) -> RemotingCommand:
    """Mark the error of a repeated send, so that the client's retry stays in this broker group."""
    error.remark = f"{error.remark}; an earlier attempt {MAY_BE_STORED}"
    return error
