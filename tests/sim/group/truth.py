"""The committed log, and the metadata and queues derived from it.

The first commit of an entry by any member adds it here; the state of all members is compared with
this one.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from itertools import islice, takewhile
from typing import NamedTuple

from ledgermq.broker.retention.parcels.format import unpack
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import Op, binds_stores, decode_op
from ledgermq.broker.state.parts.base import ChangeKind
from ledgermq.dledger.ids import NONE
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import RecordPeek, peek_record
from ledgermq.remoting.message.types import SysFlag
from ledgermq.remoting.names import (
    INTERNAL_TOPIC,
    OP_HALF_TOPIC,
    PARCEL_TOPIC,
    POP_TOPIC,
    RECALL_TOPIC,
)
from tests.sim.invariants import ViolationError, require

from .knowledge import Written

# Comparing whole metadata is slow, so it is done only at multiples of this index.
FINGERPRINT_EVERY = 16
_TRANSACTION_MASK = 0xC
_BODY_AT = 88
_NOT_QUEUED = (0x4, SysFlag.TRANSACTION_ROLLBACK)
# The broker writes the bodies of these topics.
_NOTE_TOPICS = (OP_HALF_TOPIC, POP_TOPIC, RECALL_TOPIC)

Versions = tuple[int, int, int, int]
# Topic and index of its creation: a re-created topic is a new one.
Incarnation = tuple[str, int]


class Place(NamedTuple):
    """A committed message and its position."""

    index: int
    topic: str
    queue_id: int
    queue_offset: int
    record: bytes
    body: bytes


class Truth:
    """All committed entries and the state derived from them.

    Attributes:
        entries: the entries by index.
        terms: for each entry, the term of the first member that committed it. Invariant: terms
            never decrease.
        by_offset: messages in queues, by physical offset.
        by_body: the copies of each message that a client has sent, oldest first.
        sent: bodies that clients have sent.
    """

    def __init__(
        self,
        on_topic: Callable[[ChangeKind, str, Written], None],
        on_parcel: Callable[[bool], None],
    ) -> None:
        """Start with an empty log.

        Args:
            on_topic: is called when a topic is created or deleted.
            on_parcel: is called for each parcel, with whether an earlier one had a message of it.
        """
        self.entries: list[Written] = []
        self.terms: list[int] = []
        # Called after `cut`.
        self.on_cut: list[Callable[[], None]] = []
        self.by_offset: dict[int, Place] = {}
        self.by_body: dict[bytes, list[Place]] = {}
        self.sent: set[bytes] = set()
        self.metadata = Metadata()
        self._on_topic, self._on_parcel = on_topic, on_parcel
        # The index of a message -> that of the newest parcel that has it.
        self._carried: dict[int, int] = {}
        self._queues: dict[Incarnation, dict[int, list[Place]]] = {}
        self._versions: dict[int, Versions] = {}
        self._fingerprints: dict[int, str] = {}
        # Indexes of all metadata changes, ascending.
        self._changes: list[int] = []

    @property
    def end(self) -> int:
        """Last committed index."""
        return len(self.entries) - 1

    def last_before_term(self, term: int) -> int:
        """Return the last index that was committed in an earlier term."""
        return bisect_left(self.terms, term) - 1

    # --- growing ------------------------------------------------------------------------------

    def commit(self, written: Written, term: int) -> None:
        """Add the next entry, committed first by a member in `term`."""
        self.entries.append(written)
        self.terms.append(term)
        self._apply(written)

    def _apply(self, written: Written) -> None:
        record = written.record
        peek = peek_record(record)
        topic = peek.topic.decode()
        if not _is_queued(peek):
            if topic == INTERNAL_TOPIC and binds_stores(written.index, _body_of(record)):
                self._apply_change(written, _body_of(record))
            return
        created = NONE
        if topic != INTERNAL_TOPIC:
            found = self.metadata.creation_index(topic)
            if found is None or found > written.index:
                return
            created = found
        queue = self._queues.setdefault((topic, created), {}).setdefault(peek.queue_id, [])
        offset = written.pos + entry.HEADER_BYTES
        _check_place(written, topic, peek.queue_id, peek.queue_offset, len(queue))
        if peek.physical_offset != offset:
            raise ViolationError(
                "physical_offset", f"entry {written.index} at {offset} says {peek.physical_offset}"
            )
        body = _body_of(record)
        place = Place(written.index, topic, peek.queue_id, peek.queue_offset, record, body)
        queue.append(place)
        self.by_offset[offset] = place
        if topic == INTERNAL_TOPIC:
            self._apply_change(written, body)
        elif topic == PARCEL_TOPIC:
            self._apply_parcel(written.index, body)
        elif body in self.sent:
            self.by_body.setdefault(body, []).append(place)
        elif topic not in _NOTE_TOPICS:
            raise ViolationError("bodies_were_sent", f"entry {written.index} holds an unknown body")

    def _apply_parcel(self, index: int, body: bytes) -> None:
        """Check that a parcel has committed records of present topics, each at its offset."""
        is_repeated = False
        for run, records in unpack(body):
            queue = self.queue(run.topic, self.metadata.creation_index(run.topic), run.queue_id)
            places = queue[run.first : run.first + run.number]
            is_true = [place.record for place in places] == records
            require(is_true, "parcels_are_true", f"entry {index} has other records in {run}")
            is_repeated |= any(place.index in self._carried for place in places)
            self._carried.update((place.index, index) for place in places)
        self._on_parcel(is_repeated)

    def _apply_change(self, written: Written, body: bytes) -> None:
        change = self.metadata.apply(written.index, written.term, body)
        index = written.index
        self._changes.append(index)
        self._versions[index] = versions_of(self.metadata)
        if index % FINGERPRINT_EVERY == 0:
            self._fingerprints[index] = self.metadata.fingerprint()
        if change is not None and change.kind in (
            ChangeKind.TOPIC_CREATED,
            ChangeKind.TOPIC_DELETED,
        ):
            self._on_topic(change.kind, change.name, written)

    def cut(self, first: int) -> None:
        """Remove entries from `first` on: a majority lost power under ASYNC_FLUSH."""
        kept = self.entries[:first]
        terms = self.terms[:first]
        self.by_offset.clear()
        self.by_body.clear()
        self._queues.clear()
        self._changes.clear()
        self._carried.clear()
        self.metadata = Metadata()
        self.entries, self.terms = [], []
        for written, term in zip(kept, terms, strict=True):
            self.commit(written, term)
        for forget in self.on_cut:
            forget()

    # --- asking -------------------------------------------------------------------------------

    def last_index(self, place: Place) -> int:
        """Return the index of the newest entry that has a message: its own, or a parcel."""
        return self._carried.get(place.index, place.index)

    def has_topic_of(self, place: Place) -> bool:
        """Return whether the topic of a message has not been deleted since."""
        created = self.metadata.creation_index(place.topic)
        return created is not None and created < place.index

    def is_stored(self, place: Place) -> bool:
        """Return whether the log still has a message; a carried one expires with any later one."""
        begin = self.metadata.log_begin
        if not place.index < begin <= self.last_index(place) or not self.has_topic_of(place):
            return self.last_index(place) >= begin
        if place.queue_offset < self.metadata.expiry.first_offset(place.topic, place.queue_id):
            return False  # the archive's retention time also ends a carried message
        queue = self.queue(place.topic, self.metadata.creation_index(place.topic), place.queue_id)
        removed = takewhile(lambda one: one.index < begin, islice(queue, place.queue_offset, None))
        return all(self.last_index(one) >= begin for one in removed)

    def queue(self, topic: str, created: int, queue_id: int) -> list[Place]:
        """Return the messages of a queue, by queue offset."""
        return self._queues.get((topic, created), {}).get(queue_id, [])

    def queue_end(self, topic: str, created: int, queue_id: int, index: int) -> int:
        """Return the end of a queue for a member that has applied up to `index`."""
        places = self.queue(topic, created, queue_id)
        return bisect_right(places, index, key=lambda p: p.index)

    def queues_of(self, topic: str, created: int) -> list[int]:
        """Return the queues of a topic that have messages."""
        return sorted(self._queues.get((topic, created), {}))

    def check_metadata(self, name: str, metadata: Metadata) -> None:
        """Check that a member's metadata match the committed log."""
        index = metadata.applied_index
        if index == NONE:
            return
        expected = self._versions.get(index)
        if expected is None:
            # The index is not a metadata change, so the last change before it counts.
            at = bisect_right(self._changes, index) - 1
            expected = self._versions[self._changes[at]] if at >= 0 else (0, 0, 0, 0)
        if versions_of(metadata) != expected:
            raise ViolationError(
                "equal_metadata",
                f"{name} has versions {versions_of(metadata)} at index {index}, not {expected}",
            )
        fingerprint = self._fingerprints.get(index)
        if fingerprint is not None and metadata.fingerprint() != fingerprint:
            raise ViolationError("equal_metadata", f"{name} differs at index {index}")


def _is_queued(peek: RecordPeek) -> bool:
    return peek.sys_flag & _TRANSACTION_MASK not in _NOT_QUEUED


def op_in(written: Written) -> Op | None:
    """Decode an entry as a metadata change; return None if it is another kind of entry."""
    peek = peek_record(written.record)
    if peek.topic.decode() != INTERNAL_TOPIC or not _is_queued(peek):
        return None
    return decode_op(written.index, _body_of(written.record))


def _body_of(record: bytes) -> bytes:
    """Return the body of an IPv4 record; see docs/internals/upstream/message-format.md §1."""
    end = _BODY_AT + int.from_bytes(record[_BODY_AT - 4 : _BODY_AT])
    return record[_BODY_AT:end]


def versions_of(metadata: Metadata) -> Versions:
    """Return numbers that increase with every change of the metadata."""
    return (
        metadata.topic_version,
        metadata.group_version,
        metadata.offset_version,
        metadata.log_begin,
    )


def _check_place(written: Written, topic: str, queue_id: int, found: int, expected: int) -> None:
    if found != expected:
        raise ViolationError(
            "queues_are_dense",
            f"entry {written.index} is message {found} of {topic}/{queue_id}, which has {expected}",
        )
