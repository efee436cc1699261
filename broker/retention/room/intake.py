"""Says which appends a broker's disks take now, and why they refuse others."""

import logging
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from ledgermq.broker.log.room import Append
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, DLQ_PREFIX, HALF_TOPIC, HOLD_UNREAD

from .admission import Demands, floors, highest_taken
from .disks import of_majority
from .free_room import FreeRoom, Totals
from .holds import Unread, refusal_text
from .limits import full_text
from .policy import Action

log = logging.getLogger(__name__)

_REFUSED: Final = "service not available now: "


class Intake(FreeRoom):
    """A leader takes only the appends that its own disk and those of a majority take.

    Attributes:
        unread: the survey that `action` has used.
        closed: the topics that take no sends.
    """

    unread = Unread()
    closed: Collection[str] = ()
    _highest = Append.SEND
    _refusal: str | None = None
    _uses_reserve = False

    # --- refusals ---------------------------------------------------------------------------------

    def takes(self, kind: Append) -> bool:
        """Whether the disks have room for a kind of append; see `admission.py`."""
        return kind <= self._highest

    def refusal(self, kind: Append = Append.SEND) -> str | None:
        """Why a kind of append is refused; None if it is not."""
        if self._refusal is None or self._uses_reserve or kind <= self._highest:
            return None
        return self._refusal

    def topic_refusal(self, topic: str) -> str | None:
        """Why a topic takes no sends although the disks have room for them; None if it does."""
        if topic not in self.closed:
            return None
        if self._refusal and self._is_crowded:
            return self._refusal
        if topic == HALF_TOPIC and CHECK_MAX_TIME_TOPIC in self.closed:
            topic = CHECK_MAX_TIME_TOPIC
        cluster = self._config.broker_cluster_name
        return _REFUSED + refusal_text(self.unread, topic, cluster, self.closed)

    def pop_refusal(self, group: str) -> str | None:
        """Why a consumer group may neither pop messages nor renew leases; None if it may."""
        helpers = self.unread.helpers
        # The first consumer of a topic holds nothing yet, so it may be that of any group.
        kind = Append.RELEASE if "" in helpers else Append.NOTE
        return self.refusal(Append.RESCUE if group in helpers else kind)

    def retry_refusal(
        self, group: str, *topics: str, size: int = 0, source: str = "", may_stall: bool = False
    ) -> str | None:
        """Why a group's retries or dead letters of so many bytes are refused; None if they are not.

        A worker that fails makes copies without end, so they leave the working room. If no disk
        has it, the holders of the oldest file get the rest; a disk that has it must keep it.

        Args:
            topics: those that get further unread bytes; the copy of a retry only replaces it.
            source: the topic of retries. If it is closed, they leave the room of others' sends.
            may_stall: `StalledPops` can replace the copies, so they need none of that rest.
        """
        is_helper = bool(self.action.blocking) and group in self.unread.helpers
        can_carry = self.action.carries and 0 < self.demands.work <= self.slack(Append.RESCUE)
        has_room = 0 < self.demands.work <= max(self._rooms())
        is_needed = is_helper and not (self.action.carries and (has_room or may_stall))
        demands = Demands() if is_needed else self.demands
        work, growth = demands.work, demands.growth
        if can_carry and source in self.closed and self.slack() < size + work / 4:
            return self.topic_refusal(source)
        kind = Append.RELEASE if is_helper else Append.COPY
        # The removal that frees the originals of parcels may need further copies first.
        left = min(self.slack(Append.RESCUE), self.room_for_copies()) - work - growth
        if min(left - work / 4, self.slack(kind)) < size:
            return self._refusal or _REFUSED + self._reason(is_own=True)
        if is_helper:
            topics = tuple(t for t in topics if not (is_needed or t.startswith(DLQ_PREFIX)))
        return self.refusal(kind) or next(filter(None, map(self.topic_refusal, topics)), None)

    def exempt_refusal(self, size: int) -> str | None:
        """Why copies of so many bytes with `hold.unread=false` are refused; None if they are not.

        Such copies close no topic, so a failing worker would take the room of all sends.
        """
        _, gap = self.margins()[0]
        is_removing = self._config.clean_file_forcibly_enable and self.action.demands.is_rationed
        if is_removing and self.slack() - size < gap / 2:
            return f"{_REFUSED}retries with {HOLD_UNREAD}=false wait while the disk needs room"
        return None

    @property
    def any_refusal(self) -> str | None:
        """Why some or all sends are refused; None if none is."""
        return self._refusal or self.topic_refusal(self._largest(self.closed))

    @contextmanager
    def reserve(self) -> Iterator[None]:
        """A context without `refusal`, for appends that the caller has checked. No await in it."""
        self._uses_reserve = True
        try:
            yield
        finally:
            self._uses_reserve = False

    # --- decisions --------------------------------------------------------------------------------

    def follow(self, action: Action, unread: Unread, surveyed: Totals | None = None) -> None:
        """Apply a decision of the policy, whose survey has covered the log, or a part of it."""
        self._surveyed = surveyed or self.totals
        before, closed = self.closed, action.closed
        self.action, self.unread, self.closed = action, unread, closed
        if self._config.is_slave:
            pass  # it takes no sends, and reports a lack of room when it stops copying
        elif topic := self._largest([name for name in closed if name not in before]):
            log.error("sends to %s are refused: %s", topic, self.topic_refusal(topic))
        elif before and not closed:
            log.warning("unread messages no longer refuse the sends to any topic")
        self.judge()

    def _largest(self, topics: Collection[str]) -> str:
        sizes = self.unread.sizes
        return max(sorted(topics), key=lambda topic: sizes.get(topic, 0), default="")

    def judge(self) -> None:
        """Decide which appends the disks take. It needs no I/O, because no append changes a space.

        So a burst of appends is stopped before it is written, however late its commit is.
        """
        self.disks, self.quorum = self._group_disks(self.measured)
        demands, file_bytes = self.demands, self._file_bytes
        taken = [highest_taken(free, floors(d, demands, file_bytes)) for d, free in self._free()]
        self._highest = Append(int(min(taken[0], of_majority(taken, self.quorum))))
        for disk, free in self._awaited():
            kind = highest_taken(free, floors(disk, demands, file_bytes))
            self._highest = min(self._highest, max(kind, Append.RELEASE))
        reason = None if self.takes(Append.SEND) else self._reason(is_own=taken[0] < Append.SEND)
        if reason and not (self._refusal or self._config.is_slave):
            log.error("sends are refused from now on: %s", reason)
        elif self._refusal and not (reason or self._config.is_slave):
            log.warning("sends are accepted again: the disk is %.1f%% full", self.use.ratio * 100)
        self._refusal = reason and _REFUSED + reason

    def _reason(self, *, is_own: bool) -> str:
        """Return why no topic takes sends."""
        blocking = [hold.topic for hold in self.action.blocking]
        topic = self._largest(self.closed) or self._largest(blocking)
        if topic and not self._is_crowded:
            return refusal_text(self.unread, topic, self._config.broker_cluster_name)
        if is_own and self.use.free < self.limits.full:
            return full_text(self._config, self.use)
        if is_own:
            return (
                f"the broker's disk is {self.use.ratio:.1%} full, and the rest is reserved for the"
                " copies of unread and delayed messages. Let their consumers work, or free some"
                " space there"
            )
        return (
            "the disk of a follower that the majority needs is full. Free some space there, or"
            " start the other nodes; see mqadmin doctor"
        )
