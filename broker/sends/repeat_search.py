"""Finds the committed records of sends that may be repeats.

The window of recent sends and the key index only supply candidates, which are read from the log and
compared. So their failure stores a duplicate, and never drops a message.
"""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.tasks import Tasks, cancel_all
from ledgermq.broker.engine import Engine
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.stored_message import Stored, unpack_messages

from .recent_sends import Sent
from .repeat_rules import Evidence, is_same, topics_to_search

log = logging.getLogger(__name__)

_MAX_AGE_MS: Final = 600_000
_MAX_CANDIDATES: Final = 16
# Sends wait so long for the index; then they do without it for some time.
_INDEX_WAIT_S: Final = 1.0
_INDEX_PAUSE_MS: Final = 5000
# One read of a batch's further records.
_READ_COUNT, _READ_BYTES = 256, 1 << 20


@dataclass(slots=True)
class Repeat:
    """A send that may be stored already.

    Attributes:
        messages: as they would be stored.
        key: the unique key of the first one.
        earlier: the last recent send with this key.
        names_client: the born host is the address of a forwarded request's client.
        indexed: physical offsets that the key index has for the key.
    """

    messages: Sequence[OutgoingRecord]
    key: str
    evidence: Evidence
    earlier: Sent | None
    names_client: bool
    indexed: list[int] = field(default_factory=list)


class RepeatSearch:
    """Call `look_up` with many repeats, and then `find` for each."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._lookups = Tasks()
        self._paused_until_ms = 0

    async def look_up(self, repeats: Sequence[Repeat]) -> None:
        """Give the repeats their candidates from the key index."""
        index = self._engine.index
        if index is None or not repeats or mono_ms() < self._paused_until_ms:
            return
        wanted = [(one, topic) for one in repeats for topic in topics_to_search(one.messages[0])]
        keys = [(topic, one.key) for one, topic in wanted]
        begin_ms = self._engine.wall_ms() - _MAX_AGE_MS
        # The timeout must not cancel the lookup, which may be creating a file of the index.
        lookup = self._lookups.start(index.query_all(keys, _MAX_CANDIDATES, begin_ms))
        await asyncio.wait([lookup], timeout=_INDEX_WAIT_S)
        if lookup.done():
            for (one, _), found in zip(wanted, lookup.result(), strict=True):
                one.indexed += found.offsets
        elif mono_ms() >= self._paused_until_ms:
            log.warning("the key index is behind the log, so retried sends may be stored twice")
            self._paused_until_ms = mono_ms() + _INDEX_PAUSE_MS

    async def find(self, repeat: Repeat) -> list[Stored]:
        """Return the record of each message; nothing unless all are stored.

        Raises:
            PeerError: a record or its queue is damaged.
        """
        offsets, first = set(repeat.indexed), repeat.messages[0]
        if repeat.earlier and (offset := await repeat.earlier.offset_of(repeat.key)) is not None:
            offsets.add(offset)
        # A program that sends one object this often may make equal requests in one millisecond.
        is_request = repeat.evidence is Evidence.SAME_REQUEST
        if is_request and len(offsets) >= _MAX_CANDIDATES:
            return []
        has_client = is_request and repeat.names_client
        for offset in sorted(offsets):
            record = await self._engine.reader.read_queued_record(offset)
            for stored in unpack_messages(record or b""):
                is_of_client = not has_client or stored.message.born_host == first.born_host
                if is_of_client and (found := await self._whole(repeat, stored)):
                    return found
        return []

    async def _whole(self, repeat: Repeat, first: Stored) -> list[Stored]:
        """Return the records of a queue from `first` on, if they are the repeat's messages."""
        found = [first]
        for number, message in enumerate(repeat.messages):
            if number == len(found):
                found += await self._read_after(found[-1], len(repeat.messages) - number)
            if number == len(found) or not is_same(message, found[number].message, repeat.evidence):
                return []
        return found

    async def _read_after(self, last: Stored, count: int) -> list[Stored]:
        await budget.pause()
        reader, queue = self._engine.reader, (last.message.topic, last.message.queue_id)
        count = min(count, _READ_COUNT)
        found = await reader.find_later(
            *queue, last.offset + 1, max_count=count, max_bytes=_READ_BYTES, codes=None
        )
        return unpack_messages(await reader.read(*queue, found) or b"") if found.units else []

    async def close(self) -> None:
        """End the lookups."""
        await cancel_all(*self._lookups)
