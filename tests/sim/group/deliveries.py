"""Checks what consumers receive against what producers were promised."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from ledgermq.remoting.message import MessageExt, PropertyName, decode_record, peek_record
from ledgermq.remoting.names import RETRY_PREFIX
from tests.sim.invariants import ViolationError, require
from tests.sim.world import MS

from .broker import HOUR_MS, WAITING_TOPICS
from .marks import Mark
from .subscriptions import Subscription
from .truth import Place

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

# The clocks of two machines drift apart by less than this in a run.
_DRIFT_MS = 2000


@dataclass(slots=True)
class Sent:
    """A message that a producer has sent.

    Attributes:
        due_us: simulated time before which no consumer may receive it.
        owed: the broker has acknowledged it, and no recall or rollback may have cancelled it.
        cancelled: why no consumer may receive it; "" if one may.
        consumed: a consumer has sent its acknowledgement.
        handled_by: the consumer groups that no longer need it, if it has several.
        level: its priority level, in a topic with priorities.
    """

    to: Subscription
    body: bytes
    due_us: int = 0
    owed: bool = False
    cancelled: str = ""
    consumed: bool = False
    handled_by: frozenset[str] = frozenset()
    level: int = 0

    def __str__(self) -> str:
        return f"message {self.body[:12]!r} of {self.to.topic[:12]}"


class Deliveries:
    """The messages of a run, and the rules for their delivery and removal."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._truth = group.truth
        self._sent: dict[bytes, Sent] = {}

    def add(self, sent: Sent) -> None:
        """Record a message before it is sent."""
        self._sent[sent.body] = sent
        self._group.promises.sent(sent.body)

    def received(self, by: Subscription, body: bytes) -> Sent:
        """Check a message that a consumer has popped."""
        sent = self._sent[body]
        require(sent.to == by, "groups_get_their_own", f"{by.group[:12]} receives {sent}")
        require(not sent.cancelled, "cancelled_stays_away", f"{sent} was {sent.cancelled}")
        early_ms = (sent.due_us - self._group.world.now_us) // MS
        require(early_ms < _DRIFT_MS, "delays_are_kept", f"{sent} comes {early_ms} ms early")
        return sent

    def check_order(self, sent: Sent) -> None:
        """Check that a consumer in order has consumed the earlier messages of the queue."""
        place = self._in_topic(sent)[0]
        created = self._truth.metadata.creation_index(place.topic)
        for earlier in self._truth.queue(place.topic, created, place.queue_id):
            if earlier is place:
                return
            other = self._sent[earlier.body]
            # A forwarded send may be stored twice, and the earlier copy may be gone.
            if self._truth.is_stored(earlier):
                is_skipped = self._is_missing(other)
                require(not is_skipped, "pops_keep_order", f"{sent} overtakes {other}")

    def check_levels(self, popped: list[MessageExt]) -> None:
        """Check that the messages of one pop have kept their levels, and the highest are first."""
        for message in popped:
            sent = self._sent[message.body]
            where = f"{sent} has level {sent.level}, and is in {message.topic}/{message.queue_id}"
            require(message.queue_id == sent.level, "levels_are_kept", where)
        levels = [message.queue_id for message in popped]
        require(levels == sorted(levels, reverse=True), "urgent_goes_first", f"a pop has {levels}")

    def removes(self, leader: Member, index: int) -> None:
        """Check a leader's decision to remove the log before `index`."""
        self._group.tell(leader.name, f"removes the log before {index}")
        self._group.marks[Mark.FILES_EXPIRE] += 1
        if leader.config.unread_reserved_days and not self._group.archive:
            self._check_holds(leader, index)
        if not leader.config.clean_file_forcibly_enable:
            stored_ms = peek_record(self._truth.entries[index - 1].record).store_timestamp_ms
            age_ms = leader.machine.right_ms - stored_ms
            require(
                age_ms + _DRIFT_MS > leader.config.file_reserved_hours * HOUR_MS,
                "young_messages_stay",
                f"{leader.name} removes entry {index - 1} after {age_ms} ms",
            )

    def _check_holds(self, leader: Member, index: int) -> None:
        """Check that each unread message before `index` has a later copy, unless it is too old."""
        config, truth = leader.config, self._truth
        may_need_room = any(member.was_short_of_room for member in self._group.members.values())
        hours = config.file_reserved_hours if may_need_room else 24 * config.unread_reserved_days
        for sent in self.missing():
            ended = tuple(RETRY_PREFIX + group for group in sent.handled_by)
            *_, newest = (p for p in truth.by_body[sent.body] if not p.topic.startswith(ended))
            if truth.last_index(newest) < index and newest.topic not in WAITING_TOPICS:
                age_ms = leader.machine.right_ms - peek_record(newest.record).store_timestamp_ms
                is_old = age_ms + _DRIFT_MS > hours * HOUR_MS and not sent.to.kept
                what = f"{leader.name} removes the unread {sent} after {age_ms} ms"
                require(is_old, "unread_messages_stay", f"{what}, at {newest[:4]}")

    def skipped(self, member: Member, place: Place) -> None:
        """Check that a node passes over no unread message; where they age, it may be too old."""
        sent = self._sent.get(place.body)
        if sent is not None and self._group.settings.carries and self._is_missing(sent):
            is_copied = self._truth.by_body[place.body][-1] is not place
            require(is_copied, "unread_messages_stay", f"{member.name} skips {sent} at {place[:4]}")

    def missing(self) -> list[Sent]:
        """Return the messages that consumers must still receive."""
        return [sent for sent in self._sent.values() if self._is_missing(sent)]

    def check_end(self) -> None:
        """Check that no message is missing, and that none has reached its topic too often."""
        for sent in self._sent.values():
            arrivals = len(self._in_topic(sent))
            if sent.cancelled:
                require(not arrivals, "cancelled_stays_away", f"{sent} was {sent.cancelled}")
            # A forwarded send may be stored twice.
            sends = sum(map(_is_from_client, self._truth.by_body.get(sent.body, ())))
            require(arrivals <= sends, "delivered_once", f"{sent} arrives {arrivals} times")
        missing = self.missing()
        if missing:
            copies = [(p.index, p.topic[:30]) for p in self._truth.by_body[missing[0].body]]
            raise ViolationError(
                "acknowledged_is_delivered",
                f"{len(missing)} are missing; {missing[0]} was stored at {copies}, the log begins"
                f" at {self._truth.metadata.log_begin}",
            )

    def _is_missing(self, sent: Sent) -> bool:
        """Return whether a message is owed, not consumed, and has not expired legitimately."""
        if not sent.owed or sent.consumed or not sent.to.group:
            return False
        newest = self._truth.by_body[sent.body][-1]
        if sent.to.is_deleted and not self._truth.has_topic_of(newest):
            return False
        if self._truth.is_stored(newest):
            return True
        # Delayed and half messages never expire; others do unless their topic keeps them.
        return sent.to.kept or self._group.settings.carries or not self._in_topic(sent)

    def _in_topic(self, sent: Sent) -> list[Place]:
        return [p for p in self._truth.by_body.get(sent.body, ()) if p.topic == sent.to.topic]


def _is_from_client(place: Place) -> bool:
    """Return whether a record is that of a send, not a copy that the broker has made."""
    message = decode_record(place.record)
    marks_of_copies = {PropertyName.TRAN_PREPARED_QUEUE_OFFSET, PropertyName.RETRY_TOPIC}
    return not message.prepared_transaction_offset and marks_of_copies.isdisjoint(
        message.properties
    )
