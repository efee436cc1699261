"""Converts between the messages of gRPC clients and those of the remoting protocol. No I/O."""

import re
import zlib
from collections.abc import Sequence
from functools import partial
from hashlib import md5
from typing import Final

from msgspec import Struct

from ledgermq.base.errors import CallerError, PeerError
from ledgermq.client.outgoing import Outgoing
from ledgermq.compiled import twin_in
from ledgermq.remoting.message import (
    MessageExt,
    PropertyName,
    SysFlag,
    encode_properties,
    whole_number,
)
from ledgermq.remoting.message.compression import decompress_all
from ledgermq.remoting.message.priority import MAX_PRIORITY, priority_of
from ledgermq.remoting.message.priority import PRIORITY as PRIORITY_PROPERTY
from ledgermq.remoting.message.properties import CHECKSUM, GRPC_SENDER, SENDER_ENDED
from ledgermq.remoting.names import lite_name_problem

from .config import ProxyConfig
from .names import check_topic_name
from .schema import pb, set_ms, to_ms
from .status import Code, Rejection

NORMAL, FIFO, DELAY, TRANSACTION, LITE, PRIORITY = 1, 2, 3, 4, 5, 6
_UNSPECIFIED = 0
_PLAIN, _GZIP = 1, 2
# Accepts a gzip or a zlib header: clients send both as gzip.
_start_gzip: Final = partial(zlib.decompressobj, zlib.MAX_WBITS | 32)
_MD5 = 2
_DELIVERY_TIME: Final = "TIMER_DELIVER_MS"
_BORN_HOST, _BORN_TIME, _TRACE = "__BORNHOST", "BORN_TIMESTAMP", "TRACE_CONTEXT"
# Names that programs cannot use for properties of their own. Source: MessageConst of RocketMQ.
_RESERVED_NAMES: Final = """
    TRACE_ON MSG_REGION KEYS TAGS WAIT DELAY RETRY_TOPIC REAL_TOPIC REAL_QID TRAN_MSG PGROUP
    MIN_OFFSET MAX_OFFSET BUYER_ID ORIGIN_MESSAGE_ID TRANSFER_FLAG CORRECTION_FLAG MQ2_FLAG
    RECONSUME_TIME UNIQ_KEY MAX_RECONSUME_TIMES CONSUME_START_TIME POP_CK POP_CK_OFFSET 1ST_POP_TIME
    TRAN_PREPARED_QUEUE_OFFSET DUP_INFO EXTEND_UNIQ_INFO INSTANCE_ID CORRELATION_ID REPLY_TO_CLIENT
    TTL ARRIVE_TIME PUSH_REPLY_TIME CLUSTER MSG_TYPE INNER_MULTI_QUEUE_OFFSET TIMER_DELAY_MS
    TIMER_DELAY_SEC TIMER_DELIVER_MS TIMER_ENQUEUE_MS TIMER_DEQUEUE_MS TIMER_ROLL_TIMES TIMER_OUT_MS
    TIMER_DEL_UNIQKEY TIMER_DELAY_LEVEL __BORNHOST BORN_TIMESTAMP DLQ_ORIGIN_TOPIC
    DLQ_ORIGIN_MESSAGE_ID __CRC32# __SHARDINGKEY TRACE_CONTEXT CHECK_IMMUNITY_TIME_IN_SECONDS
    TRANSACTION_CHECK_TIMES __transactionId__ _SYS_MSG_PRIORITY_ __LITE_TOPIC
"""
RESERVED: Final = frozenset([*_RESERVED_NAMES.split(), PropertyName.EXPIRIES])
# Consumers do not get these as user properties.
HIDDEN: Final = RESERVED | {CHECKSUM, GRPC_SENDER, SENDER_ENDED}
_CONTROL: Final = re.compile(r"[\0-\x1f\x7f]")


def sent_type(system: pb.SystemProperties) -> int:
    """Return the type of a client's message; clients mark it FIFO even if its group is empty."""
    kind = system.message_type
    return NORMAL if kind == FIFO and not system.message_group else kind


def outgoing(message: pb.Message, config: ProxyConfig, now_ms: int) -> Outgoing:
    """Validate a client's message, and convert it for a broker.

    Raises:
        Rejection: a part of it is missing, too long or malformed.
    """
    # Each access to a protobuf field creates an object, so fields are read once.
    system, topic = message.system_properties, message.topic.name
    message_id, kind, group = system.message_id, system.message_type, system.message_group
    check_topic_name(topic)
    if not message_id:
        raise Rejection(Code.ILLEGAL_MESSAGE_ID, "the message has no id")
    if not _UNSPECIFIED <= kind <= PRIORITY:
        reason = (
            f"message type {kind} is not supported; send a"
            " normal, FIFO, delayed, transactional, lite or priority message"
        )
        raise Rejection(Code.NOT_SUPPORTED, reason)
    properties = _system_properties(system, group, config, now_ms)
    if kind == LITE:
        group = _lite_name(system)
        properties[PropertyName.LITE_TOPIC] = properties[PropertyName.SHARDING_KEY] = group
    if entries := message.user_properties:
        properties = _user_properties(entries, config) | properties
    properties[PropertyName.PGROUP] = topic  # gRPC producers have no producer group
    properties[PropertyName.UNIQ_KEY] = message_id
    properties[PropertyName.WAIT] = "true"
    if system.HasField("priority"):
        properties[PRIORITY_PROPERTY] = _priority_text(system.priority)
    is_half = kind == TRANSACTION
    if is_half:
        properties[PropertyName.TRAN_MSG] = "true"
    try:
        text = encode_properties(properties)
    except CallerError as e:
        raise Rejection(Code.ILLEGAL_MESSAGE_PROPERTY_KEY, str(e)) from e
    sys_flag = SysFlag.TRANSACTION_PREPARED if is_half else 0
    body = _body(message.body, system.body_encoding, config)
    return Outgoing(topic, body, 0, sys_flag, text, message_id, group)


def check_lite_name(name: str) -> None:
    """Reject an invalid name in a lite topic."""
    if problem := lite_name_problem(name):
        raise Rejection(Code.ILLEGAL_LITE_TOPIC, problem)


def _lite_name(system: pb.SystemProperties) -> str:
    if system.message_group or system.HasField("delivery_timestamp") or system.HasField("priority"):
        reason = "a lite message cannot have a message group, a delay or a priority"
        raise Rejection(Code.BAD_REQUEST, reason)
    check_lite_name(system.lite_topic)
    return system.lite_topic


class UsualSend(Struct, gc=False):
    """A request with one valid normal or FIFO message; only its topic's name is not checked.

    Attributes:
        out: the result of `outgoing`.
        kind: the result of `sent_type`.
    """

    out: Outgoing
    kind: int


@twin_in("_grpc_requests", Outgoing=Outgoing, UsualSend=UsualSend, reserved=RESERVED)
def read_usual_send(data: bytes, config: ProxyConfig) -> UsualSend | None:  # noqa: ARG001
    """Read an encoded `SendMessageRequest`; None for any other, and always in pure Python."""
    return None


def _priority_text(priority: int) -> str:
    if not 0 <= priority <= MAX_PRIORITY:
        raise Rejection(Code.BAD_REQUEST, f"priority {priority}; use 0 to {MAX_PRIORITY}")
    return str(priority)


def _body(body: bytes, encoding: int, config: ProxyConfig) -> bytes:
    if encoding == _GZIP:
        try:
            body = decompress_all(body, _start_gzip, zlib.error, config.max_message_size)
        except PeerError as e:
            raise Rejection(Code.BAD_REQUEST, f"the gzip-{e.remark}") from e
    elif not _UNSPECIFIED <= encoding <= _PLAIN:
        raise Rejection(Code.BAD_REQUEST, f"body encoding {encoding} is unknown; use none or gzip")
    if not body and config.enable_message_body_empty_check:
        raise Rejection(Code.MESSAGE_BODY_EMPTY, "the body is empty")
    if len(body) > config.max_message_size:
        text = f"the body has more than {config.max_message_size} bytes (maxMessageSize)"
        raise Rejection(Code.MESSAGE_BODY_TOO_LARGE, text)
    return body


def _user_properties(entries: Sequence[pb.Property], config: ProxyConfig) -> dict[str, str]:
    if len(entries) > config.user_property_max_num:
        text = f"{len(entries)} properties; userPropertyMaxNum={config.user_property_max_num}"
        raise Rejection(Code.PROPERTIES_TOO_LARGE, text)
    properties = {entry.key: entry.value for entry in entries}
    size = sum(len(name.encode()) + len(value.encode()) for name, value in properties.items())
    if size > config.max_user_property_size:
        text = f"{size} bytes of properties; maxUserPropertySize={config.max_user_property_size}"
        raise Rejection(Code.PROPERTIES_TOO_LARGE, text)
    for name in properties:
        if name in RESERVED or not _is_clean(name):
            text = f"the property name {name!r} is reserved, blank, or has control characters"
            raise Rejection(Code.ILLEGAL_MESSAGE_PROPERTY_KEY, text)
    return properties


def _system_properties(
    system: pb.SystemProperties, group: str, config: ProxyConfig, now_ms: int
) -> dict[str, str]:
    found = {_BORN_HOST: system.born_host, _BORN_TIME: str(to_ms(system.born_timestamp))}
    # An empty tag, key or message group means that there is none.
    if system.tag:
        if not _is_clean(system.tag) or "|" in system.tag:
            text = f"the tag {system.tag!r} is blank, or has | or control characters"
            raise Rejection(Code.ILLEGAL_MESSAGE_TAG, text)
        found[PropertyName.TAGS] = system.tag
    if keys := system.keys:
        found[PropertyName.KEYS] = _join_keys(keys[:])
    if group:
        if not _is_clean(group) or len(group) >= config.max_message_group_size:
            text = (
                f"the message group {group[:80]!r} is blank, has control characters, or has"
                f" {config.max_message_group_size} or more characters"
            )
            raise Rejection(Code.ILLEGAL_MESSAGE_GROUP, text)
        found[PropertyName.SHARDING_KEY] = group
    if system.HasField("delivery_timestamp"):
        due_ms = to_ms(system.delivery_timestamp)
        if config.max_delay_time_mills and due_ms - now_ms > config.max_delay_time_mills:
            text = (
                f"the message is due in {(due_ms - now_ms) // 1000} s;"
                f" maxDelayTimeMills={config.max_delay_time_mills}"
            )
            raise Rejection(Code.ILLEGAL_DELIVERY_TIME, text)
        found[_DELIVERY_TIME] = str(due_ms)
    if system.HasField("orphaned_transaction_recovery_duration"):
        seconds = to_ms(system.orphaned_transaction_recovery_duration) // 1000
        seconds = min(seconds, config.max_transaction_recovery_second)
        found[PropertyName.CHECK_IMMUNITY_TIME_IN_SECONDS] = str(seconds)
    if system.trace_context:
        found[_TRACE] = system.trace_context
    return found


def _join_keys(keys: list[str]) -> str:
    text = " ".join(filter(None, keys))
    if _CONTROL.search(text) or any(map(str.isspace, keys)):
        raise Rejection(Code.ILLEGAL_MESSAGE_KEY, "a key is blank, or has control characters")
    return text


def _is_clean(text: str) -> bool:
    """Whether a text has more than spaces and no control characters."""
    return bool(text.strip()) and not _CONTROL.search(text)


def delivered(message: MessageExt, *, handle: str = "", attempt: int = 0) -> pb.Message:
    """Convert a stored message for a client.

    Args:
        message: decoded from a broker's response.
        handle: its receipt handle.
        attempt: the number of this delivery, from 1; 0: derive it from the message.
    """
    properties = message.properties
    result = pb.Message(body=message.body)
    result.topic.name = message.topic
    for name, value in properties.items():
        if name not in HIDDEN:
            result.user_properties.add(key=name, value=value)
    system = result.system_properties
    system.keys.extend(message.keys)
    system.message_id = message.msg_id
    # MD5, because clients format a CRC32 differently, and one client requires a digest.
    system.body_digest.type = _MD5
    system.body_digest.checksum = md5(message.body, usedforsecurity=False).hexdigest().upper()
    system.body_encoding = _PLAIN
    system.message_type = _type_of(properties)
    set_ms(system.born_timestamp, message.born_timestamp_ms)
    set_ms(system.store_timestamp, message.store_timestamp_ms)
    system.born_host = properties.get(_BORN_HOST, message.born_host)
    system.store_host = message.store_host
    system.queue_id, system.queue_offset = message.queue_id, message.queue_offset
    system.delivery_attempt = attempt or message.reconsume_times + 1
    if message.tag:
        system.tag = message.tag
    if group := properties.get(PropertyName.SHARDING_KEY):
        system.message_group = group
    if due_ms := whole_number(properties.get(_DELIVERY_TIME, "")):
        set_ms(system.delivery_timestamp, due_ms)
    if (priority := priority_of(properties)) is not None:
        system.priority = priority
    if trace := properties.get(_TRACE):
        system.trace_context = trace
    if handle:
        system.receipt_handle = handle
    if PropertyName.DLQ_ORIGIN_TOPIC in properties:
        system.dead_letter_queue.topic = properties[PropertyName.DLQ_ORIGIN_TOPIC]
        origin = properties.get(PropertyName.DLQ_ORIGIN_MESSAGE_ID, "")
        system.dead_letter_queue.message_id = origin
    return result


def _type_of(properties: dict[str, str]) -> int:
    if properties.get(PropertyName.TRAN_MSG) == "true":
        return TRANSACTION
    if _DELIVERY_TIME in properties or PropertyName.DELAY in properties:
        return DELAY
    if PropertyName.SHARDING_KEY in properties:
        return FIFO
    return PRIORITY if PRIORITY_PROPERTY in properties else NORMAL
