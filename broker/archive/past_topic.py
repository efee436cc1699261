"""The messages that a topic had at one broker group at an earlier entry, read from the archive."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from typing import NamedTuple

from ledgermq.base.errors import CallerError
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.stored_message import read_stored
from ledgermq.remoting.names import PARCEL_TOPIC

from .archived_log import ArchivedLog, Contents, Extent, Located, records_in
from .names import Kind, parse_name
from .past_parcels import PastParcels
from .past_state import PastState
from .restore_points import time_text
from .store import MissingError


class Reach(NamedTuple):
    """Which older messages may be absent.

    Attributes:
        since_ms: the pieces that end before this time are left out.
        expired_ms: retention time in hours, or 0 -> latest store time that may have expired by now.
    """

    since_ms: int
    expired_ms: Callable[[int], int]


class PastTopic:
    """A topic's queues; `find_messages` must be called first.

    Attributes:
        queues: queue id -> the offsets of its messages that can be read.
        left_out: number of older ones that the topic had, and that are beyond the `Reach`.
    """

    def __init__(self, state: PastState, topic: str) -> None:
        """Raise CallerError for the topic of the parcels."""
        if topic == PARCEL_TOPIC:
            raise CallerError(f"{topic} holds the messages of other topics. Restore one of those")
        self._parcels = PastParcels(state, topic)
        self.state = state
        self.topic = topic
        self.queues: dict[int, range] = {}
        self.left_out = 0
        self._log: ArchivedLog = state.log
        self._created = state.metadata.creation_index(topic) or 0
        # Those with messages that `messages` has not yielded yet, in log order.
        self._extents: deque[Extent] = deque()
        # The names of the data objects, by generation.
        self._objects: dict[str, set[str]] = {}

    async def find_messages(self, reach: Reach, needed: Mapping[int, int] | None = None) -> None:
        """Find the messages, from the newest to the oldest; none before the offsets in `needed`.

        Raises:
            CallerError, MissingError, DamagedObjectError: the archive lacks some that have not
                expired. The content of data objects is checked only when it is read.
        """
        state, lowest = self.state, dict(needed or {})
        is_in_snapshot = self._created <= state.snapshot_index
        rows = (row for row in state.rows if is_in_snapshot and row.topic == self.topic)
        snapshot_ends = {row.queue_id: row.max_offset for row in rows}

        def floor(queue_id: int) -> int:
            expired = state.metadata.expiry.first_offset(self.topic, queue_id)
            return max(lowest.get(queue_id, 0), expired)

        def absent() -> int:
            begins = snapshot_ends | {q: offsets.start for q, offsets in self.queues.items()}
            return sum(max(self._parcels.reach(q, n) - floor(q), 0) for q, n in begins.items())

        def is_done(extent: Extent) -> bool:
            is_old = extent.last <= state.snapshot_index
            return extent.last < self._created or (is_old and not absent())

        await self._parcels.find(reach.since_ms)
        if not await self._walk(reach, snapshot_ends, is_done) and absent():
            raise self._lacks(f"{absent()} of the oldest messages")
        self.left_out = absent()
        found = {q: range(end, end) for q, end in snapshot_ends.items()} | self.queues
        found = {q: range(self._parcels.reach(q, r.start), r.stop) for q, r in found.items()}
        self.queues = {q: r[max(floor(q) - r.start, 0) :] for q, r in found.items()}

    async def _walk(
        self, reach: Reach, snapshot_ends: Mapping[int, int], is_done: Callable[[Extent], bool]
    ) -> bool:
        """Add the blocks of each extent; return whether older messages may be absent."""
        hours = self.state.metadata.expiry.hours(self.topic)
        extents = [s for s in self._log.extents if s.first <= self.state.index]
        while extents and not is_done(extent := extents.pop()):
            if extent.name.detail < reach.since_ms:
                return True
            contents = await self._log.contents(extent, self.topic)
            blocks = [found for found in contents.blocks if self._is_own(found, extent)]
            if blocks and not await self._exists(blocks[0], contents, reach):
                return True
            for located in reversed(blocks):
                await self._add(located, snapshot_ends)
            if blocks:
                self._extents.appendleft(extent)
            previous = contents.previous
            is_lost = previous and not (extents and extents[-1].last >= previous.last_index)
            if contents.is_first or (
                previous and is_lost and previous.detail <= reach.expired_ms(hours)
            ):
                return True
        return False

    def _is_own(self, located: Located, extent: Extent) -> bool:
        """Whether a block is of this topic, not of an earlier or later one with its name."""
        return self._created <= located.block.first_index <= min(extent.last, self.state.index)

    async def _exists(self, located: Located, contents: Contents, reach: Reach) -> bool:
        """Whether a block's data object exists; False if it has expired."""
        name = parse_name(located.name)
        if located.data is not None or name is None:
            return True
        if located.name not in self._objects.get(name.generation, ()):
            listed = await self._log.archive.names(name.generation, Kind.DATA)
            self._objects[name.generation] = set(map(str, listed))
        if located.name in self._objects[name.generation]:
            return True
        if all(one.block.last_ms <= reach.expired_ms(contents.hours) for one in contents.blocks):
            return False
        raise MissingError(
            self._log.archive.place,
            located.name,
            f"the object is missing, and has messages of {self.topic}. With --since"
            f" {time_text(self._end_ms(name.last_index) + 1)} only later ones are restored",
        )

    def _end_ms(self, index: int) -> int:
        return next(s.name.detail for s in self._log.extents if s.last >= index)

    async def _add(self, located: Located, snapshot_ends: Mapping[int, int]) -> None:
        """Let a queue's offsets begin with a block; parts of the archive may overlap."""
        block = located.block
        end, known = block.first_offset + block.count, self.queues.get(block.queue_id)
        if known is None:
            [(_, entries)] = await self._log.read([located])
            end -= sum(record.log_index > self.state.index for record in records_in(entries))
            known = range(0)
            wanted = snapshot_ends.get(block.queue_id, 0)
        else:
            wanted = known.start
        if end < (lowest := self._parcels.reach(block.queue_id, wanted)):
            raise self._lacks(f"{lowest - end} messages after {time_text(block.last_ms)}")
        start = min(block.first_offset, known.start) if known else block.first_offset
        self.queues[block.queue_id] = range(start, known.stop or max(end, wanted))

    def _lacks(self, what: str) -> CallerError:
        since = "To restore only later messages, add --since TIME"
        return CallerError(
            f"{self._log.generation} lacks {what} of {self.topic}: a directory object is missing,"
            f" or the group could not upload them. mqadmin verifyArchive tells which. {since}"
        )

    async def messages(
        self, wanted: Mapping[int, range]
    ) -> AsyncIterator[dict[int, list[OutgoingRecord]]]:
        """Yield the messages at these offsets by queue id, one extent at a time.

        A later call gets only messages after those of this one, in each queue.
        """
        left = {queue_id: offsets for queue_id, offsets in wanted.items() if offsets}
        for extent in list(self._extents):
            async for carried in self._take_carried(left):
                yield carried
            if not left:
                return
            blocks = await self._blocks(extent)
            yield await self._take(blocks, left)
            is_used_up = all(
                b.first_offset + b.count <= wanted.get(b.queue_id, range(0)).stop
                for b, _, _ in blocks
            )
            if is_used_up and extent == self._extents[0]:
                self._extents.popleft()
        async for carried in self._take_carried(left):
            yield carried
        if left:
            raise self._lacks(f"{sum(map(len, left.values()))} messages")

    async def at(self, offsets: Mapping[int, int]) -> dict[int, OutgoingRecord]:
        """Return one message of each of these queues; call it before `messages`."""
        left = {queue_id: range(offset, offset + 1) for queue_id, offset in offsets.items()}
        found: dict[int, OutgoingRecord] = {}
        async for carried in self._take_carried(left):
            found |= {queue_id: messages[0] for queue_id, messages in carried.items()}
        for extent in self._extents:
            if left:
                taken = await self._take(await self._blocks(extent), left)
                found |= {queue_id: messages[0] for queue_id, messages in taken.items()}
        return found

    async def _take_carried(
        self, left: dict[int, range]
    ) -> AsyncIterator[dict[int, list[OutgoingRecord]]]:
        """Yield the first messages of `left` that parcels have, and remove them from it."""
        for queue_id, offsets in list(left.items()):
            while messages := await self._parcels.read(queue_id, offsets):
                offsets = left[queue_id] = offsets[len(messages) :]  # noqa: PLW2901
                yield {queue_id: messages}
            if not offsets:
                del left[queue_id]

    async def _blocks(self, extent: Extent) -> list[Located]:
        contents = await self._log.contents(extent, self.topic)
        return [located for located in contents.blocks if self._is_own(located, extent)]

    async def _take(
        self, blocks: list[Located], left: dict[int, range]
    ) -> dict[int, list[OutgoingRecord]]:
        """Return the first messages of `left` that these blocks have, and remove them from it."""

        def is_wanted(located: Located) -> bool:
            block, offsets = located.block, left.get(located.block.queue_id, range(0))
            return offsets.start - block.count < block.first_offset < offsets.stop

        found: dict[int, list[OutgoingRecord]] = {}
        for block, entries in await self._log.read(list(filter(is_wanted, blocks))):
            offsets = left.get(block.queue_id, range(0))
            if not offsets or block.first_offset > offsets.start:
                continue
            records = records_in(entries)[offsets.start - block.first_offset :][: len(offsets)]
            found.setdefault(block.queue_id, []).extend(read_stored(r.data) for r in records)
            left[block.queue_id] = offsets[len(records) :]
            if not left[block.queue_id]:
                del left[block.queue_id]
        return found
