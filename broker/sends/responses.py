"""Encodes the responses to sends, and the property that the broker adds to each message."""

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.delivery.delay_rules import TIMER_OUT
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.state.topics import is_retry
from ledgermq.remoting.command import VERSION
from ledgermq.remoting.message.ids import host_offset_msg_id
from ledgermq.remoting.message.properties import PropertyName, decode_properties
from ledgermq.remoting.message.recall_handle import RecallHandle
from ledgermq.remoting.names import WHEEL_TOPIC

# Length of the rest of the frame, length of the JSON header.
_PREFIX = struct.Struct(">II")
_BEFORE_UNIQUE, _BEFORE_HANDLE = '","transactionId":"', '","recallHandle":"'

# What a response repeats of its request: opaque, unique key, queue id. Every send creates one, and
# a tuple is the cheapest object.
SendContext = tuple[int, str | None, int]


@dataclass(slots=True)
class SendResponses:
    """Encodes responses from a template, because no other response is sent as often.

    Attributes:
        cluster_property: is added to the properties of each message.
        texts: the constant parts of a response. They precede the code, the message ids, the queue
            id, the queue offset, the unique key (optional), the recall handle (optional) and the
            opaque; the last one ends the header.
    """

    config: BrokerConfig
    cluster_property: bytes = field(init=False)
    texts: tuple[bytes, ...] = field(init=False)
    _template: str = field(init=False)

    def __post_init__(self) -> None:
        """Prepare the parts that are equal for all sends."""
        config = self.config
        self.cluster_property = f"CLUSTER\x01{config.broker_cluster_name}\x02".encode()
        trace_on = "true" if config.trace_on else "false"
        fields = f'"MSG_REGION":{_json(config.region_id)},"TRACE_ON":"{trace_on}"'
        texts = (
            '{"code":',
            f',"extFields":{{{fields},"msgId":"',
            '","queueId":"',
            '","queueOffset":"',
            _BEFORE_UNIQUE,
            _BEFORE_HANDLE,
            '"},"flag":1,"language":"PYTHON","opaque":',
            f',"serializeTypeCurrentRPC":"JSON","version":{VERSION}}}',
        )
        self.texts = tuple(text.encode() for text in texts)
        self._template = "%s".join(text.replace("%", "%%") for text in texts[:4] + texts[6:])

    def properties(self, sent: bytes) -> bytes:
        """The client's properties with the cluster's name added.

        Some clients omit the last separator.
        """
        if sent and not sent.endswith(b"\x02"):
            sent += b"\x02"
        return sent + self.cluster_property

    def message_id(self, physical_offset: int) -> str:
        """The offset message id of a record of this broker."""
        return host_offset_msg_id(self.config.store_host.packed, physical_offset)

    def message_ids(self, physical_offsets: Sequence[int]) -> str:
        """`message_id` of each, separated by commas."""
        each = f",{self.config.store_host.packed.hex().upper()}%016X"
        return (each * len(physical_offsets))[1:] % tuple(physical_offsets)

    def recall_handle(self, message: OutgoingRecord) -> str:
        """The handle with which a client recalls a timer message; "" for other messages."""
        if message.topic != WHEEL_TOPIC:
            return ""
        p = decode_properties(message.properties)
        topic, unique = p[PropertyName.REAL_TOPIC], p.get(PropertyName.UNIQ_KEY)
        if unique is None or is_retry(topic):
            return ""
        return RecallHandle(topic, self.config.broker_name, p[TIMER_OUT], unique).text()

    def encode(
        self, context: SendContext, code: int, queue_offset: int, ids: str, recall_handle: str = ""
    ) -> bytes:
        """Return the response frame for a stored send.

        Args:
            code: the `status` of its append.
            queue_offset: the queue offset of its first message.
            ids: the ids of its messages, separated by commas.
            recall_handle: see the method.
        """
        opaque, unique, queue_id = context
        rest = f"{queue_offset}{_BEFORE_UNIQUE}{_json(unique)[1:-1]}" if unique else queue_offset
        if recall_handle:
            rest = f"{rest}{_BEFORE_HANDLE}{recall_handle}"
        head = (self._template % (int(code), ids, queue_id, rest, opaque)).encode()
        return _PREFIX.pack(len(head) + 4, len(head)) + head


def _json(text: str) -> str:
    """Encode a string as JSON; most ids need no escapes."""
    return f'"{text}"' if text.isalnum() else msgspec.json.encode(text).decode()
