"""Request messages, and the replies that consumers send to them.

A request is an ordinary message whose properties name its sender. The reply goes to a broker, which
passes it on to that client. Source: DefaultMQProducerImpl.request and MessageUtil of RocketMQ.
"""

import asyncio
import uuid
from functools import partial
from typing import ClassVar

from ledgermq.base.logger import get_logger
from ledgermq.client.errors import ClientError, InvalidArgument
from ledgermq.client.ids import id_maker
from ledgermq.client.outgoing import Outgoing, body_bytes, prepare
from ledgermq.client.result import MessageQueue
from ledgermq.client.unreadable import guard_body
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.send import PushReplyRequest
from ledgermq.remoting.message import (
    Message,
    MessageExt,
    PropertyName,
    decode_properties,
    encode_properties,
)
from ledgermq.remoting.message.compression import unpack_body
from ledgermq.remoting.message.properties import split_keys
from ledgermq.remoting.registry import ProcessorRegistry

from .compressor import Compressor
from .delivery import Sender, deliver
from .send_request import send_request

log = get_logger(__name__)

# What a reply repeats of its request.
_REPEATED = (PropertyName.CORRELATION_ID, PropertyName.REPLY_TO_CLIENT, PropertyName.TTL)


class OpenRequests:
    """The requests of producers that wait for their replies."""

    # One table for all producers: a reply goes to any of those that share its connection.
    _waiting: ClassVar[dict[str, asyncio.Future[MessageExt]]] = {}

    def registry(self) -> ProcessorRegistry:
        """The handler for replies."""
        registry = ProcessorRegistry()
        registry.add(RequestCode.PUSH_REPLY_MESSAGE_TO_CLIENT, self._replied)
        return registry

    def open(self, out: Outgoing, client_id: str, timeout_ms: int) -> asyncio.Future[MessageExt]:
        """Make `out` a request; returns the future of its reply."""
        correlation_id = str(uuid.uuid4())
        out.properties += encode_properties(
            {
                PropertyName.CORRELATION_ID: correlation_id,
                PropertyName.REPLY_TO_CLIENT: client_id,
                PropertyName.TTL: str(timeout_ms),
            }
        )
        reply: asyncio.Future[MessageExt] = asyncio.get_running_loop().create_future()
        self._waiting[correlation_id] = reply
        reply.add_done_callback(lambda _: self._waiting.pop(correlation_id))
        return reply

    def _replied(self, _connection: Connection, command: RemotingCommand) -> RemotingCommand:
        header = PushReplyRequest.of(command)
        properties = decode_properties(header.properties or "")
        waiting = self._waiting.get(properties.get(PropertyName.CORRELATION_ID, ""))
        if waiting is None or waiting.done():
            return response(ResponseCode.SYSTEM_ERROR, "no request waits for this reply any more")
        body, problem = unpack_body(command.body, header.sys_flag)
        reply = MessageExt(
            topic=header.topic,
            queue_id=header.queue_id,
            queue_offset=0,
            physical_offset=0,
            store_size=len(command.body),
            body=body,
            tag=properties.get(PropertyName.TAGS, ""),
            keys=split_keys(properties.get(PropertyName.KEYS, "")),
            properties=properties,
            flag=header.flag,
            sys_flag=header.sys_flag,
            born_timestamp_ms=header.born_timestamp,
            store_timestamp_ms=header.store_timestamp,
            born_host=header.born_host,
            store_host=header.store_host,
            reconsume_times=header.reconsume_times or 0,
            prepared_transaction_offset=0,
            msg_id=properties.get(PropertyName.UNIQ_KEY, ""),
            offset_msg_id="",
            unpack_error=problem,
        )
        waiting.set_result(guard_body(reply))
        return response(ResponseCode.SUCCESS)


async def send_reply(
    sender: Sender, group: str, request: MessageExt, body: bytes | str, timeout_ms: int
) -> bool:
    """Reply to a request message; see `MessageExt.reply`."""
    cluster = request.properties.get(PropertyName.CLUSTER)
    repeated = {name: request.properties.get(name, "") for name in _REPEATED}
    if cluster is None or not repeated[PropertyName.REPLY_TO_CLIENT]:
        raise InvalidArgument(
            f"message {request.msg_id} is no request", "Reply only to what `Producer.request` sends"
        )
    topic = f"{cluster}_REPLY_TOPIC"
    msg_id = id_maker(sender.instance.local_ip).next_id()
    out = prepare(Message(topic, body_bytes(body)), msg_id)
    # A broker passes the reply on before it checks the size, so a repeated one finds no request.
    await Compressor().compress(out, compress=True, may_repeat=False)
    out.properties += encode_properties({**repeated, PropertyName.MSG_TYPE: "reply"})
    # The client that asked is connected to the leader that has stored its request.
    queue = MessageQueue(topic, request.broker_name, 0)
    build = partial(send_request, group, out, code=RequestCode.SEND_REPLY_MESSAGE_V2)
    try:
        await deliver(sender, topic, build, timeout_ms, queue)
    except ClientError as e:
        log.info("reply to %s not delivered: %s", request.msg_id, e)
        return False
    return True
