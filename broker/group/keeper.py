"""Writes queues to their files, takes snapshots, and removes the files that a snapshot replaces."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import replace

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.log.keeper_base import KeeperBase
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.queues.queue_snapshot import Progress, encode_head, encode_queues
from ledgermq.broker.queues.queue_table import ConsumeQueues
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.errors import DiskFullError
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.snapshots import Snapshot

from .queue_mark import QueueMark
from .record_check import GroupCheck

log = logging.getLogger(__name__)

_FLUSH_S = 1.0
_SNAPSHOT_S = 30.0
_SNAPSHOT_ENTRIES = 200_000
# While topics are deleted: a snapshot of 100,000 queues takes 0.2 s of CPU time.
_DELETED_S = 5.0
# The first snapshot is early: a process that is killed soon after each start would otherwise have
# more entries to dispatch at every start before it can lead.
_FIRST_SNAPSHOT_S = 3.0


class Keeper(KeeperBase):
    """Writes queues every second, and a snapshot after enough entries or time.

    Attributes:
        deleted: deleted topics whose files stay until a snapshot covers the deletion. Until then no
            topic of that name may be created.
        active: the queues are complete, so snapshots are taken.
    """

    def __init__(
        self,
        log_server: LogServer,
        queues: ConsumeQueues,
        metadata: Metadata,
        mark: QueueMark,
        progress: Progress,
        *,
        on_dropped: Callable[[], None],
        rebuild_from: Callable[[int], None],
        on_failure: Callable[[Exception], None],
    ) -> None:
        """`on_dropped` is called when files of deleted topics have been removed.

        While the queues are incomplete, `rebuild_from` removes the log before an index.
        """
        super().__init__(_FLUSH_S, on_failure)
        self._log = log_server
        self._queues = queues
        self._metadata = metadata
        self._mark = mark
        self._progress = progress
        self._on_dropped = on_dropped
        self._rebuild_from = rebuild_from
        self.deleted: set[str] = set()
        # Whether the creation of a topic waits for the removal of files.
        self._is_awaited = False
        self.active = False
        self._saved_index = -1
        self._saved_at_s = 0.0
        # Rises when the queues are given up; steps that began before must not be finished.
        self._epoch = 0

    def activate(self, saved_index: int | None) -> None:
        """Start to take snapshots of complete queues.

        `saved_index`: entry of the snapshot that has them already; None: there is none.
        """
        first_s = 0.0 if saved_index is None else min(_FIRST_SNAPSHOT_S, _SNAPSHOT_S)
        self._saved_index = -1 if saved_index is None else saved_index
        self._saved_at_s = asyncio.get_running_loop().time() - _SNAPSHOT_S + first_s
        self.active = True

    def give_up(self) -> None:
        """Take no more snapshots, and mark the queue files as unreliable."""
        self.active = False
        self._epoch += 1
        self.deleted.clear()
        self._mark.save(reliable=False)

    def run_soon(self) -> None:
        """Run the next round now: the creation of a topic waits for the removal of files."""
        self._is_awaited = True
        self._wake.set()

    def remove_files_soon(self) -> None:
        """Run the next round now: the group has moved its log begin."""
        self._wake.set()

    def _fail(self, error: Exception) -> None:
        """Mark the queue files as unreliable, since a sync may have failed, and stop the node."""
        try:
            self._mark.save(reliable=False)
        except (LedgerMQError, OSError) as e:
            log.error("the queue files could not be marked as unreliable: %s", e)
        finally:
            self._on_failure(error)

    async def finish(self) -> None:
        """Save a last snapshot, unless the newest one has everything."""
        is_new = self._progress.index != self._saved_index or not self._mark.reliable
        if self._progress.index >= 0 and (is_new or self.deleted):
            deleted = set(self.deleted)
            await self.save()
            await self._drop(deleted)

    async def _round(self) -> None:
        async with self._busy:
            try:
                await self._queues.flush_some()
                if self.active and self._is_due():
                    await self._save()
                if self._log.early_begin > self._log.begin.index:
                    await self._move_begin_on_full_disk()
            except DiskFullError:
                await self._drop_on_full_disk()
                await self._move_begin_on_full_disk()
                raise

    async def clear(self) -> None:
        """Remove the files of all queues, which were given up."""
        async with self._busy:
            await self._queues.remove_all()

    def _is_due(self) -> bool:
        fresh = self._progress.index - self._saved_index
        waited_s = asyncio.get_running_loop().time() - self._saved_at_s
        return (
            (bool(self.deleted) and (self._is_awaited or waited_s >= _DELETED_S))
            or fresh >= _SNAPSHOT_ENTRIES
            or (fresh > 0 and waited_s >= _SNAPSHOT_S)
            or (fresh > 0 and self._log.early_begin > self._saved_index + 1)
            or self._due_begin(self._metadata.log_begin) is not None
        )

    # --- snapshots ----------------------------------------------------------------------------

    async def take(self) -> Snapshot:
        """A snapshot of the current state; the queue files are synced when this returns."""
        progress = replace(self._progress)
        slices = self._metadata.dump_slices()
        with self._queues.frozen() as rows:
            queues = await budget.join(encode_queues(progress, rows))
        await self._queues.sync()
        head = encode_head(await budget.join(slices))
        return Snapshot(progress.index, progress.term, head + queues, complete=True)

    async def save(self) -> None:
        """Take a snapshot and write it to the disk."""
        epoch = self._epoch
        snapshot = await self.take()
        if epoch != self._epoch:
            return
        await self._log.save_snapshot(snapshot)
        if epoch == self._epoch:
            self._saved_index = snapshot.index
            self._saved_at_s = asyncio.get_running_loop().time()
            self._mark.save(reliable=True)

    async def _save(self) -> None:
        """Save a snapshot, then remove the files that only older snapshots need."""
        deleted, epoch = set(self.deleted), self._epoch
        begin = self._due_begin(self._metadata.log_begin)
        if begin is not None:
            # First, so that no reader is sent to log files that are about to be removed.
            await self._queues.trim(begin[0], self._is_right)
            if epoch != self._epoch:
                return  # the queues were given up meanwhile and are incomplete
        await self.save()
        if epoch == self._epoch:
            await self._drop(deleted)
        if begin is not None and epoch == self._epoch:
            self._log.move_begin(begin[1])
            log.info("the log begins at index=%d", begin[1])
            await self._queues.remove_below()

    async def _is_right(self, topic: str, queue_id: int, offset: int, unit: Unit) -> bool:
        if not 0 < unit.size <= self._log.config.segment_bytes:
            return False
        check = GroupCheck(topic, queue_id, self._progress.index)
        start = unit.physical_offset - entry.HEADER_BYTES
        data = await self._log.read_at(max(start, 0), unit.size + entry.HEADER_BYTES)
        return check.records(data, start, [unit], [offset]) is not None

    # --- removing files -----------------------------------------------------------------------

    def _due_begin(self, wanted: int) -> tuple[int, int] | None:
        """Return (pos, index) of the file with the `wanted` entry; None if no file precedes it."""
        if wanted <= self._log.begin.index:
            return None
        found = [b for b in self._log.ledger.segment_begins() if b[1] <= wanted]
        return found[-1] if found and found[-1][1] > self._log.begin.index else None

    async def _drop(self, topics: set[str]) -> None:
        for topic in sorted(topics):
            await self._queues.remove_topic(topic)
        self.deleted -= topics
        if topics:
            self._is_awaited = False
            self._on_dropped()

    async def _move_begin_on_full_disk(self) -> None:
        """Remove old log files on a full disk, as far as the last snapshot covers them.

        Only this method follows an early begin, so no snapshot has one that the log lacks.
        """
        newest, epoch = self._log.snapshots.newest, self._epoch
        if newest is None:
            return
        wanted = max(self._metadata.log_begin, self._log.early_begin)
        covered = min(newest.index, self._progress.index, self._log.core.commit)
        begin = self._due_begin(min(wanted, covered + 1))
        if begin is None:
            return
        if not self.active:
            self._rebuild_from(begin[1])
            return
        await self._queues.trim(begin[0], self._is_right)
        if epoch != self._epoch:
            return
        # The files no longer match the snapshot: the next start rebuilds the queues.
        self._mark.save(reliable=False)
        self._log.move_begin(begin[1])
        log.info("the log begins at index=%d", begin[1])
        await self._queues.remove_below()

    async def _drop_on_full_disk(self) -> None:
        """Remove files of deleted topics on a full disk; the next start rebuilds the queues."""
        if self.active and self.deleted:
            log.warning("no room for a snapshot: the next start rebuilds all queues")
            self._mark.save(reliable=False)
            await self._drop(set(self.deleted))
