"""Keeps the records that a scan has read from the disk, until a consumer takes them. No I/O."""

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from ledgermq.broker.queues.consume_queue import Unit

# Records that pops by key have read but not leased. The oldest are read again when needed.
MAX_BYTES: Final = 8 << 20
# The memory of an entry, without its record.
_ENTRY_BYTES: Final = 400

# Topic, queue id, queue offset and unit, which the record's check has confirmed together.
Place = tuple[str, int, int, Unit]


class ScannedRecords:
    """A pop by key reads a message for its key, and again for its lease; this saves a disk read."""

    def __init__(self) -> None:
        self._records: OrderedDict[Place, bytes] = OrderedDict()
        self._bytes = 0

    def add(self, places: Sequence[Place], records: Sequence[bytes]) -> None:
        """Keep checked records, and drop the oldest ones beyond `MAX_BYTES`."""
        for place, record in zip(places, records, strict=True):
            if place not in self._records:
                self._records[place] = record
                self._bytes += len(record) + _ENTRY_BYTES
        while self._bytes > MAX_BYTES:
            self._bytes -= len(self._records.popitem(last=False)[1]) + _ENTRY_BYTES

    def take(self, places: Sequence[Place]) -> list[bytes] | None:
        """Remove these records; return them if all were here."""
        records = [record for place in places if (record := self._records.pop(place, None))]
        self._bytes -= sum(map(len, records)) + len(records) * _ENTRY_BYTES
        return records if len(records) == len(places) else None
