"""Producer calls: send, end a transaction, recall a delayed message."""

from collections.abc import Iterable
from functools import partial
from typing import NamedTuple, Self

from ledgermq.client.errors import ClientError
from ledgermq.client.outgoing import Outgoing
from ledgermq.client.producer.delivery import Stored, deliver
from ledgermq.client.producer.send_request import send_request
from ledgermq.client.result import MessageQueue, SendStatus
from ledgermq.client.routing.route_table import TopicRoute, jump_hash
from ledgermq.proxy.clients import Client
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.context import Caller
from ledgermq.proxy.messages import NORMAL, outgoing, sent_type
from ledgermq.proxy.requests import check_entries
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Rejection, set_error, summarize
from ledgermq.remoting.acl.rules import Need, Perm
from ledgermq.remoting.clock import wall_ms
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.send import RecallMessageRequest
from ledgermq.remoting.headers.transaction import EndTransactionRequest
from ledgermq.remoting.message import SysFlag, java_hash, parse_offset_msg_id
from ledgermq.remoting.message.recall_handle import RecallHandle

_UNKNOWN = 0
_OUTCOMES = {1: SysFlag.TRANSACTION_COMMIT, 2: SysFlag.TRANSACTION_ROLLBACK}
_AFTER_CHECK = 2
_STATUSES = {
    SendStatus.SEND_OK: Code.OK,
    SendStatus.FLUSH_DISK_TIMEOUT: Code.PERSISTENCE_TIMEOUT,
    SendStatus.FLUSH_SLAVE_TIMEOUT: Code.REPLICATION_TIMEOUT,
    SendStatus.SLAVE_NOT_AVAILABLE: Code.HA_NOT_AVAILABLE,
}


class TransactionId(NamedTuple):
    """Everything that a broker needs to end a transaction, so that any mqproxy can end it.

    Attributes:
        broker_name: the broker group that stores the half message.
        queue_offset: its offset in the queue of half messages.
        physical_offset: its offset in the log.
        message_id: the id that the client gave it.
    """

    broker_name: str
    queue_offset: int
    physical_offset: int
    message_id: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a client's transaction id.

        Raises:
            Rejection: the text is malformed.
        """
        try:
            name, queue_offset, physical_offset, message_id = text.split(" ")
            return cls(name, int(queue_offset), int(physical_offset), message_id)
        except ValueError:
            reason = f"{text[:100]!r} is not the id of a transaction that was sent here"
            raise Rejection(Code.INVALID_TRANSACTION_ID, reason) from None

    def text(self) -> str:
        """Return the transaction id for the client."""
        return " ".join(map(str, self))


def needs_to_send(request: pb.SendMessageRequest) -> Iterable[Need]:
    """The permissions for `send_message`, which rejects messages of different topics."""
    return [Need.topic(message.topic.name, Perm.PUB) for message in request.messages[:1]]


def needs_to_write(request: pb.EndTransactionRequest | pb.RecallMessageRequest) -> Iterable[Need]:
    """The permissions for requests about one topic."""
    return (Need.topic(request.topic.name, Perm.PUB),)


async def send_message(caller: Caller, request: pb.SendMessageRequest) -> pb.SendMessageResponse:
    """Send the messages one after the other; the response has a status for each."""
    check_entries(request.messages)
    topic = request.messages[0].topic.name
    if any(message.topic.name != topic for message in request.messages):
        raise Rejection(Code.BAD_REQUEST, "the messages of a request must have one topic")
    config = caller.endpoint.config
    outs = _outgoing(request.messages, config)
    if config.enable_topic_message_type_check:
        await _check_types(
            caller, topic, {sent_type(m.system_properties) for m in request.messages}
        )
    client = await caller.producer()
    response = pb.SendMessageResponse()
    try:
        for out in outs:
            stored = await _send(client, out, caller.left_ms)
            _add_result(response.entries.add(), out, stored)
    except ClientError as e:
        if not response.entries:
            raise
        # The earlier messages are stored. The later ones are not sent, which keeps their order.
        for out in outs[len(response.entries) :]:
            set_error(response.entries.add(message_id=out.msg_id).status, e)
    summarize(response)
    return response


def _outgoing(messages: Iterable[pb.Message], config: ProxyConfig) -> list[Outgoing]:
    """Convert the messages of a request; decompressed, they must still fit into one request."""
    outs: list[Outgoing] = []
    size, limit = 0, config.limits.message_bytes
    for message in messages:
        outs.append(outgoing(message, config, wall_ms()))
        size += len(outs[-1].body)
        if size > limit:
            reason = (
                f"the decompressed bodies of the request exceed {limit} bytes (maxMessageSize);"
                " send fewer messages per request"
            )
            raise Rejection(Code.MESSAGE_BODY_TOO_LARGE, reason)
    return outs


async def _check_types(caller: Caller, topic: str, sent: set[int]) -> None:
    accepted = await caller.endpoint.metadata.types(topic, caller.left_ms)
    if accepted is None and sent != {NORMAL}:
        reason = (
            f"topic {topic} does not exist, and only a normal message creates a topic. Create it:"
            f" mqadmin updateTopic -t {topic} -a +message.type=TYPE"
        )
        raise Rejection(Code.TOPIC_NOT_FOUND, reason)
    if accepted is not None and not sent.issubset(accepted):
        reason = f"topic {topic} does not accept this type of message (attribute message.type)"
        raise Rejection(Code.MESSAGE_TYPE_MISMATCH, reason)


async def _send(client: Client, out: Outgoing, timeout_ms: int) -> Stored:
    queue = None
    if out.key:
        queue = queue_of(await client.route(out.topic, timeout_ms), out.key)
    build = partial(send_request, out.topic, out)
    return await deliver(client.sender, out.topic, build, timeout_ms, queue)


def queue_of(route: TopicRoute, message_group: str) -> MessageQueue | None:
    """Return the queue for all messages of a group, as RocketMQ's own proxy chooses it."""
    queues = route.write_queues
    return queues[jump_hash(java_hash(message_group), len(queues))] if queues else None


def _add_result(entry: pb.SendResultEntry, out: Outgoing, stored: Stored) -> None:
    header = stored.header
    entry.status.code = _STATUSES[stored.status]
    entry.status.message = stored.status.name
    entry.message_id = out.msg_id
    entry.offset = header.queue_offset
    if header.recall_handle:
        entry.recall_handle = header.recall_handle
    if out.sys_flag & SysFlag.TRANSACTION_PREPARED:
        physical_offset = parse_offset_msg_id(header.msg_id).offset
        entry.transaction_id = TransactionId(
            stored.queue.broker_name, header.queue_offset, physical_offset, out.msg_id
        ).text()


async def end_transaction(
    caller: Caller, request: pb.EndTransactionRequest
) -> pb.EndTransactionResponse:
    """Commit a transaction, roll it back, or leave it open."""
    transaction, topic = TransactionId.parse(request.transaction_id), request.topic.name
    if request.resolution == _UNKNOWN:
        return pb.EndTransactionResponse()  # the broker checks the transaction again later
    if request.resolution not in _OUTCOMES:
        reason = f"resolution {request.resolution} is neither COMMIT (1) nor ROLLBACK (2)"
        raise Rejection(Code.BAD_REQUEST, f"{reason}; the transaction stays open")
    header = EndTransactionRequest(
        producer_group=topic,
        tran_state_table_offset=transaction.queue_offset,
        commit_log_offset=transaction.physical_offset,
        commit_or_rollback=_OUTCOMES[request.resolution],
        msg_id=request.message_id,
        from_transaction_check=request.source == _AFTER_CHECK,
        transaction_id=transaction.message_id,
        topic=topic,
    )
    client = await caller.producer()
    queue = MessageQueue(topic, transaction.broker_name, 0)
    await client.calls.ask(
        "end transaction", queue, RequestCode.END_TRANSACTION, header, caller.left_ms
    )
    return pb.EndTransactionResponse()


async def recall_message(
    caller: Caller, request: pb.RecallMessageRequest
) -> pb.RecallMessageResponse:
    """Cancel a delayed message that is not due yet."""
    topic = request.topic.name
    header = RecallMessageRequest(
        topic=topic, recall_handle=request.recall_handle, producer_group=topic
    )
    client = await caller.producer()
    try:
        broker_name = RecallHandle.parse(request.recall_handle).broker_name
    except ValueError as e:
        raise Rejection(Code.BAD_REQUEST, f"the recall handle is invalid: {e}") from e
    queue = MessageQueue(topic, broker_name, 0)
    reply = await client.calls.ask(
        "recall", queue, RequestCode.RECALL_MESSAGE, header, caller.left_ms
    )
    return pb.RecallMessageResponse(message_id=reply.ext.get("msgId", ""))
