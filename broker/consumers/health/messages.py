"""Reads what identifies single messages, from the log. It reads no bodies."""

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError, shortened
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.log.stored_message import offset_id, read_stored
from ledgermq.remoting.bodies.health import Cause
from ledgermq.remoting.message import PropertyName, decode_properties, peek_record
from ledgermq.remoting.message.properties import expiries_of

from .facts import Now

_MAX_CHARS: Final = 200
# A slow archive must not stop the survey of other groups.
_ARCHIVE_S: Final = 1.0


class MessageFacts(NamedTuple):
    """A message; of an archived one only an estimate of `stored_ms` is known.

    Attributes:
        stored_ms: its store time; 0 if it could not be read.
        failures: its failed deliveries.
        real_topic: the topic to which a delayed message will be delivered.
        origin: the topic of a retry's first delivery.
        expiries: of a popped retry; see `History`.
    """

    stored_ms: int = 0
    message_id: str = ""
    keys: str = ""
    failures: int = 0
    real_topic: str = ""
    origin: str = ""
    expiries: int = 0

    def add_to(self, cause: Cause, now: Now) -> None:
        """Name this message in a cause."""
        cause.message_id, cause.keys = self.message_id, self.keys
        cause.age_ms = now.age_ms(self.stored_ms)


async def read_store_time(reader: MessageReader, topic: str, queue_id: int, offset: int) -> int:
    """Return `MessageFacts.stored_ms` of the message at an offset of a queue."""
    await budget.pause()
    with suppress(LedgerMQError, TimeoutError):
        if offset < reader.min_offset(topic, queue_id):
            async with asyncio.timeout(_ARCHIVE_S):
                return await reader.store_time_at(topic, queue_id, offset) or 0
        if record := await reader.read_without_body(topic, queue_id, offset):
            return peek_record(record).store_timestamp_ms
    return 0


async def read_message(
    reader: MessageReader, topic: str, queue_id: int, offset: int
) -> MessageFacts:
    """Return the message at an offset of a queue."""
    await budget.pause()
    with suppress(LedgerMQError):
        if record := await reader.read_without_body(topic, queue_id, offset):
            return _facts_of(record)
    return MessageFacts(await read_store_time(reader, topic, queue_id, offset))


def _facts_of(record: bytes) -> MessageFacts:
    message = read_stored(record)
    properties = decode_properties(message.properties)
    return MessageFacts(
        peek_record(record).store_timestamp_ms,
        shortened(properties.get(PropertyName.UNIQ_KEY) or offset_id(record), _MAX_CHARS),
        shortened(properties.get(PropertyName.KEYS, ""), _MAX_CHARS),
        message.reconsume_times,
        properties.get(PropertyName.REAL_TOPIC, ""),
        properties.get(PropertyName.RETRY_TOPIC, ""),
        expiries_of(properties),
    )
