"""Decodes the response to a pop, and encodes its messages for a gRPC client. No I/O."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from msgspec import Struct

from ledgermq.base.errors import PeerError
from ledgermq.client.consumer.pop.pop_handle import (
    PopHandle,
    decode_popped,
    delivery_counts,
    start_offsets,
)
from ledgermq.compiled import twin_in
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers.pop import PopMessageRequest, PopMessageResponse
from ledgermq.remoting.message import MessageExt, SysFlag, host_text
from ledgermq.remoting.message.compression import decompress_body, unpack_body
from ledgermq.remoting.message.properties import order_key
from ledgermq.remoting.message.record import decode_as_stored

from .messages import HIDDEN, LITE, delivered
from .receipts import Receipt
from .schema import pb, set_ms
from .status import Code, Rejection


class Received(NamedTuple):
    """A popped message with its receipt and the number of this delivery."""

    message: MessageExt
    receipt: Receipt
    attempt: int

    @property
    def is_compressed(self) -> bool:
        """Whether the body is still compressed."""
        return bool(self.message.sys_flag & SysFlag.COMPRESSED)

    def decompress(self, max_bytes: int) -> int:
        """Decompress the body or set `unpack_error`; return the bytes that the result takes.

        A body of over `max_bytes` is only checked, and stays compressed until `encode`.
        """
        message = self.message
        body, message.unpack_error = unpack_body(message.body, message.sys_flag)
        if message.unpack_error or len(body) > max_bytes:
            return 0
        message.body = body
        message.sys_flag &= ~SysFlag.COMPRESSED
        return len(body)


class Wanted(Struct, gc=False):
    """The popped messages that a client gets.

    Attributes:
        attempts: a message is delivered at most this often.
        wants: whether the client wants a tag, of which brokers compare only the hash; None: any.
    """

    attempts: int
    wants: Callable[[str], bool] | None

    def has_tag(self, received: Received) -> bool:
        """Whether the client wants the tag of a message."""
        return self.wants is None or self.wants(received.message.tag)

    def includes(self, received: Received) -> bool:
        """Whether the client gets a message."""
        is_due = received.attempt <= self.attempts
        return is_due and self.has_tag(received) and not received.message.unpack_error

    def includes_as_stored(self, received: Received) -> bool:
        """Whether the client gets a message, and its body needs no decompression."""
        return not received.is_compressed and self.includes(received)


class Encoded(Struct):
    """Messages for a client: of each its `ReceiveMessageResponse`, receipt handle and receipt."""

    responses: list[bytes]
    handles: list[str]
    receipts: list[Receipt]


class Popped(Struct):
    """A response with messages, to the pop with this header at this broker group."""

    reply: RemotingCommand
    header: PopMessageRequest
    broker_name: str

    def decode(self) -> list[Received]:
        """Return the messages as stored; raise `Rejection` if the response is malformed."""
        topic, group = self.header.topic, self.header.consumer_group
        try:
            found = decode_popped(
                self.reply,
                self.broker_name,
                topic,
                decode_as_stored,
                is_ordered=bool(self.header.order),
            )
        except (PeerError, ValueError, KeyError) as e:
            reason = f"the leader of {self.broker_name} sent an unreadable response: {e}"
            raise Rejection(Code.INTERNAL_SERVER_ERROR, reason) from e
        return [
            Received(
                message,
                Receipt(group, topic, handle, message.physical_offset),
                1 + message.reconsume_times,
            )
            for message, handle in found
        ]

    def encode_if_usual(self, wanted: Wanted) -> Encoded | None:
        """Return `encode` of `decode`, but faster; None if a message is unusual or not wanted."""
        try:
            pop = PopMessageResponse.of(self.reply)
            starts = start_offsets(pop)
            if pop.order_count_info and any(delivery_counts(pop).values()):
                return None
        except PeerError, ValueError:
            return None
        return encode_usual(self.reply.body, pop, starts, self.header, self.broker_name, wanted)


def encode(messages: Sequence[Received], invisible_ms: int, *, is_lite: bool = False) -> Encoded:
    """Encode messages that are invisible for this time; `is_lite`: their keys are names."""
    encoded = Encoded([], [], [])
    for message, receipt, attempt in messages:
        handle = receipt.text()
        body = decompress_body(message.body, message.sys_flag)
        plain = message if body is message.body else replace(message, body=body)
        converted = delivered(plain, handle=handle, attempt=attempt)
        system = converted.system_properties
        set_ms(system.invisible_duration, invisible_ms)
        if is_lite:  # Python's client runs only different message groups in parallel
            system.lite_topic = system.message_group = order_key(message.properties)
            system.message_type = LITE
        encoded.responses.append(pb.ReceiveMessageResponse(message=converted).SerializeToString())
        encoded.handles.append(handle)
        encoded.receipts.append(receipt)
    return encoded


@twin_in(
    "_grpc_responses",
    Encoded=Encoded,
    PopHandle=PopHandle,
    Receipt=Receipt,
    host_text=host_text,
    reserved=HIDDEN,
)
def encode_usual(
    records: bytes,
    pop: PopMessageResponse,
    starts: Mapping[tuple[str, int], str],
    header: PopMessageRequest,
    broker_name: str,
    wanted: Wanted,
) -> Encoded | None:
    """Encode plain records, of a FIFO group at their first delivery; pure Python returns None."""
    del records, pop, starts, header, broker_name, wanted
    return None
