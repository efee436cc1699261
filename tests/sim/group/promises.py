"""Checks what clients get: acknowledgements, messages and consumer offsets."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ledgermq.broker.interfaces import AppendResult, Arrivals
from ledgermq.broker.queues.pulls import PullResult, PullStatus
from ledgermq.broker.state.metadata_format import Op
from ledgermq.broker.state.parts.base import Offsets
from ledgermq.broker.state.parts.groups import GroupDelete, OffsetsPut
from ledgermq.broker.state.parts.topics import TopicDelete
from ledgermq.dledger.ids import NONE
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.sim.invariants import ViolationError, require

from .truth import Incarnation, Place, Truth, op_in

if TYPE_CHECKING:
    from ledgermq.broker.group.engine import GroupEngine

    from .member import Member

OffsetKey = tuple[str, str, int]


class Promises:
    """Compares each answer with the committed log, which `Rules` keeps from changing.

    Attributes:
        acknowledged: number of SEND_OK answers.
        read: number of messages read.
    """

    def __init__(self, truth: Truth) -> None:
        self.acknowledged = 0
        self.read = 0
        self._truth = truth
        # Latest committed consumer offsets, each with the number of its commit.
        self._offsets: dict[OffsetKey, tuple[int, int]] = {}
        self._told = 0
        # Acknowledged delayed messages: body -> topic and its creation index, and the place where
        # the message waits.
        self._delayed: dict[bytes, tuple[str, int | None, int]] = {}
        # Offsets that an operator has set, each with the number of its commit and the creation
        # index of the topic.
        self._set: dict[OffsetKey, tuple[int, int, int | None]] = {}
        self._flushing: dict[str, tuple[int, dict[OffsetKey, tuple[int, int, int]]]] = {}

    # --- sends --------------------------------------------------------------------------------

    def sent(self, body: bytes) -> None:
        """Record the body of a message that a client sends; bodies are unique."""
        self._truth.sent.add(body)

    def acked(self, topic: str, queue_id: int, body: bytes, result: AppendResult) -> None:
        """Check after SEND_OK that the message is committed at the position in the answer."""
        self.acknowledged += 1
        place = self._truth.by_offset.get(result.physical_offset)
        if place is None:
            raise ViolationError(
                "acks_are_committed",
                f"{topic}/{queue_id} offset {result.queue_offset} was acknowledged, nothing is"
                f" committed at {result.physical_offset}",
            )
        at = (place.topic, place.queue_id, place.queue_offset, place.body)
        if at != (topic, queue_id, result.queue_offset, body):
            raise ViolationError(
                "acks_are_true", f"{topic}/{queue_id}/{result.queue_offset} holds {at[:3]}"
            )

    def delayed(self, topic: str, body: bytes, result: AppendResult) -> None:
        """Record after SEND_OK that a message must come to a topic later."""
        created = self._truth.metadata.creation_index(topic)
        self._delayed[body] = (topic, created, result.physical_offset)

    def late(self) -> list[bytes]:
        """Return the delayed messages that have not come; not those whose topic was deleted."""
        truth = self._truth
        come = {(place.topic, place.body) for place in truth.by_offset.values()}
        return [
            body
            for body, (topic, created, pos) in self._delayed.items()
            if (topic, body) not in come
            and created == truth.metadata.creation_index(topic) is not None
            and pos in truth.by_offset
            and truth.by_offset[pos].index >= truth.metadata.log_begin
        ]

    # --- views --------------------------------------------------------------------------------

    def opened(self, member: Member, replica: GroupEngine) -> None:
        """Check that metadata and queues of a restarted node match the committed log."""
        applied = replica.dispatcher.applied
        if applied > self._truth.end:
            raise ViolationError(
                "applied_is_committed",
                f"{member.name} comes back at {applied}, committed is {self._truth.end}",
            )
        self._truth.check_metadata(member.name, replica.metadata)
        self.check_queues(member, replica)

    def check_queues(self, member: Member, replica: GroupEngine) -> None:
        """Check that every queue ends at the right offset for the node's applied index."""
        if not replica.dispatcher.serving:
            return
        for topic in replica.metadata.topics:
            created = replica.metadata.creation_index(topic)
            if created is not None:
                for queue_id in self._truth.queues_of(topic, created):
                    self._check_end(member, replica, topic, queue_id)

    def _check_end(self, member: Member, replica: GroupEngine, topic: str, queue_id: int) -> None:
        created = replica.metadata.creation_index(topic)
        if topic == INTERNAL_TOPIC:
            created = NONE
        if created is None:
            return  # deleted by a later record of the same batch
        applied = replica.dispatcher.applied
        expected = self._truth.queue_end(topic, created, queue_id, applied)
        found = replica.dispatcher.queues.get(topic, queue_id).max_offset
        if found != expected:
            raise ViolationError(
                "equal_queues",
                f"{member.name}: {topic}/{queue_id} ends at {found} at index {applied}, it should"
                f" at {expected}",
            )

    def applied(self, member: Member, index: int, arrivals: Arrivals) -> None:
        """Check a node after it has made everything up to `index` visible."""
        w, replica = member.witness, member.replica
        assert replica is not None
        if index < w.applied:
            raise ViolationError("applied_rises", f"{member.name}: {w.applied} -> {index}")
        if index > self._truth.end or index > w.commit:
            raise ViolationError(
                "applied_is_committed",
                f"{member.name} applies {index}, its commit is {w.commit}, {self._truth.end} is"
                " committed at all",
            )
        w.applied = index
        for topic, queue_id in arrivals:
            self._check_end(member, replica, topic, queue_id)

    # --- reads --------------------------------------------------------------------------------

    def found(self, member: Member, result: PullResult, data: bytes) -> None:
        """Check that the records of a read are committed, unchanged and in queue order."""
        at = 0
        for expected, unit in zip(result.offsets, result.units, strict=True):
            record = data[at : at + unit.size]
            at += unit.size
            self.check_record(member, unit.physical_offset, record, expected)
        if result.status is PullStatus.FOUND and result.next_offset > result.max_offset:
            raise ViolationError(
                "reads_end", f"{member.name}: next {result.next_offset} of {result.max_offset}"
            )

    def skipped(self, member: Member, topic: Incarnation, queue_id: int, offsets: range) -> None:
        """Check that a read passes over no message that the archive must have."""
        metadata = self._truth.metadata
        state = metadata.archive
        if state is None or metadata.creation_index(topic[0]) != topic[1]:
            return
        first = max(offsets.start, metadata.expiry.first_offset(topic[0], queue_id))
        # The state lists only the newest gaps.
        begin = (
            state.begin_index if state.gap_count == len(state.gaps) else state.gaps[0].first_index
        )
        for place in self._truth.queue(*topic, queue_id)[first : offsets.stop]:
            in_gap = any(gap.first_index <= place.index <= gap.last_index for gap in state.gaps)
            what = f"{member.name} skips message {place.queue_offset} of {topic[0]}/{queue_id}"
            require(in_gap or place.index < begin, "old_reads_skip_nothing", what)

    def check_record(self, member: Member, offset: int, record: bytes, queue_offset: int) -> Place:
        """Check one record of a read."""
        self.read += 1
        place = self._truth.by_offset.get(offset)
        if place is None:
            raise ViolationError(
                "reads_are_committed",
                f"{member.name} serves the record at {offset}, which is not committed",
            )
        if place.record != record or place.queue_offset != queue_offset:
            raise ViolationError(
                "reads_are_true",
                f"{member.name} serves other bytes than were committed at {offset}"
                f" (queue offset {queue_offset})",
            )
        return place

    # --- consumer offsets ---------------------------------------------------------------------

    def told(self, key: OffsetKey, offset: int) -> int:
        """Record a committed consumer offset; `key` is (group, topic, queue); return its number."""
        self._told += 1
        self._offsets[key] = (offset, self._told)
        return self._told

    def set_by_operator(self, key: OffsetKey, number: int) -> None:
        """Record that the operator who set the offset with this number has got the answer."""
        offset, newest = self._offsets[key]
        if newest == number:
            self._set[key] = (offset, number, self._truth.metadata.creation_index(key[1]))

    def leads(self, member: Member) -> None:
        """Check that a new leader has the offsets that operators have set."""
        replica = member.replica
        assert replica is not None
        for key, (offset, number, created) in self._set.items():
            is_newest = self._offsets[key][1] == number
            if not is_newest or replica.metadata.creation_index(key[1]) != created:
                continue  # committed again or deleted meanwhile
            found = replica.node.query_offset(*key)
            if found != offset:
                raise ViolationError(
                    "set_offsets_stay",
                    f"{member.name} leads; {key} was set to {offset}, it says {found}",
                )

    def handing_over(self, member: Member) -> None:
        """Check at the start of a hand-over that the log has all offsets in the leader's memory."""
        replica = member.replica
        assert replica is not None
        logged: dict[OffsetKey, int] = {}
        for op in _ops_to_apply(member):
            if isinstance(op, OffsetsPut):
                logged.update(_flat(op.offsets))
        deleted = _deleted(member)
        for key in self._offsets:
            # Only offsets in memory: those in the log may be newer, written by an earlier leader.
            shown = replica.node._offsets.get(*key)
            found = logged.get(key, replica.metadata.offset(*key))
            if shown not in (None, found) and not deleted.intersection(key[:2]):
                raise ViolationError(
                    "offsets_survive_hand_overs",
                    f"{member.name} hands over; it shows {shown} for {key}, its log says {found}",
                )

    def flushing(self, member: Member, newest_term: int) -> None:
        """Record the offsets that a stopping leader must append to the log.

        Args:
            member: the leader.
            newest_term: latest term with a leader. A leader of an earlier term that was paused does
                not have the offsets committed since.
        """
        replica = member.replica
        assert replica is not None
        expected: dict[OffsetKey, tuple[int, int, int]] = {}
        # Nothing can be appended during another hand-over. The node has waited for its end, but
        # without a majority it does not end. A full disk refuses the append.
        core, is_full = replica.log.core, member.machine.disk.room is not None
        told = {} if core.transferring or is_full or core.term < newest_term else self._offsets
        deleted = _deleted(member)
        for (group, topic, queue_id), (_, number) in told.items():
            created = replica.metadata.creation_index(topic)
            if created is None or deleted.intersection((group, topic)):
                continue
            offset = replica.node.query_offset(group, topic, queue_id)
            if offset is not None:
                expected[group, topic, queue_id] = (offset, number, created)
        self._flushing[member.name] = (replica.log.core.term, expected)

    def flushed(self, member: Member) -> None:
        """Check before the hand-over of a stopping leader that the log has the offsets."""
        replica = member.replica
        assert replica is not None
        term, expected = self._flushing.pop(member.name)
        if not replica.node.ready or replica.log.core.term != term or replica.node.pending_count:
            return
        metadata = self._truth.metadata
        for (group, topic, queue_id), (offset, number, created) in expected.items():
            newest = self._offsets[group, topic, queue_id][1]
            if newest != number or metadata.creation_index(topic) != created:
                continue  # committed again or deleted meanwhile
            found = metadata.offset(group, topic, queue_id)
            if found != offset:
                raise ViolationError(
                    "offsets_survive_sigterm",
                    f"{member.name} hands over; {group} was at {offset} in {topic}/{queue_id}, the"
                    f" log says {found}",
                )

    def forget_offsets(self, *, group: str | None = None, topic: str | None = None) -> None:
        """Ignore earlier offsets of a group or topic that is being deleted."""
        for key in [k for k in self._offsets if k[0] == group or k[1] == topic]:
            offset, _ = self._offsets[key]
            self._told += 1
            self._offsets[key] = (offset, self._told)


def _ops_to_apply(member: Member) -> Iterator[Op]:
    """Yield the metadata changes in a member's log that it has not applied."""
    replica, held = member.replica, member.witness.held
    assert replica is not None
    for index in range(replica.dispatcher.applied + 1, held.end + 1):
        written = held.at(index)
        op = op_in(written) if written is not None else None
        if op is not None:
            yield op


def _deleted(member: Member) -> set[str]:
    """Return the topics and groups that unapplied changes delete."""
    ops = _ops_to_apply(member)
    return {op.name for op in ops if isinstance(op, TopicDelete | GroupDelete)}


def _flat(offsets: Offsets) -> dict[OffsetKey, int]:
    return {
        (group, topic, queue_id): offset
        for group, by_topic in offsets.items()
        for topic, queues in by_topic.items()
        for queue_id, offset in queues.items()
    }
