"""Decides whether a send repeats a stored message. No I/O.

A classic client gives a message its unique key only once, so a program's second send of one object
looks like a retry. A record therefore drops a send only with `Evidence` that both are of one call.
"""

import re
from enum import Enum
from typing import Final

from ledgermq.broker.delivery.delay_rules import HELD_UNTIL, TIMER_OUT
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.forwarding import REPEAT_FIELD
from ledgermq.remoting.headers.send import SendMessageRequest
from ledgermq.remoting.message.properties import CHECKSUMS, PropertyName, decode_properties
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import HALF_TOPIC, SCHEDULE_TOPIC, WHEEL_TOPIC

_WAITING_TOPICS: Final = frozenset({HALF_TOPIC, SCHEDULE_TOPIC, WHEEL_TOPIC})
# Properties that differ between two attempts to send a delayed message: times, place, queue.
# A master also replaces a checksum that the sender has forwarded.
_ATTEMPT_PROPERTIES: Final = frozenset({HELD_UNTIL, TIMER_OUT, PropertyName.REAL_QID, *CHECKSUMS})
_COMPRESSION: Final = int(SysFlag.COMPRESSED | SysFlag.COMPRESSION_MASK)
# gRPC clients set this property again in each attempt.
_GRPC_BORN_TIME: Final = "BORN_TIMESTAMP"
_RELAY_MARK: Final = re.compile("[01]([0-9A-F]{32})")


class Evidence(Enum):
    """Why an equal record with a send's unique key is of the same call."""

    OWN_KEY = "the key is new for each call: a relay has made it, or the client declares `once`"
    SAME_REQUEST = "a follower or a relay passes a request on again"


def relay_key(command: RemotingCommand) -> str | None:
    """Return the unique key that a relay has given a send; see `REPEAT_FIELD`."""
    found = _RELAY_MARK.fullmatch(command.field(REPEAT_FIELD) or "")
    return found[1] if found else None


def evidence_of(
    command: RemotingCommand, header: SendMessageRequest, *, is_recent: bool
) -> Evidence | None:
    """Return why a send may be a repeat; None: store it without a lookup.

    Args:
        command: the request.
        header: its header.
        is_recent: a recent send had the same unique key.
    """
    is_forwarded_again = (command.field(REPEAT_FIELD) or "").startswith("1")
    if relay_key(command) or header.once:
        return Evidence.OWN_KEY if is_recent or header.again or is_forwarded_again else None
    return Evidence.SAME_REQUEST if is_forwarded_again else None


def topics_to_search(message: OutgoingRecord) -> list[str]:
    """Return where an earlier attempt is stored; a time of delivery may have passed since."""
    may_have_waited = message.topic != WHEEL_TOPIC and b"TIMER_DELIVER_MS" in message.properties
    return [message.topic, WHEEL_TOPIC] if may_have_waited else [message.topic]


def is_same(message: OutgoingRecord, stored: OutgoingRecord, evidence: Evidence) -> bool:
    """Whether `stored` is an earlier attempt of a message."""
    return _identity(message, evidence) == _identity(stored, evidence)


def _identity(message: OutgoingRecord, evidence: Evidence) -> tuple[object, ...]:
    properties, topic = client_properties(message.properties), message.topic
    if topic in _WAITING_TOPICS:
        topic = properties.pop(PropertyName.REAL_TOPIC, topic)
    if evidence is Evidence.OWN_KEY:
        properties.pop(_GRPC_BORN_TIME, None)
    born_ms = message.born_timestamp_ms if evidence is Evidence.SAME_REQUEST else 0
    numbers = born_ms, message.flag, message.reconsume_times, message.prepared_transaction_offset
    return topic, numbers, properties, message.sys_flag & _COMPRESSION, message.body


def client_properties(properties: bytes) -> dict[str, str]:
    """The properties without those by which a delayed message differs in each attempt."""
    found = decode_properties(properties)
    return {name: value for name, value in found.items() if name not in _ATTEMPT_PROPERTIES}
