"""A node without a group: it accepts every append itself, and keeps its metadata in files."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Protocol, override

from ledgermq.base.errors import LedgerMQError, PeerError, StorageError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.tasks import Tasks, gather, shielded
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.interfaces import AppendResult, OnDone, OnWritten
from ledgermq.broker.log.node import BrokerNode, busy
from ledgermq.broker.log.pending_appends import awaited
from ledgermq.broker.log.record_builder import RecordBuilder
from ledgermq.broker.log.room import Append, Gauge
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import Op, encode_op
from ledgermq.broker.state.offset_buffer import OffsetBuffer
from ledgermq.broker.state.offset_keys import FlatOffsets, nested
from ledgermq.broker.state.parts.base import Change, Offsets
from ledgermq.broker.state.parts.groups import GroupCreate, GroupDelete, GroupPut, OffsetsPut
from ledgermq.broker.state.parts.stale_marks import QueueBegin
from ledgermq.broker.state.parts.topics import MarkingTopicDelete, TopicCreate, TopicPut
from ledgermq.broker.state.parts.users import UserOp
from ledgermq.broker.state.service import Event
from ledgermq.broker.state.stale_marks import Holder
from ledgermq.broker.state.stats import BrokerStats
from ledgermq.broker.state.topics import check_new_topic, parcel_topic
from ledgermq.dledger.errors import DiskFullError
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.codes import ResponseCode

from .appends import StandaloneAppends
from .copies import CopiedAppends, Copies
from .tables import Tables

log = logging.getLogger(__name__)

_MAX_OFFSETS_BYTES = 64 << 20


class TopicFiles(Protocol):
    """The queue files of a deleted topic."""

    @property
    def begin_pos(self) -> int:
        """First byte of the log."""

    async def dispatched(self, pos: int) -> None:
        """Wait until the records up to byte `pos` are in their queues."""

    def held(self) -> AbstractAsyncContextManager[None]:
        """A context in which the bounds of the queues are not saved.

        Bounds that are saved for a position after a deletion belong to the queues after it.
        """

    async def remove_topic(self, name: str) -> None:
        """Remove its queues; only while `held`."""

    async def empty_older(self, name: str, pos: int) -> None:
        """Empty its queues, except those of a new topic, whose messages lie behind `pos`."""


class StandaloneNode(BrokerNode):
    """A node without a group, `ready` from the start to the stop.

    Topics, groups and consumer offsets are on disk when a method that changes them returns.
    """

    def __init__(
        self,
        config: BrokerConfig,
        metadata: Metadata,
        tables: Tables,
        stats: BrokerStats,
        *,
        appends: StandaloneAppends,
        copies: Copies,
        records: RecordBuilder,
        gauge: Gauge,
        on_change: Callable[[Change], None],
        on_failure: Callable[[Exception], None],
    ) -> None:
        """Not ready before `open`.

        Args:
            metadata: already loaded.
            tables: the files of the metadata.
            stats: counters.
            appends: the log.
            copies: what slaves have; a SYNC_MASTER waits for them.
            records: builds records.
            gauge: decides which messages the disk refuses.
            on_change: is called when the metadata changed.
            on_failure: the node must stop.
        """
        super().__init__(
            config,
            metadata,
            stats,
            records,
            appends.pending,
            OffsetBuffer(
                config.flush_consumer_offset_interval_ms,
                _MAX_OFFSETS_BYTES,
                may_write=lambda: True,
                write=self._keep_offsets,
            ),
            appender=CopiedAppends(appends, copies) if config.copies_wanted else appends,
        )
        self._copies = copies
        self._tables = tables
        self._appends = appends
        self.gauge = gauge
        self._on_change = on_change
        self._on_failure = on_failure
        self._files: TopicFiles | None = None
        # Held while a topic is created or deleted: both change the same files.
        self._topics_lock = asyncio.Lock()
        # Keeps the order of the changed consumer offsets, which wait for a sync.
        self._offsets_lock = asyncio.Lock()
        self._saving = Tasks()
        # Tables are saved again after a full disk, and when new rows are only in their journals.
        self._retry_s = config.flush_consumer_offset_interval_ms / 1000
        self._retry: asyncio.TimerHandle | None = None
        self._once = LogOnce(log)

    def open(self, files: TopicFiles) -> None:
        """Accept messages: the queues are complete."""
        self._files = files
        self.service.on(Event.SERVES)

    @property
    @override
    def pending_count(self) -> int:
        return super().pending_count + self._copies.waiting_count

    @override
    def halt(self, reason: str) -> None:
        self.service.on(Event.HALTS)
        self._copies.halt()
        if self._retry is not None:
            self._retry.cancel()
        self._appends.halt()
        self.pending.fail_all(reason)

    # --- appending ----------------------------------------------------------------------------

    @property
    @override
    def senders_may_skip_waiting(self) -> bool:
        return self._config.sync_flush or self._config.copies_wanted > 0

    @override
    def confirming(self, on_done: OnWritten) -> OnWritten:
        def written(error: PeerError | None) -> None:
            if error is None:
                self._copies.confirm(self._appends.visible_end, on_done)
            else:
                on_done(error)

        return written

    @override
    def check_slaves(self) -> None:
        if self._copies.are_missing(self._appends.visible_end):
            raise PeerError(
                ResponseCode.SYSTEM_ERROR,
                "SLAVE_NOT_AVAILABLE: too few slaves follow this SYNC_MASTER. Start them, or set"
                " brokerRole=ASYNC_MASTER",
            )

    def _refuse_all(self, kind: Append = Append.SEND) -> PeerError | None:
        if self._copies.waiting_count >= self._config.send_queue_capacity:
            return busy()
        reason = self.gauge.refusal(kind) if self.ready else "this broker stops"
        return PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, reason) if reason else None

    # --- metadata -----------------------------------------------------------------------------

    def _apply(self, op: Op) -> None:
        metadata = self.metadata
        change = metadata.apply(metadata.applied_index + 1, 0, encode_op(op))
        if change is not None:
            self._on_change(change)

    @override
    async def put_topic(self, config: TopicConfig) -> None:
        await self._change_topics(TopicPut(config=config))

    @override
    async def create_topic(self, config: TopicConfig) -> None:
        check_new_topic(config.topic_name)
        await self._change_topics(TopicCreate(config=config))

    async def begin_parcels(self) -> None:
        """Let older releases refuse this store, and then let the log take parcels.

        Raises:
            PeerError: the disk is full, or has failed.
        """
        if not self.metadata.has_parcels:
            self._tables.users.has_parcels = True
            await self._saved(self._tables.users.save())
            self._apply(TopicCreate(config=parcel_topic()))

    async def _change_topics(self, op: TopicPut | TopicCreate) -> None:
        self._require_ready()
        async with self._topics_lock:
            if self.metadata.topics.get(op.config.topic_name) != op.config:
                self._apply(op)
            if await self._saved(self._tables.save_topic(op.config.topic_name)):
                self._save_later()

    @override
    async def delete_topic(self, name: str, holders: Sequence[Holder] = ()) -> None:
        self._require_ready()
        self._deleting[name] += 1
        # A deletion that has begun is finished even if the client disconnects.
        await shielded(self._begin(self._delete_topic(name, holders)))

    def _begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that `settle` waits for."""
        return self._saving.start(work)

    async def _delete_topic(self, name: str, holders: Sequence[Holder]) -> None:
        try:
            async with self._topics_lock:
                if name not in self.metadata.topics or self._files is None:
                    return
                # Its pending messages are dispatched and answered first.
                await self._saved(self._files.dispatched(self._appends.staged_end))
                async with self._files.held():
                    await self._note_deleted(name)
                    await self._remove_topic(name, holders, self._files)
        finally:
            self._end_deletion(name)

    async def _remove_topic(self, name: str, holders: Sequence[Holder], files: TopicFiles) -> None:
        self._apply(MarkingTopicDelete(name, list(holders)))
        self._offsets.drop_topic(name)
        try:
            await self._saved(self._tables.save_offsets())
            await self._saved(self._tables.save_topics())
        finally:
            # Even if a save failed: the note of the deletion excludes its messages now.
            await self._saved(files.remove_topic(name))
            self.pending.forget_topic(name)

    async def _note_deleted(self, name: str) -> None:
        """Save the end of the log as the position of the deletion, after a sync up to there."""
        end = self._appends.written_end
        await self._saved(self._appends.durable(end))
        await self._saved(self._tables.note_deleted(name, end))

    @override
    async def put_group(self, config: SubscriptionGroupConfig) -> None:
        await self._change_groups(GroupPut(config=config))

    @override
    async def create_group(self, config: SubscriptionGroupConfig) -> None:
        await self._change_groups(GroupCreate(config=config))

    async def _change_groups(self, op: GroupPut | GroupCreate) -> None:
        self._require_ready()
        if self.metadata.groups.get(op.config.group_name) != op.config:
            self._apply(op)
        if await self._saved(self._tables.save_group(op.config.group_name)):
            self._save_later()

    @override
    async def delete_group(self, name: str, clean_offsets: bool) -> None:
        self._require_ready()
        if clean_offsets:
            self._offsets.drop_group(name)
        deleted, settle = awaited()
        # After the offsets that are being written, or they would come back.
        self._keep_offsets([GroupDelete(name=name, clean_offsets=clean_offsets)], settle)
        await deleted
        await self._saved(self._tables.save_groups())
        if clean_offsets:
            await self._saved(self._tables.save_offsets())

    @override
    async def change_user(self, op: UserOp) -> None:
        if self.service.refuses:  # not `ready`: slaves store users too
            raise PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, "this broker stops")
        # On a full disk the change applies, and is saved later.
        self._apply(op)
        await self._saved(self._tables.users.save())

    def _require_ready(self) -> None:
        if not self.ready:
            raise PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, "this broker stops")

    async def _saved[T](self, saving: Awaitable[T]) -> T:
        """Wait for a save; a failure becomes the answer to the client."""
        try:
            return await saving
        except DiskFullError as e:
            self._save_later()
            raise PeerError(ResponseCode.SYSTEM_ERROR, f"not saved: {e}") from e
        except StorageError as e:
            self._on_failure(e)
            raise PeerError(ResponseCode.SYSTEM_ERROR, f"this broker stops: {e}") from e

    def _save_later(self) -> None:
        if self._retry is None and self.ready:
            loop = asyncio.get_running_loop()
            self._retry = loop.call_later(self._retry_s, self._save_again)

    def _save_again(self) -> None:
        self._retry = None
        self._begin(self._save_tables())

    async def _save_tables(self) -> None:
        """Save all tables that have changed."""
        tables = self._tables
        # A deletion saves the same tables in another order.
        async with self._topics_lock:
            await self._try(
                tables.users.save, tables.save_offsets, tables.save_topics, tables.save_groups
            )
        if self._retry is None:  # all are saved; the success of a single table would not show that
            self._once.reset()

    async def _try(self, *savings: Callable[[], Awaitable[None]]) -> None:
        """Save in the background; after a full disk, try again later."""
        try:
            for saving in savings:
                await saving()
        except DiskFullError as e:
            self._once.error("topics, groups, users or offsets are in memory only: %s", e, key="")
            self._save_later()
        except LedgerMQError as e:
            self._on_failure(e)

    # --- consumer offsets ---------------------------------------------------------------------

    @override
    async def put_offsets(self, offsets: FlatOffsets) -> None:
        self._require_ready()
        # The buffer shows them at once. When it is written, the whole table is saved.
        for key, offset in offsets.items():
            self._offsets.put(*key, offset)
        await shielded(self._begin(self._put_offsets(offsets)))

    async def _put_offsets(self, offsets: FlatOffsets) -> None:
        await self._apply_synced(OffsetsPut(offsets=nested(offsets)))
        await self._saved(self._tables.save_some_offsets(offsets))

    @override
    def _store_begin(self, op: QueueBegin) -> None:
        self._apply(op)
        self._save_later()

    async def take_offsets(self, offsets: Offsets) -> None:
        """Store offsets that clients have committed at a slave, and save them."""
        self._apply(OffsetsPut(offsets=offsets))
        await self._save_tables()

    def _keep_offsets(self, ops: Sequence[OffsetsPut | GroupDelete], on_done: OnDone) -> None:
        self._begin(self._keep_synced(ops, on_done))

    async def _keep_synced(self, ops: Sequence[OffsetsPut | GroupDelete], on_done: OnDone) -> None:
        await self._apply_synced(*ops)
        on_done(AppendResult(0, 0))
        await self._try(self._tables.save_offsets)

    async def _apply_synced(self, *ops: OffsetsPut | GroupDelete) -> None:
        """Change offsets in memory after an fsync of the log.

        After a loss of power a group must not be ahead of the log, nor must the progress of delayed
        messages be ahead of their delivered copies.
        """
        async with self._offsets_lock:
            await self._try(partial(self._appends.durable, self._appends.written_end))
            for op in ops:
                self._apply(op)

    async def close(self) -> None:
        """Save the last consumer offsets and all tables."""
        self._offsets.flush()
        await self.settle()
        await self._save_tables()

    async def settle(self) -> None:
        """Wait for the running deletions and saves."""
        self._offsets.clear()
        # An ended task stays there until the loop runs again, and `gather` would not let it run.
        while running := [task for task in self._saving if not task.done()]:
            await gather(*running, return_exceptions=True)
