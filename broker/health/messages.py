"""Reads what identifies single messages, from the log."""

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

from ledgermq.base.errors import LedgerMQError, shortened
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.log.stored_message import offset_id, read_stored
from ledgermq.remoting.message import PropertyName, decode_properties, peek_record

from .pacer import READ_UNITS, Pacer

_MAX_CHARS: Final = 200
# A slow archive must not stop the survey of other groups.
_ARCHIVE_S: Final = 1.0
# The bytes of a record that take one unit of the `Pacer` to copy.
_UNIT_BYTES: Final = 4096


class MessageFacts(NamedTuple):
    """A message; of an archived one only an estimate of `stored_ms` is known.

    Attributes:
        stored_ms: its store time; 0 if it could not be read.
        failures: its failed deliveries.
        real_topic: the topic to which a delayed message will be delivered.
        origin: the topic of a retry's first delivery.
    """

    stored_ms: int = 0
    message_id: str = ""
    keys: str = ""
    failures: int = 0
    real_topic: str = ""
    origin: str = ""


async def read_message(
    reader: MessageReader, pacer: Pacer, topic: str, queue_id: int, offset: int
) -> MessageFacts:
    """Return the message at an offset of a queue."""
    await pacer.spend(READ_UNITS)
    with suppress(LedgerMQError, TimeoutError):
        if offset < reader.min_offset(topic, queue_id):
            async with asyncio.timeout(_ARCHIVE_S):
                return MessageFacts(await reader.store_time_at(topic, queue_id, offset) or 0)
        place = topic, queue_id, offset
        found = reader.find(*place, max_count=1, max_bytes=1, codes=None)
        found = found or await reader.find_later(*place, max_count=1, max_bytes=1, codes=None)
        if found.units:
            record = reader.read_nowait(topic, queue_id, found)
            if record := record or await reader.read(topic, queue_id, found):
                await pacer.spend(len(record) // _UNIT_BYTES)
                return _facts_of(record)
    return MessageFacts()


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
    )
