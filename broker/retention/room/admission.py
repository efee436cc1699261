"""Says whether a broker's disks take an append, and why they refuse it. No I/O."""

from collections.abc import Collection
from typing import Final, NamedTuple, Self

from ledgermq.broker.log.room import Append, Pops, Sends
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, DLQ_PREFIX, HALF_TOPIC, HOLD_UNREAD

from .floors import RETRY_MARGIN, Demands
from .free_room import Room
from .holds import refusal_text
from .limits import DiskLimits, DiskUse, full_text

REFUSED: Final = "service not available now: "


class Retries(NamedTuple):
    """So many bytes of a consumer group's retries or dead letters.

    Attributes:
        topics: the topics that get further unread bytes; the copy of a retry only replaces it.
        source: the topic whose messages are retried. If it is closed, the retries must leave room
            for the sends to other topics.
        may_stall: `StalledPops` can deliver the messages again without these copies.
        is_held: neither the group nor the topic has `hold.unread=false`.
        is_rescue: the file of the originals is removed next, so `Room.for_copies` is their limit.
    """

    group: str
    size: int = 0
    topics: Collection[str] = ()
    source: str = ""
    may_stall: bool = False
    is_held: bool = True
    is_rescue: bool = False


class Admission(NamedTuple):
    """A leader takes only the appends that its own disk and those of a majority take.

    Attributes:
        use: the use of this node's disk.
        highest: the highest kind of append that is taken.
        reason: why the higher kinds are refused; None if sends are taken.
    """

    room: Room
    use: DiskUse
    highest: Append = Append.SEND
    reason: str | None = None

    @classmethod
    def of(cls, room: Room, use: DiskUse) -> Self:
        """Return the admission that follows from the room, and from the decision in it."""
        highest, own = room.highest()
        reason = None if highest is Append.SEND else _reason(room, use, is_own=own < Append.SEND)
        return cls(room, use, highest, reason)

    def refusal(self, wanted: Append | Sends | Pops | Retries = Append.SEND) -> str | None:
        """Return why the disks refuse these appends; None if they take them."""
        match wanted:
            case Append():
                return None if wanted <= self.highest else self.reason
            case Sends(topic):
                return self._of_topic(topic) or self.reason
            case Pops(group):
                helpers = self.room.action.unread.helpers
                # The helper "" stands for a topic that nobody has read yet. Any group's pop may
                # free the file of such a topic.
                kind = Append.RELEASE if "" in helpers else Append.NOTE
                return self.refusal(Append.RESCUE if group in helpers else kind)
            case Retries():
                reason = None if wanted.is_held else self._of_unheld(wanted.size)
                return reason if reason or wanted.is_rescue else self._of_retries(wanted)

    def _of_topic(self, topic: str) -> str | None:
        closed, unread = self.room.action.closed, self.room.action.unread
        if topic not in closed:
            return None
        if self.reason and self.room.is_crowded:
            return self.reason
        if topic == HALF_TOPIC and CHECK_MAX_TIME_TOPIC in closed:
            topic = CHECK_MAX_TIME_TOPIC
        return REFUSED + refusal_text(unread, topic, self.room.config.broker_cluster_name, closed)

    def _of_retries(self, retries: Retries) -> str | None:
        """A worker that fails makes copies without end, so retries must leave the working room.

        The exception is a helper whose copies are the only way to free the oldest file: this node
        cannot carry, or no disk has the working room and the messages cannot stall.
        """
        room, action, size, topics = self.room, self.room.action, retries.size, retries.topics
        work, is_helper = room.demands.work, retries.group in action.unread.helpers
        can_carry = action.carries and 0 < work <= room.slack(Append.RESCUE)
        is_closed = retries.source in action.closed
        if can_carry and is_closed and room.slack() < size + work * RETRY_MARGIN:
            return self._of_topic(retries.source)
        has_other_way = action.carries and (retries.may_stall or 0 < work <= max(room.for_work()))
        is_only_way = is_helper and not has_other_way
        demands = Demands() if is_only_way else room.demands
        kind = Append.RELEASE if is_helper else Append.COPY
        if is_only_way and retries.may_stall:
            kind = Append.NOTE  # the rest is for the pops and copies that free the file after all
        # Parcels in transit are not free here: the removal that frees them may need copies first.
        left = min(room.slack(Append.RESCUE), room.for_copies()) - demands.work - demands.growth
        if min(left - demands.work * RETRY_MARGIN, room.slack(kind)) < size:
            return self.reason or _reason(room, self.use, is_own=True)
        if is_helper:
            topics = [t for t in topics if not (is_only_way or t.startswith(DLQ_PREFIX))]
        return self.refusal(kind) or next(filter(None, map(self._of_topic, topics)), None)

    def _of_unheld(self, size: int) -> str | None:
        """Such retries never close their topic, so they could take the room of all sends."""
        room, (_, gap) = self.room, self.room.margins()[0]
        is_removing = room.config.clean_file_forcibly_enable and room.action.demands.is_rationed
        if is_removing and room.slack() - size < gap / 2:
            return f"{REFUSED}retries with {HOLD_UNREAD}=false wait while the disk needs room"
        return None


def _reason(room: Room, use: DiskUse, *, is_own: bool) -> str:
    """Return why no topic takes sends; `is_own`: this node's disk lacks the room."""
    config, action, unread = room.config, room.action, room.action.unread
    topic = unread.largest(action.closed or [hold.topic for hold in action.blocking])
    if topic and not room.is_crowded:
        return REFUSED + refusal_text(unread, topic, config.broker_cluster_name)
    if is_own and use.free < DiskLimits.of(config, use).full:
        return REFUSED + full_text(config, use)
    if is_own:
        return (
            f"{REFUSED}the broker's disk is {use.ratio:.1%} full, and the rest is reserved for the"
            " copies of unread and delayed messages. Let their consumers work, or free some"
            " space there"
        )
    return (
        f"{REFUSED}the disk of a follower that the majority needs is full. Free some space there,"
        " or start the other nodes; see mqadmin doctor"
    )
