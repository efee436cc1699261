"""Applies the records of a standalone commitlog to queues, in the order of the log.

Invariants: each record is dispatched once, and only when it may be visible; a record has the next
offset of its queue, or the node stops. Only while a start processes existing records, and at a
slave, may a queue start again at 0: upstream does that for a topic that was deleted and created
again, and the log has the records of both. Any other offset means that the queues are wrong, unless
they are rebuilt from the whole log. A queue without local records continues behind its carried
messages, or at any later offset.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from typing import override

from ledgermq.base.errors import LedgerMQError, StorageError
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.log.reader import Dispatched
from ledgermq.broker.log.record_checksum import is_damaged
from ledgermq.broker.log.stored_message import MAX_BODY_AT, body_span
from ledgermq.broker.queues.consume_queue import ConsumeQueue
from ledgermq.broker.queues.queue_batches import QueueBatch, QueueKey, read_record_batches
from ledgermq.broker.queues.queue_table import ConsumeQueues
from ledgermq.broker.queues.tags_codes import TagsCodes, delivery_ms, is_queued
from ledgermq.broker.retention.parcels.format import DamagedParcelError, decode_directory
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.topics import topic_name_problem
from ledgermq.dledger.errors import DiskFullError
from ledgermq.remoting.message.record import RecordPeek, peek_record
from ledgermq.remoting.names import PARCEL_TOPIC, SCHEDULE_TOPIC

from . import scan
from .commit_log import CommitLog
from .places import Places

log = logging.getLogger(__name__)

_PARCEL_TOPIC = PARCEL_TOPIC.encode()
_PROGRESS_S = 2.0
# Most units of all queues that wait in memory for a write during a start.
_WAITING_UNITS = 500_000


class WrongQueuesError(StorageError):
    """The queues do not match the log and must be rebuilt from all of it."""


class StandaloneDispatcher(Dispatched):
    """Adds records to their queues.

    Attributes:
        queues: complete up to `applied`, while `serving`.
        metadata: topics and their settings.
        applied: byte of the log up to which records are dispatched.
        last_store_ms: latest store time dispatched, ms since 1970.
        serving: whether the queues may be read.
        given_up: the queues are wrong; the next start must rebuild them.
        units: added to queues since the start.
    """

    def __init__(
        self,
        commit_log: CommitLog,
        queues: ConsumeQueues,
        metadata: Metadata,
        deleted: Callable[[str], int],
        threads: Executor,
        *,
        applied: int,
        last_store_ms: int,
        delay_levels_ms: Sequence[int],
        on_applied: Callable[[int, Arrivals], None],
        on_failure: Callable[[Exception], None],
        copies: bool = False,
    ) -> None:
        """Continue at `applied`.

        Args:
            commit_log: the log.
            queues: as they are at `applied`.
            deleted: returns the position below which records of a topic are not dispatched.
            threads: read records that are not in memory.
            applied: byte of the log.
            last_store_ms: store time of a record before that.
            delay_levels_ms: delays of level 1, 2, 3 …
            on_applied: everything up to this byte is visible. Second argument: the new messages
                by queue.
            on_failure: the node must stop.
            copies: the log is a copy of a master's. Its records decide where a queue starts again;
                the master's tables, which have the reason, arrive later.
        """
        self._log = commit_log
        self.queues = queues
        self.metadata = metadata
        self._deleted = deleted
        self._threads = threads
        self.applied = applied
        self.last_store_ms = last_store_ms
        self._delay_levels_ms = delay_levels_ms
        self.serving = False
        self.given_up = False
        self._on_applied = on_applied
        self._on_failure = on_failure
        self._copies = copies
        self._is_whole = False
        self._codes = TagsCodes()
        self._target = applied
        self._scheduled = False
        self._stopped = False
        self._task: asyncio.Task[None] | None = None
        self._waiting = Places()
        self.units = 0

    # --- the start ----------------------------------------------------------------------------

    async def catch_up(self, *, is_whole: bool) -> None:
        """Dispatch the existing records, then serve.

        Args:
            is_whole: whether this builds empty queues from the log's begin.

        Raises:
            WrongQueuesError: the queues do not match the log.
            StorageError: the log cannot be read.
        """
        self._is_whole = is_whole
        loop = asyncio.get_running_loop()
        start, told_s, written = self.applied, loop.time(), self.units
        self._target = self._log.end_pos
        while self.applied < self._target:
            data = await loop.run_in_executor(self._threads, self._log.read_records, self.applied)
            if is_whole:
                self._report_damage(data)
            self._apply(data, {})
            if self.units - written > _WAITING_UNITS:
                written = self.units
                with suppress(DiskFullError):  # the units stay in memory
                    self.queues.flush(len(self.queues.dirty))
            if loop.time() - told_s > _PROGRESS_S:
                told_s = loop.time()
                done, size = self.applied - start, self._target - start
                log.info("building queues from the log: %d of %d bytes", done, size)
        self.serving = True

    def _report_damage(self, data: bytes) -> None:
        """A record with a wrong topic or tag may never be read, so no read would report it."""
        for at, size in scan.walk(data, self.applied):
            if is_damaged(data[at : at + size]):
                damage = self._log.damaged(self.applied + at, scan.CHANGED)
                log.error("a message cannot be read: %s", damage)

    # --- following ----------------------------------------------------------------------------

    def begin_at(self, pos: int) -> None:
        """Continue at `pos`, where an empty log begins."""
        self.applied = self._target = pos

    def reach(self, pos: int) -> None:
        """Make the records up to byte `pos` visible."""
        self._target = max(self._target, pos)
        if not self._scheduled and not self._stopped and self._task is None:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = False
        if self._stopped or not self.serving or self.applied >= self._target:
            return
        data = self._log.cached(self.applied, min(scan.CHUNK_BYTES, self._target - self.applied))
        if data is None:
            self._task = start_task(self._read_and_apply())
        else:
            self._dispatch(data)

    async def _read_and_apply(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            data = await loop.run_in_executor(self._threads, self._log.read_records, self.applied)
        except (LedgerMQError, OSError, RuntimeError) as e:
            self.fail(e)
            return
        self._task = None
        self._dispatch(data)

    def _dispatch(self, data: bytes) -> None:
        arrivals: Arrivals = {}
        try:
            self._apply(data, arrivals)
        except (LedgerMQError, OSError, ValueError) as e:
            self.fail(e)
            return
        self._on_applied(self.applied, arrivals)
        self._waiting.reached(self.applied)
        if self.applied < self._target:
            self.reach(self._target)

    def _apply(self, data: bytes, arrivals: Arrivals) -> None:
        start = self.applied
        if scan.is_blank(data):
            self.applied = scan.next_file(start, self._log.segment_bytes)
            return
        data = data[: self._target - start]
        self._apply_batches(data, arrivals)
        data = data[self.applied - start :]
        pos = self.applied
        for at, size in scan.walk(data, pos):
            self._place(pos + at, peek := peek_record(data, at), arrivals)
            if peek.topic == _PARCEL_TOPIC and self._may_be_foreign:
                start_of_body, end_of_body = body_span(data[at : at + MAX_BODY_AT])
                self._follow_parcel(pos + at, data[at + start_of_body : at + end_of_body])
            self.applied = pos + at + size
        if self.applied == start:
            raise self._log.damaged(start, "no record begins here")

    def _apply_batches(self, data: bytes, arrivals: Arrivals) -> None:
        """Apply the first records in compiled code, unless one of them needs a closer look."""
        found = read_record_batches(data, self.applied, self._codes)
        if found is None or not all(self._goes_on(*row) for row in found.by_queue.items()):
            return
        for key, batch in found.by_queue.items():
            self.queues.append_packed(self.queues.get(*key), batch.units, len(batch.tags_codes))
            self.units += len(batch.tags_codes)
            arrivals[key] = batch.tags_codes
        self.last_store_ms = max(self.last_store_ms, found.store_ms)
        self.applied = found.end_pos

    def _goes_on(self, key: QueueKey, batch: QueueBatch) -> bool:
        """Whether these are the next messages of their queue, with tags codes in their units."""
        topic, queue_id = key
        if topic == SCHEDULE_TOPIC or batch.log_index < self._deleted(topic):
            return False
        if self._may_be_foreign and (
            topic == PARCEL_TOPIC or not self._is_valid_queue(topic, queue_id)
        ):
            return False
        queue = self.queues.find(topic, queue_id)
        return batch.queue_offset == (queue.max_offset if queue is not None else 0)

    def _place(self, pos: int, peek: RecordPeek, arrivals: Arrivals) -> None:
        self.last_store_ms = max(self.last_store_ms, peek.store_timestamp_ms)
        if not is_queued(peek.sys_flag):
            return
        topic = peek.topic.decode(errors="replace")
        if pos < self._deleted(topic):
            return
        if self._may_be_foreign and not self._is_valid_queue(topic, peek.queue_id):
            log.warning("the record at byte %d is in no queue: topic %.100r", pos, topic)
            return
        queue = self.queues.get(topic, peek.queue_id)
        if peek.queue_offset != queue.max_offset:
            self._restart_queue(queue, pos, peek.queue_offset)
            if topic == PARCEL_TOPIC:  # the catalog starts from scratch with a new queue
                self.queues.detach(topic)
                self.queues.reset(queue := self.queues.get(topic, 0), peek.queue_offset)
        if topic == SCHEDULE_TOPIC:
            code = delivery_ms(peek.properties, peek.store_timestamp_ms, self._delay_levels_ms)
        else:
            code = self._codes.of(peek.properties)
        self.queues.append(queue, pos, peek.size, code)
        self.units += 1
        arrivals.setdefault((topic, peek.queue_id), []).append(code)

    def _follow_parcel(self, pos: int, body: bytes) -> None:
        """Let the queues without local records continue behind their messages in a parcel."""
        with suppress(DamagedParcelError):  # the catalog reports it
            for run, _ in decode_directory(body).runs:
                if pos >= self._deleted(run.topic) and self._is_valid_queue(
                    run.topic, run.queue_id
                ):
                    queue = self.queues.get(run.topic, run.queue_id)
                    if queue.min_offset == queue.max_offset < run.first + run.number:
                        self.queues.reset(queue, run.first + run.number)

    @property
    def _may_be_foreign(self) -> bool:
        """Whether the records may be from another process than this one."""
        return self._copies or not self.serving

    def _is_valid_queue(self, topic: str, queue_id: int) -> bool:
        """Whether a queue may have this name, which becomes the name of a folder."""
        known = topic in self.metadata.topics
        return queue_id >= 0 and (known or topic_name_problem(topic) is None)

    def _restart_queue(self, queue: ConsumeQueue, pos: int, offset: int) -> None:
        """Restart the queue at the offset of the record at `pos`, which is not its next one.

        Raises:
            StorageError: the queue must not restart; see the module.
        """
        what = (
            f"the record at byte {pos} has offset {offset}, queue"
            f" {queue.folder.parent.name}/{queue.folder.name} goes on at {queue.max_offset}"
        )
        if not self._may_be_foreign:
            raise StorageError(f"{what}. Start this broker again: it checks its queues")
        if queue.min_offset == queue.max_offset < offset and (self._is_whole or self._copies):
            pass  # the records before it were removed
        elif offset == 0:
            log.warning("%s: its topic was deleted and made again", what)
        elif self._is_whole:
            log.error("%s: messages are missing, and the ones before them cannot be read", what)
        else:
            raise WrongQueuesError(what)
        self.queues.reset(queue, offset)

    def dropped(self, end: int) -> None:
        """The records staged after byte `end` were not written."""
        self._waiting.nothing_behind(end)
        self._waiting.reached(self.applied)

    async def dispatched(self, pos: int) -> None:
        """Wait until the records up to byte `pos` are in their queues.

        Raises:
            StorageError: the node stops before that.
        """
        if self.applied < pos:
            await self._waiting.wait(pos)

    # --- stopping -----------------------------------------------------------------------------

    def fail(self, error: Exception) -> None:
        """Stop dispatching after an error; the node must stop."""
        if not self._stopped:
            self._stop()
            self._on_failure(error)

    def _stop(self) -> None:
        self._stopped = True
        self._waiting.stop()

    @override
    def give_up_queues(self, what: str) -> None:
        if not self._stopped:
            self.serving = False
            self.given_up = True
            self.fail(
                StorageError(
                    f"{what}. Start this broker again: its queues are rebuilt from the log"
                )
            )

    async def close(self) -> None:
        """Stop dispatching."""
        self._stop()
        await cancel_all(self._task)
