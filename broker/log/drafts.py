"""Records that are encoded before their place in the log is known. No I/O.

An append is one step of the event loop. A large one is drafted in earlier steps, which leaves only
its offsets and its store time to that step.
"""

import struct
from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import attrgetter

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.compiled import twin_in

from .record_builder import RecordBuilder

# Fields of a record; see docs/internals/upstream/message-format.md §1.
_OFFSETS, _STORE_TIME = struct.Struct(">qq"), struct.Struct(">q")
_OFFSETS_AT, _LOW_FLAGS_AT, _BORN_HOST_AT = 20, 39, 48
_BORN_HOST_V6 = 0x10


@twin_in("_record")
def complete_records(
    drafts: Sequence[bytes], queue_offsets: Iterable[int], offsets: Iterable[int], store_ms: int
) -> list[bytes]:
    """Return copies of records with these queue offsets, physical offsets and store time."""
    records = []
    for draft, queue_offset, offset in zip(drafts, queue_offsets, offsets, strict=True):
        record = bytearray(draft)
        _OFFSETS.pack_into(record, _OFFSETS_AT, queue_offset, offset)
        host_bytes = 20 if draft[_LOW_FLAGS_AT] & _BORN_HOST_V6 else 8
        _STORE_TIME.pack_into(record, _BORN_HOST_AT + host_bytes, store_ms)
        records.append(bytes(record))
    return records


class Drafts:
    """The messages of one append.

    Attributes:
        records: their records, for `complete_records`.
        runs: the topic, queue id, count and bytes of consecutive records in one queue.
        last: the last message.
        misfit: the refusal of the first message that the log cannot store. No append may follow.
    """

    last: OutgoingRecord

    def __init__(self, builder: RecordBuilder, messages: Sequence[OutgoingRecord]) -> None:
        """Begin with at least one message."""
        self._builder = builder
        self.records: list[bytes] = []
        self.runs: list[tuple[str, int, int, int]] = []
        self.misfit: PeerError | None = None
        self.add(messages)

    def add(self, messages: Sequence[OutgoingRecord]) -> None:
        """Add at least one message."""
        self.last = messages[-1]
        self.misfit = self.misfit or self._builder.first_misfit(messages)
        if self.misfit is not None:
            return
        zeros, at = [0] * len(messages), len(self.records)
        self.records += self._builder.encode_all(messages, zeros, zeros)
        for (topic, queue_id), run in groupby(messages, attrgetter("topic", "queue_id")):
            count = len(list(run))
            self.runs.append((topic, queue_id, count, sum(map(len, self.records[at : at + count]))))
            at += count
