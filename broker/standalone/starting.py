"""Starts a standalone broker: completes its queues up to the end of the log, or rebuilds them.

Then it corrects the metadata: topics that have messages but no settings, and consumer offsets
beyond the end of their queue.
"""

import logging
from contextlib import suppress

from ledgermq.base.errors import LedgerMQError, StorageError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.queues.queue_table import QueueRow
from ledgermq.broker.queues.topic_folders import HASHED, hashed_name
from ledgermq.broker.state.hidden_rows import QUEUE_IDS
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import Op, encode_op
from ledgermq.broker.state.parts.base import Offsets
from ledgermq.broker.state.parts.groups import OffsetsPut
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.broker.state.topics import parcel_topic, system_topics
from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import DiskFullError
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.names import PARCEL_TOPIC, PERM_RW, SCHEDULE_GROUP, SCHEDULE_TOPIC

from .commit_log import CommitLog
from .dispatch import StandaloneDispatcher, WrongQueuesError
from .keeper import empty_older, trim
from .queue_state import QueueState, rows_in
from .tables import Tables

log = logging.getLogger(__name__)

# Hash codes have 32 bits, so they are less than any delivery time.
_LEAST_TIME_MS = 1 << 32


class Startup:
    """The steps of one start."""

    def __init__(
        self,
        config: BrokerConfig,
        commit_log: CommitLog,
        dispatcher: StandaloneDispatcher,
        metadata: Metadata,
        tables: Tables,
        state: QueueState,
        *,
        disk: Disk,
    ) -> None:
        """All files are open; the queues of `dispatcher` are empty."""
        self._config = config
        self._log = commit_log
        self._dispatcher = dispatcher
        self._queues = dispatcher.queues
        self._metadata = metadata
        self._tables = tables
        self._state = state
        self._disk = disk
        # Bounds from the queue files, for units before the log's begin.
        self._rows_at_begin: list[QueueRow] = []

    async def run(self) -> None:
        """Complete the queues and serve. The corrected tables are not saved yet.

        Raises:
            StorageError: the log is damaged, or the disk failed.
        """
        dispatcher = self._dispatcher
        await self._lower_deletions()
        problem = await self._restore()
        if problem is None:
            try:
                is_whole = dispatcher.applied == self._log.begin_pos
                await dispatcher.catch_up(is_whole=is_whole)
                if is_whole:
                    self._restore_ends()
            except WrongQueuesError as e:
                problem = str(e)
        if problem is not None:
            await self._rebuild_queues(problem)
        self._create_missing_topics()
        self._adopt_delay_offsets()
        self._lower_offsets()

    async def _restore(self) -> str | None:
        """Load the queues from their files; returns why they cannot be used, or None."""
        queues = self._queues
        pos, begin = self._dispatcher.applied, self._log.begin_pos
        if self._state.given_up:
            return "they were found to be wrong"
        try:
            if self._state.rows_at(pos) is None:
                # A Java broker may have written the queues: then only their files have the offsets.
                self._rows_at_begin = await queues.in_thread(self._rows_before, begin)
            if pos == begin:
                # The queues are built from the whole log, without their old files.
                await queues.remove_all()
                return None
            queues.restore(await self._rows_at(pos))
            await self._finish_deletions(pos)
            await trim(queues, begin)
            await queues.clear_stale_units()
            return await queues.find_problem(begin, pos) or await self._find_hashes()
        except (LedgerMQError, OSError) as e:
            return str(e)

    async def _find_hashes(self) -> str | None:
        """Find queues of release 0.1.0: delayed messages have a hash there, not a delivery time."""
        for row in self._queues.rows():
            if row.topic == SCHEDULE_TOPIC and row.min_offset < row.max_offset:
                queue = self._queues.get(row.topic, row.queue_id)
                (last,) = await queue.read_later(row.max_offset - 1, 1)
                if last.tags_code < _LEAST_TIME_MS:
                    return f"{queue.folder} lacks the times at which its messages are due"
        return None

    async def _rows_at(self, pos: int) -> list[QueueRow]:
        """The bounds of the queues at a position of the log.

        Raises:
            StorageError: queue files are missing.
        """
        rows = self._state.rows_at(pos)
        if rows is not None:
            return rows
        if not await self._queues.any_files():
            raise StorageError("their files are missing")
        return await self._queues.in_thread(self._rows_in_files, pos)

    def _rows_in_files(self, pos: int) -> list[QueueRow]:
        folder = self._config.consume_queue_dir
        for row in self._known_rows():
            where = folder / self._queues.folders.name_of(row.topic) / str(row.queue_id)
            if row.min_offset < row.max_offset and not self._disk.names(where):
                raise StorageError(f"{where} is missing")
        found = self._read_rows(pos)
        if unknown := [row.topic for row in found if row.topic.startswith(HASHED)]:
            raise StorageError(f"{folder / unknown[0]} belongs to no known topic")
        queues = {(row.topic, row.queue_id) for row in found}
        # A queue whose messages have all expired may have no file; its offsets continue.
        return found + [
            row
            for row in self._known_rows()
            if row.min_offset == row.max_offset and (row.topic, row.queue_id) not in queues
        ]

    def _rows_before(self, begin: int) -> list[QueueRow]:
        """Bounds of the queues from their units before the log's begin; none for a new log."""
        if not begin:
            return []
        deleted = self._tables.deleted
        return [
            row
            for row in self._read_rows(begin)
            if row.topic in self._metadata.topics and deleted.get(row.topic, 0) <= begin
        ]

    def _read_rows(self, pos: int) -> list[QueueRow]:
        """Bounds of the queues from their files, up to `pos` of the log."""
        config, names = self._config, {hashed_name(name): name for name in self._metadata.topics}
        size = config.mapped_file_size_consume_queue
        found = rows_in(config.consume_queue_dir, size, self._disk, pos)
        return [row._replace(topic=names.get(row.topic, row.topic)) for row in found]

    def _known_rows(self) -> list[QueueRow]:
        """The newest saved bounds, without queues that were deleted since.

        A slave may have saved them before it learned of an older deletion.
        """
        last, deleted = self._state.last, self._tables.deleted
        if last is None:
            return []
        safe_pos = 0 if self._config.is_slave else last.end_pos
        return [
            row
            for row in last.rows
            if row.topic in self._metadata.topics and deleted.get(row.topic, -1) < safe_pos
        ]

    async def _lower_deletions(self) -> None:
        """Lower the positions of deletions to the log's end, if an operator has cut the log.

        Otherwise new records below such a position would count as deleted.

        Raises:
            DiskFullError, StorageError: the positions could not be saved.
        """
        end_pos = self._log.end_pos
        for name in [n for n, end in self._tables.deleted.items() if end > end_pos]:
            await self._tables.note_deleted(name, end_pos)

    async def _finish_deletions(self, pos: int) -> None:
        """Remove the queues, as of `pos`, of topics that were deleted by then or since.

        Messages of a new topic of that name are dispatched from the log. If a crash has interrupted
        the deletion, the topic may still exist; then it is empty.
        """
        there = self._metadata.topics.keys() | await self._created_again(pos)
        for name, end in self._tables.deleted.items():
            if name not in there or end >= pos:
                self._queues.detach(name)
                await self._queues.remove_topic(name)
            else:
                # A slave may have learned of the deletion after it had saved later bounds.
                await empty_older(self._queues, name, end, self._log.begin_pos)

    async def _created_again(self, pos: int) -> set[str]:
        """Topics without settings that have messages from after their deletion and before `pos`.

        Units that a deletion has left over point to older messages.
        """
        found: set[str] = set()
        for row in self._queues.rows():
            end = self._tables.deleted.get(row.topic, pos)
            if row.topic in self._metadata.topics or end >= pos:
                continue
            queue = self._queues.get(row.topic, row.queue_id)
            last = await queue.read_later(row.max_offset - 1, 1)
            if last and last[0].physical_offset >= end:
                found.add(row.topic)
        return found

    async def _rebuild_queues(self, problem: str) -> None:
        """Rebuild all queues from the log; after a crash the next start begins again."""
        log.warning("the queues are rebuilt from the log: %s", problem)
        dispatcher = self._dispatcher
        with suppress(DiskFullError):
            self._state.give_up()
        self._queues.detach_all()
        await self._queues.remove_all()
        dispatcher.applied = self._log.begin_pos
        await dispatcher.catch_up(is_whole=True)
        self._restore_ends()

    def _restore_ends(self) -> None:
        """Continue the offsets of queues whose messages have all expired."""
        for row in (*self._rows_at_begin, *self._known_rows()):
            queue = self._queues.get(row.topic, row.queue_id)
            if queue.min_offset == queue.max_offset < row.max_offset:
                self._queues.reset(queue, row.max_offset)

    def _apply(self, op: Op) -> None:
        self._metadata.apply(self._metadata.applied_index + 1, 0, encode_op(op))

    def _adopt_delay_offsets(self) -> None:
        """Adopt the progress of a Java broker that has delivered delayed messages."""
        moved = {
            level - 1: offset
            for level, offset in self._tables.read_delay_offsets().items()
            if offset > (self._metadata.offset(SCHEDULE_GROUP, SCHEDULE_TOPIC, level - 1) or 0)
        }
        if moved:
            self._apply(OffsetsPut(offsets={SCHEDULE_GROUP: {SCHEDULE_TOPIC: moved}}))

    def _lower_offsets(self) -> None:
        """Lower consumer offsets beyond the end of their queue, or the group would miss messages.

        Such offsets remain when the log has lost messages that were not synced.
        """
        moved: Offsets = {}
        for key, queues in self._metadata.offset_table().offset_table.items():
            topic, _, group = key.partition("@")
            for queue_id, offset in queues.items():
                if queue_id not in QUEUE_IDS:
                    continue
                queue = self._queues.find(topic, queue_id)
                end = queue.max_offset if queue is not None else 0
                if offset > end:
                    log.warning(
                        "group %s is set back from %d to %d in %s/%d: the queue ends there",
                        group, offset, end, topic, queue_id,
                    )  # fmt: skip
                    moved.setdefault(group, {}).setdefault(topic, {})[queue_id] = end
        if moved:
            self._apply(OffsetsPut(offsets=moved))

    def _create_missing_topics(self) -> None:
        """Create missing system topics, and topics that have messages but no settings."""
        found: dict[str, int] = {}
        # A slave has the topics of its master, and old messages of those that were deleted there.
        for row in [] if self._config.is_slave else self._queues.rows():
            found[row.topic] = max(found.get(row.topic, 0), row.queue_id + 1)
        wanted = {t.topic_name: t for t in system_topics(self._config)}
        if PARCEL_TOPIC in self._queues.by_topic:  # an operator may have removed the users' file
            wanted[PARCEL_TOPIC], self._tables.users.has_parcels = parcel_topic(), True
        for name, count in found.items():
            if name not in self._metadata.topics and name not in wanted:
                log.warning(
                    "topic %s has messages but no settings; it is created with %d queues",
                    name,
                    count,
                )
                wanted[name] = TopicConfig(
                    topic_name=name,
                    read_queue_nums=count,
                    write_queue_nums=count,
                    perm=PERM_RW,
                )
        for name, config in wanted.items():
            if name not in self._metadata.topics:
                self._apply(TopicPut(config=config))
        if self._tables.unplaced:
            # Offsets in topics that still do not exist are dropped.
            self._apply(OffsetsPut(offsets=self._tables.unplaced))
