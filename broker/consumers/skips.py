"""The reports of messages that one member has skipped, although another one wanted them.

A report is a few hidden rows, so it cannot list the messages. It names the first one's time, and
by its hash a filter that wants none of them. It is *suspended* while all members have that filter
or a narrower one, and returns with any other member. It ends after a long suspension, after a
replay, or an hour after the last skip.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple, assert_never

from ledgermq.base import budget
from ledgermq.base.budget import sweep
from ledgermq.base.errors import PeerError
from ledgermq.base.last_entries import LastEntries
from ledgermq.broker.engine import Engine
from ledgermq.broker.filter.conflict import HASHES, Selector, hash_of, includes
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.group_events import (
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)
from ledgermq.broker.state.hidden_rows import SKIP_REPORT_ID, SKIPPED_IDS
from ledgermq.broker.state.offset_keys import FlatOffsets
from ledgermq.remoting.connection import Connection

_REPORTED_MS: Final = 3_600_000
# A member that wants the messages may restart for so long.
_SUSPENDED_MS: Final = 300_000
# A suspension is void if the last members leave within this time: the whole group has stopped.
_STOP_MS: Final = 10_000
_CLOCK_ERROR_MS: Final = 1000
_MAX_ENTRIES: Final = 10_000

# A consumer group and a topic.
_Place = tuple[str, str]


class Skips(NamedTuple):
    """The skipped messages of a consumer group in a topic; times are in ms since 1970.

    Attributes:
        first_ms: the store time of the oldest one.
        last_ms: the time of the last skip.
        checked_ms: equals `last_ms`, except in rows that 0.6.0 has stored without the next fields.
        unwanted_by: the hash of a filter that wants none of them; 0: none is known.
        suspended_ms: since when no member wants them; 0: one may. A replay sets it to 1.
    """

    first_ms: int = 0
    last_ms: int = 0
    checked_ms: int = 0
    unwanted_by: int = 0
    suspended_ms: int = 0

    def is_open(self, now_ms: int) -> bool:
        """Whether the report has not ended."""
        has_ended = self.suspended_ms and now_ms - self.suspended_ms >= _SUSPENDED_MS
        return bool(self.first_ms) and now_ms - self.last_ms < _REPORTED_MS and not has_ended


class SkipReports:
    """The reports of all consumer groups; `forward` sends rows to the leader or master."""

    def __init__(
        self,
        engine: Engine,
        clients: ClientTable[Connection],
        forward: Callable[[str, str, Mapping[int, int]], None] | None,
    ) -> None:
        self._engine = engine
        self._node = engine.node
        self._clients = clients
        self._forward = forward
        self._by_hash = LastEntries[int, Selector](_MAX_ENTRIES)
        # A follower's skips that the leader may lack.
        self._unreported: dict[_Place, Skips] = {}
        # By queue id, the offsets that a replay must still reach.
        self._replays = LastEntries[_Place, dict[int, int]](_MAX_ENTRIES)

    def apply(self, event: GroupEvent) -> None:
        """Suspend, resume or end reports. Their rows are deleted with the offsets."""
        match event:
            case MemberJoined(group, member) | MemberLeft(group, member):
                for topic in member.topics:
                    self._review(group, topic)
            case OffsetsReset(offsets):
                for (group, topic, queue_id), offset in offsets.items() if self._replays else ():
                    self._replayed((group, topic), queue_id, offset)
            case GroupDeleted(group):
                self._unreported = {p: s for p, s in self._unreported.items() if p[0] != group}
            case TopicDeleted(topic):
                self._unreported = {p: s for p, s in self._unreported.items() if p[1] != topic}
            case LeadershipChanged():
                self._replays.clear()
            case TopicChanged():
                pass
            case _:
                assert_never(event)

    def since_ms(self, group: str, topic: str) -> int:
        """Return the store time of the first skipped message; 0 if there is nothing to report."""
        skips = self._open(group, topic)
        return skips.first_ms if skips and not skips.suspended_ms else 0

    def _stored(self, group: str, topic: str) -> Skips:
        if not self._node.query_offset(group, topic, SKIPPED_IDS[0]):
            return Skips()
        skips = Skips(*(self._node.query_offset(group, topic, row) or 0 for row in SKIPPED_IDS))
        is_current = skips.checked_ms == skips.last_ms
        return skips if is_current else Skips(skips.first_ms, skips.last_ms, skips.last_ms)

    def _open(self, group: str, topic: str) -> Skips | None:
        skips = self._stored(group, topic)
        return skips if skips.is_open(self._engine.wall_ms()) else None

    def _store(self, group: str, topic: str, skips: Skips) -> None:
        self._node.commit_offsets(group, topic, dict(zip(SKIPPED_IDS, skips, strict=True)))

    # --- filters ------------------------------------------------------------------------------

    def _hash(self, selector: Selector) -> int:
        self._by_hash.put(found := hash_of(selector), selector)
        return found

    def _includes(self, wide: int, narrow: int) -> bool:
        known = self._by_hash
        return wide == narrow or (
            wide in known and narrow in known and includes(known[wide], known[narrow])
        )

    def _narrower(self, one: int, other: int) -> int:
        return other if self._includes(one, other) else one if self._includes(other, one) else 0

    def _review(self, group: str, topic: str) -> None:
        """Compare a report with the members, unless this node stops or does not know them all."""
        node, now_ms = self._node, self._engine.wall_ms()
        if not node.ready or node.service.refuses or not (skips := self._open(group, topic)):
            return
        if hashes := [self._hash(one) for one in self._clients.selectors(group, topic)]:
            is_unwanted = all(self._includes(skips.unwanted_by, one) for one in hashes)
            since_ms = skips.suspended_ms or (0 if group in self._clients.inherited else now_ms)
        else:
            is_unwanted, since_ms = now_ms - skips.suspended_ms >= _STOP_MS, skips.suspended_ms
        self._store(group, topic, skips._replace(suspended_ms=since_ms if is_unwanted else 0))

    # --- skips --------------------------------------------------------------------------------

    def add(self, group: str, topic: str, stored_ms: int, unwanted_by: Selector | None) -> None:
        """Record a skipped message by its store time, here or at the leader."""
        self._add(group, topic, stored_ms, 0 if unwanted_by is None else self._hash(unwanted_by))

    def reported(self, group: str, topic: str, value: int) -> None:
        """Record the report of a follower."""
        self._add(group, topic, *divmod(value, HASHES))

    def _add(self, group: str, topic: str, stored_ms: int, unwanted_by: int) -> None:
        if topic not in self._engine.metadata.topics:
            return
        place, now_ms, leads = (group, topic), self._engine.wall_ms(), self._node.ready
        if before := self._open(*place) if leads else self._unreported.get(place):
            stored_ms = min(stored_ms, before.first_ms)
            unwanted_by = self._narrower(unwanted_by, before.unwanted_by)
        if leads:
            self._replays.pop(place, None)
            self._store(*place, Skips(stored_ms, now_ms, now_ms, unwanted_by))
            self._review(*place)
        elif self._forward:
            self._unreported[place] = Skips(stored_ms, now_ms, now_ms, unwanted_by)
            if not before or (before.first_ms, before.unwanted_by) != (stored_ms, unwanted_by):
                self._report(place)

    def repeat_reports(self) -> None:
        """Report skips to the leader until it has stored them; call it about every 10 s.

        Followers serve most pulls while no node leads.
        """
        sweep(list(self._unreported), self._repeat)

    def _repeat(self, place: _Place) -> None:
        if (own := self._unreported.pop(place, None)) is None or not own.is_open(
            self._engine.wall_ms()
        ):
            return
        stored = self._stored(*place)
        is_known = 0 < stored.first_ms <= own.first_ms and (
            self._narrower(stored.unwanted_by, own.unwanted_by) == stored.unwanted_by
        )
        if is_known and stored.last_ms > own.last_ms - _CLOCK_ERROR_MS:
            return
        if self._node.ready:
            self._add(*place, own.first_ms, own.unwanted_by)
            return
        self._unreported[place] = own
        self._report(place)

    def _report(self, place: _Place) -> None:
        own = self._unreported[place]
        # The report is a time with a hash in its low bits.
        rows = {SKIP_REPORT_ID: own.first_ms * HASHES + own.unwanted_by}
        if self._forward:
            self._forward(*place, rows)

    # --- replays ------------------------------------------------------------------------------

    async def prepare_reset(self, offsets: FlatOffsets) -> None:
        """Find the offsets that a replay must reach. It may reset one queue at a time."""
        for place in dict.fromkeys(key[:2] for key in offsets):
            if place in self._replays or not (skips := self._open(*place)):
                continue
            with suppress(PeerError):  # without the archive, the report stays
                targets = await self._offsets_at(place[1], skips.first_ms)
                if self._stored(*place) == skips:
                    self._replays.put(place, targets)

    async def _offsets_at(self, topic: str, time_ms: int) -> dict[int, int]:
        """Return the offsets at a time, for the queues that have had messages since."""
        reader, known = self._engine.reader, self._engine.metadata.topics.get(topic)
        found = {}
        for queue_id in range(known.read_queue_nums if known else 0):
            offset = await reader.offset_by_time(topic, queue_id, time_ms, upper=False)
            if offset < reader.max_offset(topic, queue_id):
                found[queue_id] = offset
            await budget.pause()
        return found

    def _replayed(self, place: _Place, queue_id: int, offset: int) -> None:
        """A replay does not count while only members run that skip the messages again."""
        if (targets := self._replays.get(place)) is None or not (skips := self._open(*place)):
            return
        if skips.suspended_ms and self._clients.selectors(*place):
            return
        if offset <= targets.get(queue_id, -1):
            del targets[queue_id]
        if not targets and self._node.ready:
            del self._replays[place]
            self._store(*place, skips._replace(suspended_ms=1))
            self._node.flush_offsets_of(place[0])
