"""Writes staged records and answers their senders; one turn of the event loop is one write.

SYNC_FLUSH: a message is visible and answered once it is synced. If that takes longer than
`syncFlushTimeout`, the answer is FLUSH_DISK_TIMEOUT; with the property WAIT=false it is sent right
after the write. ASYNC_FLUSH: a message is visible and answered once it is written. Source:
docs/internals/upstream/broker-behaviour.md §5.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import override

from ledgermq.base.errors import PeerError, StorageError
from ledgermq.base.latency import CommitTimer
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.engine import EngineEvents
from ledgermq.broker.interfaces import AppendResult, OnDone, OutgoingRecord
from ledgermq.broker.log.drafts import Drafts
from ledgermq.broker.log.pending_appends import Appender, EncodedBatch, PendingAppends, RecordLog
from ledgermq.broker.log.record_builder import RecordBuilder
from ledgermq.dledger.errors import DiskFullError
from ledgermq.dledger.host import Host
from ledgermq.dledger.store.ledger import Tail
from ledgermq.remoting.codes import ResponseCode

from .commit_log import CommitLog
from .dispatch import StandaloneDispatcher
from .flushing import Flusher, FlushPolicy
from .places import Places

log = logging.getLogger(__name__)

_WAIT = b"WAIT\x01"


class StandaloneAppends(Appender, RecordLog):
    """Appends to a standalone commitlog. The mark of a record is the byte after it.

    Attributes:
        pending: appends that are not answered yet.
        staged_end: byte after the last staged record.
        visible_end: byte after the last record that can be read.
        commit_timer: times each write until its records can be read.
    """

    def __init__(
        self,
        config: BrokerConfig,
        commit_log: CommitLog,
        records: RecordBuilder,
        queue_end: Callable[[str, int], int],
        *,
        dispatcher: StandaloneDispatcher,
        on_failure: Callable[[Exception], None],
        events: EngineEvents,
        host: Host,
    ) -> None:
        """Append to `commit_log`; its records are synced and visible.

        Args:
            commit_log: the log.
            records: builds records.
            queue_end: see `PendingAppends`.
            dispatcher: makes records visible.
            on_failure: the node must stop.
            events: has the callbacks for writes.
            host: clock and threads.
        """
        self._log = commit_log
        self._dispatcher = dispatcher
        self._on_failure = on_failure
        self._mono_ms = host.mono_ms
        self._is_sync = config.sync_flush
        self._config = config
        self.pending = PendingAppends(records, queue_end, events.before_write, events.on_drop)
        self.pending.attach(self)
        # Of the last `reserve_tail`.
        self._stage_tail: Callable[[], None] | None = None
        self.staged_end = self.visible_end = commit_log.end_pos
        self.commit_timer = CommitTimer(host.mono_s)
        policy = FlushPolicy(
            config.flush_interval_commit_log_ms,
            config.flush_commit_log_least_pages,
            config.flush_commit_log_thorough_interval_ms,
        )
        self.flusher = Flusher(
            commit_log,
            on_durable=self._on_durable,
            on_failure=on_failure,
            policy=None if self._is_sync else policy,
            host=host,
        )
        # Senders that wait for the write, and those that wait for the sync, in the log's order.
        self._early: list[_Waiter] = []
        self._waiters: deque[_Waiter] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._scheduled = False
        self._closed = False
        self._syncing = Places()

    @property
    def written_end(self) -> int:
        """Byte after the last record that is written."""
        return self._log.end_pos

    # --- appending ----------------------------------------------------------------------------

    @override
    def reserve(self, record_bytes: int) -> int:
        if self._stage_tail:
            self._stage_tail()
        return self._log.reserve(record_bytes)

    @override
    def stage(self, record: bytes) -> int:
        self.staged_end = self._log.stage(record)
        self.flush_soon()
        return self.staged_end

    @override
    def flush_soon(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._flush_planned)

    def _flush_planned(self) -> None:
        self.pending.complete_write()
        self.flush_now()

    @override
    def reserve_tail(self, stage: Callable[[], None]) -> tuple[int, Tail]:
        self._stage_tail = stage
        return 0, self._log.tail()

    @override
    def stage_encoded(self, data: bytes, units: bytes, count: int, chain: int) -> int:
        return self.stage(data)

    def begin_at(self, pos: int) -> None:
        """Let an empty log begin at `pos`, the start of a file."""
        self._log.begin_at(pos)
        self.staged_end = pos

    @override
    def reserve_batch(self, sizes: Sequence[int]) -> list[int]:
        if self._stage_tail:
            self._stage_tail()
        return self._log.reserve_batch(sizes)

    @override
    def stage_batch(self, records: Sequence[bytes]) -> int:
        if self._log.has_room(sum(map(len, records))):
            return self.stage(b"".join(records))
        return [self.stage(record) for record in records][-1]

    @override
    def place(self, message: OutgoingRecord, on_done: OnDone) -> AppendResult:
        if not self._is_sync:
            return self.pending.place(message, on_done)
        waiter = _Waiter(on_done)
        result = self.pending.place(message, waiter)
        self._wait(waiter, result, is_early=does_not_wait(message.properties))
        return result

    @override
    def place_all(self, drafts: Drafts, on_done: OnDone) -> list[AppendResult]:
        if not self._is_sync:
            return self.pending.place_all(drafts, on_done)
        waiter = _Waiter(on_done)
        results = self.pending.place_all(drafts, waiter)
        self._wait(waiter, results[-1], is_early=does_not_wait(drafts.last.properties))
        return results

    @override
    def place_encoded(self, batch: EncodedBatch, on_done: OnDone) -> AppendResult:
        if not self._is_sync:
            return self.pending.place_encoded(batch, on_done)
        waiter = _Waiter(on_done)
        last = self.pending.place_encoded(batch, waiter)
        self._wait(waiter, last, is_early=False)
        return last

    def _wait(self, waiter: _Waiter, last: AppendResult, *, is_early: bool) -> None:
        """Let an append wait for the fsync, or with `is_early` only for the write."""
        waiter.last = last
        waiter.deadline_ms = self._mono_ms() + self._config.sync_flush_timeout_ms
        if is_early:
            self._early.append(waiter)
        else:
            self._waiters.append(waiter)
            self._arm()

    @override
    def flush_now(self) -> None:
        self._scheduled = False
        if self._closed:
            return
        if self._stage_tail:
            self._stage_tail()
        start = self._log.end_pos
        try:
            end = self._log.write_staged()
        except DiskFullError as e:
            refusal = PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, f"service not available: {e}")
            self.pending.fail_after(self._log.end_pos, refusal)
            self._forget_staged()
            return
        except StorageError as e:
            self._on_failure(e)
            return
        if end > start:
            self.commit_timer.written(end)
        self.flusher.request()
        if not self._is_sync:
            self._dispatcher.reach(end)
            return
        early, self._early = self._early, []
        for waiter in early:
            waiter.answer()

    def _forget_staged(self) -> None:
        self._log.drop_staged()
        self.staged_end = self._log.end_pos
        self._early.clear()
        self._dispatcher.dropped(self.staged_end)

    # --- answering ----------------------------------------------------------------------------

    def _on_durable(self, pos: int) -> None:
        if self._is_sync:
            self._dispatcher.reach(pos)
        self._syncing.reached(pos)

    async def durable(self, pos: int) -> None:
        """Sync the log up to `pos`, which is written, without waiting for the flush policy.

        Raises:
            StorageError: the node stops before that.
        """
        while self.flusher.synced_pos < pos:
            self.flusher.flush()
            await self._syncing.wait(min(pos, self.flusher.synced_pos + 1))

    def visible(self, pos: int) -> None:
        """Answer the appends up to `pos`; their records can be read."""
        self.visible_end = pos
        self.commit_timer.committed(pos)
        self.pending.reached(pos)
        while self._waiters and self._waiters[0].is_done:
            self._waiters.popleft()

    def _arm(self) -> None:
        if self._timer is None and self._waiters and not self._closed:
            left_ms = max(self._waiters[0].deadline_ms - self._mono_ms(), 0)
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(left_ms / 1000 + 0.001, self._time_out)

    def _time_out(self) -> None:
        self._timer = None
        now_ms = self._mono_ms()
        late = 0
        while self._waiters and self._waiters[0].deadline_ms <= now_ms:
            waiter = self._waiters.popleft()
            if not waiter.is_done:
                late += 1
                waiter.last.status = ResponseCode.FLUSH_DISK_TIMEOUT
                waiter.answer()
        if late:
            log.warning(
                "the disk is slow: %d appends were not flushed within syncFlushTimeout", late
            )
        self._arm()

    def halt(self) -> None:
        """Write and answer nothing more; written records are still synced."""
        if self._closed:
            return
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._waiters.clear()
        self._forget_staged()

    def fail(self) -> None:
        """Fail the calls of `durable`: nothing more is synced."""
        self._syncing.stop()

    def close(self) -> None:
        """Finish the current sync; call `halt` first."""
        self.flusher.close()
        self._syncing.stop()


def does_not_wait(properties: bytes) -> bool:
    """Whether the sender waits neither for the sync nor for slaves.

    As in Message.isWaitStoreMsgOK, any value but "true" is false, and the last of several
    properties counts.
    """
    at = properties.rfind(b"\x02" + _WAIT) + 1
    if at == 0 and not properties.startswith(_WAIT):
        return False
    value = properties[at + len(_WAIT) :].split(b"\x02", 1)[0]
    return value.lower() != b"true"


class _Waiter:
    """Completes an append once: when its records can be read, or earlier.

    Attributes:
        deadline_ms: when `syncFlushTimeout` ends, by the steady clock.
        last: the result of the last record.
    """

    __slots__ = ("_on_done", "deadline_ms", "is_done", "last")

    deadline_ms: int
    last: AppendResult

    def __init__(self, on_done: OnDone) -> None:
        self._on_done = on_done
        self.is_done = False

    def __call__(self, outcome: AppendResult | PeerError) -> None:
        if not self.is_done:
            self.is_done = True
            self._on_done(outcome)

    def answer(self) -> None:
        """Respond before the records can be read."""
        self(self.last)
