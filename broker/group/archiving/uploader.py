"""The leader copies committed entries to the archive.

Tails keep the archive close to the log's end. They add no entry to the log, so an idle group falls
silent. A piece replaces them, and counts once its `ArchivePut` is committed.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, override

from ledgermq.base.errors import LedgerMQError, StorageError
from ledgermq.broker.archive import names
from ledgermq.broker.archive.format import Encoded, SnapshotHead, encode_snapshot
from ledgermq.broker.archive.local_log import LocalLog
from ledgermq.broker.archive.names import Kind, Name
from ledgermq.broker.archive.repair import Repair
from ledgermq.broker.archive.store import ObjectStore, StoreError, list_all
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.group.node import Node
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.state.archive_state import ArchiveGap, ArchivePut
from ledgermq.dledger.store.snapshots import Snapshot

from .ownership import ForeignArchiveError, Ownership

log = logging.getLogger(__name__)

# A group with little traffic makes a smaller piece of this many tails.
MAX_TAILS: Final = 240
SNAPSHOT_MS: Final = 3_600_000
# An idle leader checks this often that the store still has the archive.
_SURVEY_MS: Final = 60_000
# The uploader looks at the log eight times within the timeout, and at least this often.
_MAX_TICK_S: Final = 1.0
_MAX_BACKOFF_TICKS: Final = 10
_APPLY_PAUSE_S: Final = 0.005
_WARNING_MS: Final = 60_000
# Docker kills a process 10 s after it has asked it to stop.
# The next leader uploads what the final upload has not finished in this time.
_LAST_UPLOAD_S: Final = 3.0


@dataclass(slots=True)
class UploadStatus:
    """Counters of one process.

    Attributes:
        problem: why the last round failed; "" after a success, and at a follower.
        failures: failed rounds.
        uploaded_bytes: the size of all objects.
    """

    problem: str = ""
    failures: int = 0
    uploaded_bytes: int = 0


@dataclass(slots=True)
class _Progress:
    """What the leader of one term knows of one generation.

    Attributes:
        generation: "" before the first round.
        next_index: first entry that is in no piece and no tail.
        pos: its position in the log.
        since_ms: its store time; while it does not exist, when that was last checked.
        snapshot: the newest archived one.
        snapshot_ms: when it was uploaded; after a failover, its store time.
        flushed_ms: when the last round began that left no entry behind (monotonic clock).
    """

    generation: str = ""
    next_index: int = 0
    pos: int = 0
    since_ms: int = 0
    snapshot: Name | None = None
    snapshot_ms: int = 0
    flushed_ms: int | None = None


class Uploader(LeaderTask):
    """Uploads tails, pieces and snapshots while this node leads.

    Attributes:
        repair: uploads lost objects again.
    """

    def __init__(
        self,
        node: Node,
        config: BrokerConfig,
        store: ObjectStore,
        *,
        hours_of: Callable[[str], int],
        on_damage: Callable[[Exception], None],
    ) -> None:
        """Create the uploader; `lead` starts it.

        Args:
            node: attached to its log.
            store: the bucket or folder.
            hours_of: topic -> its retention class; it is called in a thread.
            on_damage: the local log cannot be read, so the node must stop.
        """
        super().__init__()
        self.status = UploadStatus()
        self._node = node
        self._log = node.log
        self._config = config
        self._store = store
        self._hours_of = hours_of
        self._on_damage = on_damage
        self._local = LocalLog(node.log)
        self.repair = Repair(node.log, store, self._local, hours_of)
        self._ownership = Ownership(node, config, store, self._local, self.repair)
        self._progress = _Progress()
        self._warned_ms: int | None = None

    @property
    def behind_bytes(self) -> int:
        """Committed bytes of the log that the archive lacks; only at the ready leader."""
        return self._node.dispatcher.end_pos - self._progress.pos

    @property
    def behind_ms(self) -> int:
        """Age of the oldest committed entry that the archive lacks; 0 if it lacks none."""
        return max(self._log.wall_ms() - self._progress.since_ms, 0) if self.behind_bytes else 0

    @property
    def is_complete(self) -> bool:
        """Whether a restore would have every entry that is applied here."""
        progress = self._progress
        has_all = progress.next_index > self._node.dispatcher.applied
        return has_all and bool(progress.generation) and not self._lacks_snapshot()

    async def check_owner(self) -> None:
        """Check that this group may delete objects of `metadata.archive.generation`.

        Raises:
            StoreError, LedgerMQError: it may not, or the store did not respond.
        """
        await self._ownership.survey()

    @override
    def lead(self, ready: bool) -> None:
        state, begin = self._node.metadata.archive, self._log.begin
        next_index, pos = (state.next_index, state.end_pos) if state else (begin.index, begin.pos)
        self._progress = _Progress("", next_index, pos, self._log.wall_ms())
        self.status.problem = ""
        self._local.free_memory()
        super().lead(ready)

    async def upload_rest(self) -> None:
        """Upload the applied entries that the archive lacks, when a node stops without a successor.

        The node need not lead: applied entries are committed, and tails need no record in the log.
        An archive without a usable snapshot gets one too.
        """
        await super().close()
        state, applied = self._node.metadata.archive, self._node.dispatcher.applied
        if state is None or state.is_stopped:
            return
        if not self._log.begin.index <= state.next_index <= applied:
            return
        self._progress.generation = state.generation
        try:
            async with asyncio.timeout(_LAST_UPLOAD_S):
                await self._follow(await self._ownership.survey())
                await self._put_tails(max(applied, self._log.core.commit))
                await self._load(state.generation)
                if self._lacks_snapshot() and (snapshot := self._due_snapshot()):
                    await self._put_snapshot(snapshot, self._restore_begin())
        except ForeignArchiveError:
            pass  # the archive is another group's, or a leader has uploaded more
        except (TimeoutError, StoreError, LedgerMQError) as e:
            log.warning(
                "the archive may lack the end of the log until the group runs again: %s",
                str(e) or f"the upload took more than {_LAST_UPLOAD_S:g} s",
            )

    @override
    async def close(self) -> None:
        await super().close()
        self._local.close()

    @override
    async def _run(self) -> None:
        backoff_s = 0.0
        while True:
            tick_s = min(self._config.tiered_store_group_commit_timeout_ms / 8000, _MAX_TICK_S)
            try:
                await self._continue_at(self._progress.next_index)
                if backoff_s or await self._is_due():
                    await self._round()
                    self._succeeded()
                elif not self.behind_bytes:
                    self._local.free_memory()
                backoff_s = 0.0
            except StorageError as e:
                self._on_damage(e)
                return
            except Exception as e:  # noqa: BLE001 - the status must show a defect, too
                self._failed(e)
                backoff_s = min(max(2 * backoff_s, tick_s), _MAX_BACKOFF_TICKS * tick_s)
            await asyncio.sleep(backoff_s or tick_s)

    def _failed(self, error: Exception) -> None:
        status, now_ms = self.status, self._log.host.mono_ms()
        # A single failure is not logged: a leadership transfer causes one.
        if status.problem and (self._warned_ms is None or now_ms - self._warned_ms >= _WARNING_MS):
            self._warned_ms = now_ms
            trace = None if isinstance(error, StoreError | LedgerMQError) else error
            log.warning("the archive waits, and the log keeps its files: %s", error, exc_info=trace)
        status.problem = str(error) or repr(error)
        status.failures += 1

    def _succeeded(self) -> None:
        if self._warned_ms is not None:
            log.info("the archive works again")
        self.status.problem, self._warned_ms = "", None

    # --- when to upload -----------------------------------------------------------------------

    async def _is_due(self) -> bool:
        if not self._ownership.is_current or self._must_flush():
            return True
        first, dispatcher = self._ownership.state.next_index, self._node.dispatcher
        has_news = max(self._progress.next_index, first) <= dispatcher.applied
        return has_news and await self._local.fills_piece(first, dispatcher.end_pos)

    def _must_flush(self) -> bool:
        """Whether a round must upload all entries. Half of the timeout is left for the upload."""
        progress = self._progress
        if progress.flushed_ms is None or self._due_snapshot() is not None:
            return True
        waited_ms = self._log.host.mono_ms() - progress.flushed_ms
        if progress.next_index > self._node.dispatcher.applied:
            return waited_ms >= _SURVEY_MS
        return waited_ms >= self._config.tiered_store_group_commit_timeout_ms / 2

    def _restore_begin(self) -> tuple[int, int]:
        """Index and position from which the log is both needed and archived without a gap."""
        local, state = self._log.begin, self._ownership.state
        after_gaps = [(gap.last_index + 1, gap.end_pos) for gap in state.gaps]
        return max((local.index, local.pos), (state.begin_index, state.begin_pos), *after_gaps)

    def _lacks_snapshot(self) -> bool:
        """Whether no archived snapshot is usable: there is none, or a gap follows its begin."""
        archived, gaps = self._progress.snapshot, self._ownership.state.gaps
        return archived is None or (bool(gaps) and archived.first_index <= gaps[-1].last_index)

    def _due_snapshot(self) -> Snapshot | None:
        local, progress = self._log.snapshots.newest, self._progress
        if local is None or local.index < self._restore_begin()[0]:
            return None
        if progress.snapshot is None or self._lacks_snapshot():
            return local
        is_old = self._log.wall_ms() - progress.snapshot_ms >= SNAPSHOT_MS
        return local if is_old and local.index > progress.snapshot.last_index else None

    # --- uploading ----------------------------------------------------------------------------

    async def _round(self) -> None:
        tails = await self._ownership.claim()
        if (generation := self._ownership.state.generation) != self._progress.generation:
            await self._load(generation)
        await self._record_gap()
        await self._follow(tails)
        began_ms, must_flush = self._log.host.mono_ms(), self._must_flush()
        snapshot, begin = self._due_snapshot(), self._restore_begin()
        last = self._log.core.commit  # unlike the applied index, it ends an append
        while self._node.dispatcher.applied < last:  # noqa: ASYNC110 - ends with the leadership
            await asyncio.sleep(_APPLY_PAUSE_S)
        await self._put_pieces(last, self._node.dispatcher.end_pos, tails)
        if must_flush:
            await self._put_tails(last)
            if snapshot is not None:
                await self._put_snapshot(snapshot, begin)
            self._progress.flushed_ms = began_ms
        for tail in tails:
            if tail.last_index < self._ownership.state.next_index:
                await self._store.delete(str(tail))

    async def _load(self, generation: str) -> None:
        progress = replace(self._progress, generation=generation, snapshot=None, flushed_ms=None)
        async for listed in list_all(self._store, names.folder(generation, Kind.SNAPSHOT)):
            if name := names.parse_name(listed.name):
                progress.snapshot = name
                progress.snapshot_ms = min(name.detail, self._log.wall_ms())
        self._progress = progress

    async def _record_gap(self) -> None:
        """Record the entries that the log dropped while the archive was stopped."""
        state, begin = self._ownership.state, self._log.begin
        if state.next_index < begin.index:
            to_ms = (await self._local.place(begin.index)).store_ms
            gap = ArchiveGap(state.generation, begin.index, begin.pos, to_ms)
            await self._node.change(gap)
            log.error("the archive lacks entries %d to %d", state.next_index, begin.index - 1)

    async def _follow(self, tails: list[Name]) -> None:
        """Continue after the tails that the store has now, so that lost ones are put again."""
        next_index = self._ownership.state.next_index
        for tail in tails:
            if tail.first_index <= next_index:
                next_index = max(next_index, tail.last_index + 1)
        if next_index != self._progress.next_index:
            self._progress.flushed_ms = None
        await self._continue_at(next_index)

    async def _continue_at(self, next_index: int) -> None:
        first, dispatcher = max(next_index, self._log.begin.index), self._node.dispatcher
        pos, since_ms = dispatcher.end_pos, self._log.wall_ms()
        if first <= dispatcher.applied:
            place = await self._local.place(first)
            pos, since_ms = place.pos, place.store_ms
        progress = self._progress
        progress.next_index, progress.pos, progress.since_ms = next_index, pos, since_ms

    async def _put_pieces(self, last: int, end_pos: int, tails: list[Name]) -> None:
        while (state := self._ownership.state).next_index <= last:
            first = state.next_index
            is_crowded = sum(tail.first_index >= first for tail in tails) >= MAX_TAILS
            if not is_crowded and not await self._local.fills_piece(first, end_pos):
                return
            await self._put_piece(state.generation, state.directory, first, last)

    async def _put_piece(self, generation: str, previous: str, first: int, last: int) -> None:
        piece = await self._local.piece(generation, previous, first, last, self._hours_of)
        for encoded in (*piece.objects, piece.encoded):
            await self._put(encoded)
        # The log drops these entries after the commit, so they must be in the right store.
        await self._ownership.check_manifest(generation)
        span = piece.directory.span
        await self._node.change(
            ArchivePut(
                generation, piece.encoded.name, first, span.last.index, span.end_pos, span.last_ms
            )
        )
        await self._continue_at(max(span.last.index + 1, self._progress.next_index))

    async def _put_tails(self, last: int) -> None:
        progress = self._progress
        while (first := progress.next_index) <= last:
            span, encoded = await self._local.tail(progress.generation, first, last)
            await self._put(encoded)
            await self._continue_at(span.last.index + 1)

    async def _put_snapshot(self, snapshot: Snapshot, begin: tuple[int, int]) -> None:
        progress, place = self._progress, await self._local.place(snapshot.index)
        head = SnapshotHead(place.mark, place.store_ms, *begin)
        encoded = encode_snapshot(progress.generation, head, snapshot.payload)
        await self._put(encoded)
        progress.snapshot = names.parse_name(encoded.name)
        progress.snapshot_ms = self._log.wall_ms()

    async def _put(self, encoded: Encoded) -> None:
        await self._store.put(*encoded)
        self.status.uploaded_bytes += len(encoded.data)
