"""Flushes the queues of a standalone broker, and saves their progress in the checkpoint."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import override

from ledgermq.base import budget
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.key_index.index_view import IndexView
from ledgermq.broker.log.keeper_base import KeeperBase
from ledgermq.broker.queues.consume_queue import UNIT_BYTES, Unit
from ledgermq.broker.queues.queue_table import ConsumeQueues
from ledgermq.dledger.errors import DiskFullError

from .appends import StandaloneAppends
from .checkpoint import Checkpoint, Mark, StoreTimes
from .commit_log import CommitLog
from .dispatch import StandaloneDispatcher
from .flushing import FlushPolicy
from .queue_state import QueueState

log = logging.getLogger(__name__)

# After this many units or bytes the state is saved at once: a start reads the log from that place.
_MOST_UNITS = 200_000
_MOST_BYTES = 1 << 30
# The first save is early: else each start after a kill would have more to read.
_FIRST_SAVE_S = 3.0


class StandaloneKeeper(KeeperBase):
    """Writes queues, and saves their state after enough records or time.

    Attributes:
        saved_pos: position in the log that the checkpoint has for the queues.
    """

    def __init__(
        self,
        config: BrokerConfig,
        commit_log: CommitLog,
        appends: StandaloneAppends,
        dispatcher: StandaloneDispatcher,
        state: QueueState,
        checkpoint: Checkpoint,
        *,
        index: IndexView | None,
        on_failure: Callable[[Exception], None],
    ) -> None:
        """Nothing happens before `run`.

        Args:
            commit_log: the log.
            appends: its flusher.
            dispatcher: the queues.
            state: stores the bounds of the queues.
            index: the key index, or None.
            on_failure: the node must stop.
        """
        super().__init__(config.flush_interval_consume_queue_ms / 1000, on_failure)
        self._log = commit_log
        self._appends = appends
        self._dispatcher = dispatcher
        self._queues: ConsumeQueues = dispatcher.queues
        self._state = state
        self._checkpoint = checkpoint
        self._index = index
        self._policy = FlushPolicy(
            config.flush_interval_consume_queue_ms,
            config.flush_consume_queue_least_pages,
            config.flush_consume_queue_thorough_interval_ms,
        )
        self._thorough_s = config.flush_consume_queue_thorough_interval_ms / 1000
        self.saved_pos = dispatcher.applied
        self._saved_units = self._synced_units = dispatcher.units
        self._saved_s = self._synced_s = 0.0
        self._start_unsaved = True
        self._trimmed_pos = commit_log.begin_pos
        self._is_awaited = False
        self._pause_s = config.delete_consume_queue_files_interval_ms / 1000
        # Held while queue files are removed, one after the other.
        self._trimming = asyncio.Lock()

    @override
    async def run(self) -> None:
        self._synced_s = self._now_s()
        self._saved_s = self._synced_s - self._thorough_s + min(_FIRST_SAVE_S, self._thorough_s)
        await super().run()

    def save_soon(self) -> None:
        """Save the queues now: the removal of a log file waits for that."""
        self._is_awaited = True
        self._wake.set()

    def _now_s(self) -> float:
        return asyncio.get_running_loop().time()

    async def _round(self) -> None:
        async with self._busy:
            await self._queues.flush_all()
            fresh = self._dispatcher.units - self._saved_units
            fresh_bytes = self._dispatcher.applied - self.saved_pos
            waited_s = self._now_s() - self._saved_s
            is_new = fresh_bytes > 0 or self._start_unsaved
            is_much = fresh >= _MOST_UNITS or fresh_bytes >= _MOST_BYTES
            if is_much or self._is_awaited or (is_new and waited_s >= self._thorough_s):
                await self._save()
                return
            units, waited_s = self._dispatcher.units, self._now_s() - self._synced_s
            synced, dispatched = self._synced_units * UNIT_BYTES, units * UNIT_BYTES
            if self._policy.flush_now(synced, dispatched, int(waited_s * 1000)):
                await self._sync(units)

    async def _sync(self, units: int) -> None:
        await self._queues.sync()
        self._synced_units, self._synced_s = units, self._now_s()

    async def save(self) -> None:
        """Sync all queues, and save their state."""
        async with self._busy:
            await self._queues.flush_all()
            await self._save()

    async def _save(self) -> None:
        dispatcher = self._dispatcher
        # Records that arrive during this save are not covered by it.
        await self._queues.flush_all()
        pos, units, store_ms = dispatcher.applied, dispatcher.units, dispatcher.last_store_ms
        with self._queues.frozen() as frozen:
            rows = await budget.gather(frozen)
        self._queues.flush(len(self._queues.dirty))
        await self._sync(units)
        await self._appends.durable(pos)
        flushed = self._appends.flusher.synced_pos
        times = self._times(pos, store_ms)
        if dispatcher.given_up:
            return  # the next start must not use these queues
        await self._queues.in_thread(self._state.save, pos, rows, store_ms)
        await self._queues.in_thread(self._checkpoint.save, times, Mark(flushed, pos))
        self.saved_pos, self._saved_units, self._saved_s = pos, units, self._now_s()
        self._start_unsaved = self._is_awaited = False

    def _times(self, pos: int, store_ms: int) -> StoreTimes:
        """The times that upstream uses after a kill.

        It reads the log again from where queues or index may be incomplete, by the first two times.
        """
        if self._index is None:
            return StoreTimes(physic_ms=store_ms, logics_ms=store_ms)
        complete_ms = self._index.complete_ms(pos, store_ms)
        return StoreTimes(store_ms, complete_ms, self._index.index.durable_ms)

    # --- removing files -----------------------------------------------------------------------

    async def trim(self) -> None:
        """Remove the queue units of log files that were removed.

        Readers see the new bounds at once. They are saved before any file is removed, because a
        start must not look for removed units. Files are removed one by one, with a pause of
        `deleteConsumeQueueFilesInterval`.
        """
        await self.trim_bounds()
        async with self._trimming:
            async with self._busy:
                gone = await self._queues.files_below()
                if gone:
                    # On a full disk files are removed all the same; the next start may take longer.
                    with suppress(DiskFullError):
                        await self._save()
            for queue, path in gone:
                if self._stopping:
                    return
                await self._queues.remove_file(queue, path)
                await self._pause(self._pause_s)

    async def trim_bounds(self) -> None:
        """Let all queues begin where the log does."""
        if self._trimmed_pos < self._log.begin_pos:
            async with self._busy:
                if self._trimmed_pos < (pos := self._log.begin_pos):
                    await trim(self._queues, pos)
                    self._trimmed_pos = pos

    def held(self) -> AbstractAsyncContextManager[None]:
        """A context in which the keeper writes, saves and removes nothing."""
        return self._busy


async def empty_older(queues: ConsumeQueues, topic: str, pos: int, begin_pos: int) -> None:
    """Let the queues of a topic that was deleted at `pos` begin again, unless they have already."""
    await queues.empty_older(topic, pos)
    if pos > begin_pos:  # the log has all messages of the new topic
        for _, queue in queues.of_topic(topic):
            if queue.min_offset == queue.max_offset > 0:
                queues.reset(queue, 0)


async def trim(queues: ConsumeQueues, begin_pos: int) -> None:
    """Drop the units before the log's begin; their records can no longer be checked."""

    async def accept(_topic: str, _queue_id: int, _offset: int, _unit: Unit) -> bool:
        return True

    await queues.trim(begin_pos, accept)
