"""Encodes send requests; the parts of the header that rarely change are cached."""

from functools import lru_cache

import msgspec

from ledgermq.base.clock import wall_ms
from ledgermq.client.outgoing import Outgoing
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.routes import DEFAULT_TOPIC_QUEUES
from ledgermq.remoting import header_json
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import ONEWAY_FLAG, RemotingCommand, next_opaque
from ledgermq.remoting.frame import EncodedRequest, json_frame
from ledgermq.remoting.headers.send import SendMessageRequestV2
from ledgermq.remoting.names import DEFAULT_TOPIC

_encode_text = msgspec.json.Encoder().encode
# Marks the variable parts in a cached header. Names of groups and topics cannot contain this
# character, and the text after the last marker is not searched.
_PLACEHOLDER = "\0"
_PLACEHOLDER_JSON = _encode_text(_PLACEHOLDER)
_BORN_TIMESTAMP, _FLAG = "g", "h"


def send_request(
    group: str,
    out: Outgoing,
    queue: MessageQueue,
    mark: int = 0,
    may_create: bool = True,
    *,
    code: RequestCode = RequestCode.SEND_MESSAGE_V2,
    oneway: bool = False,
) -> EncodedRequest:
    """Return the encoded request that sends `out` to `queue`, with a layout mark unless 0.

    With `may_create`, a broker that lacks the topic may create it.
    """
    begin, to_timestamp, to_flag, to_properties, end = _header_parts(
        code, ONEWAY_FLAG if oneway else 0, group, out.topic, queue, out.sys_flag, mark, may_create
    )
    opaque, properties = next_opaque(), _encode_text(out.properties)
    header = b'%b%d%b"%d"%b"%d"%b%b%b' % (
        begin, opaque, to_timestamp, wall_ms(), to_flag, out.flag, to_properties, properties, end,
    )  # fmt: skip
    return EncodedRequest(opaque, code, json_frame(header, out.body))


@lru_cache(maxsize=4096)
def _header_parts(
    code: RequestCode,
    command_flag: int,
    group: str,
    topic: str,
    queue: MessageQueue,
    sys_flag: int,
    mark: int,
    may_create: bool,
) -> tuple[bytes, bytes, bytes, bytes, bytes]:
    """Return the header's constant parts, between opaque, born timestamp, flag and properties."""
    fields = SendMessageRequestV2(
        producer_group=group,
        topic=topic,
        default_topic=DEFAULT_TOPIC if may_create else "",
        default_topic_queue_nums=DEFAULT_TOPIC_QUEUES,
        queue_id=queue.queue_id,
        sys_flag=sys_flag,
        born_timestamp=0,
        flag=0,
        properties=_PLACEHOLDER,
        reconsume_times=0,
        batch=code == RequestCode.SEND_BATCH_MESSAGE,
        broker_name=queue.broker_name,
        layout=mark or None,
    )
    ext = {**fields.to_ext(), _BORN_TIMESTAMP: _PLACEHOLDER, _FLAG: _PLACEHOLDER}
    header = header_json.encode(RemotingCommand(code, ext, flag=command_flag))
    number = b'"opaque":'
    begin, rest = header.split(number + b"0", 1)
    to_timestamp, to_flag, to_properties, end = rest.split(_PLACEHOLDER_JSON, 3)
    return begin + number, to_timestamp, to_flag, to_properties, end
