"""The leader expires old messages in the archive, and deletes the objects that nothing needs.

A daily sweep follows the committed directories from the newest to the oldest, a batch at a time,
and commits the queues' new first offsets. It deletes an object only if the snapshot of a day ago
shows it as expired. First offsets never fall, so neither the present leader nor a group that is
restored to the last day needs that object, even if a deposed leader deletes it.

Only the group's own generation is listed: an ancestor may belong to a group that still runs.

A missing object is never taken for an expired one. The sweep uploads it again if the local log has
its entries, and reports it otherwise. While the log has them, it finds a damaged object too.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import cache
from typing import Final, override

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import wait_up_to
from ledgermq.broker.archive import names
from ledgermq.broker.archive.expiry_rules import ExpiryRules, is_readable
from ledgermq.broker.archive.format import (
    DamagedObjectError,
    DataObject,
    Directory,
    Span,
    decode_directory,
    decode_snapshot,
)
from ledgermq.broker.archive.names import Kind, Name
from ledgermq.broker.archive.pieces import check_object
from ledgermq.broker.archive.repair import Repair
from ledgermq.broker.archive.store import PAGE, MissingError, ObjectStore, StoreError, list_all
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.engine import NeededOffsets
from ledgermq.broker.group.node import Node
from ledgermq.broker.interfaces import not_leader
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.retention.cleaning.age_clock import AgeClock
from ledgermq.broker.state.metadata import Metadata

log = logging.getLogger(__name__)

# The window of point-in-time restores, in hours. Expired messages stay in the archive that long.
RESTORE_HOURS: Final = 24
_HOUR_MS = 3_600_000
_SWEEP_HOURS: Final = 24
# Pause after an election, and after a failure that may pass.
_PAUSE_HOURS: Final = 1 / 6
# A batch ends with the directory that reaches one of these limits.
_BATCH_DIRECTORIES, _BATCH_BLOCKS = 256, 10_000


@dataclass(slots=True)
class _Sweep:
    """The progress of one sweep.

    Attributes:
        generation: the only one in which objects are deleted.
        directory: name of the next directory to read; "" after the last.
        end_index: the objects from this entry on are done, or are not committed yet.
        first_unchecked: the data objects from this entry on are downloaded and checked.
        restore_index: the restore points that must stay need the entries from this one on.
        restore_state: the metadata of the oldest of these restore points.
        is_trimmed: whether the committed trim covers the last directory that was read.
        expired: the span of the newest piece up to which all pieces have expired.
        deleted: number of deleted objects.
        lost: a data object that readers need, and that cannot be uploaded again.
    """

    generation: str
    directory: str
    end_index: int
    first_unchecked: int = 0
    restore_index: int = 0
    restore_state: Metadata = field(default_factory=Metadata)
    is_trimmed: bool = False
    expired: Span | None = None
    deleted: int = 0
    lost: str = ""

    def previous(self, directory: Directory) -> str:
        """Return the directory to read after this one; "" where every reader stops."""
        is_last = directory.span.end_pos <= self.restore_state.expiry.begin_pos
        return "" if is_last else directory.previous


class Sweeper(LeaderTask):
    """Sweeps the archive once a day while this node leads.

    Attributes:
        problem: why the last sweep failed; "" after a success, and at a follower.
        failures: number of failures.
        sweeps: number of completed sweeps.
    """

    def __init__(
        self,
        node: Node,
        config: BrokerConfig,
        store: ObjectStore,
        *,
        clock: AgeClock,
        needed: NeededOffsets,
        check_owner: Callable[[], Awaitable[None]],
        repair: Repair,
    ) -> None:
        """Create the sweeper; `lead` starts it.

        Args:
            node: appends what has expired.
            store: the bucket or folder.
            clock: for the age of messages.
            needed: see `EngineEvents.needed_offsets`.
            check_owner: see `Uploader.check_owner`.
            repair: uploads lost objects again.
        """
        super().__init__()
        self._node = node
        self._metadata = node.metadata
        self._config = config
        self._store = store
        self._clock = clock
        self._needed = needed
        self._check_owner = check_owner
        self._repair = repair
        self._is_requested = asyncio.Event()
        # A daily sweep downloads only the data objects that this node has not checked yet.
        self._first_unchecked = 0
        self.problem = ""
        self.failures = self.sweeps = 0

    def run_soon(self) -> None:
        """Sweep now, or after the running sweep; it checks all data objects again."""
        self._is_requested.set()

    @override
    def lead(self, ready: bool) -> None:
        self.problem = ""
        self._is_requested.clear()
        super().lead(ready)

    @override
    async def _run(self) -> None:
        sweep: _Sweep | None = None
        hours: float = _PAUSE_HOURS
        while True:
            await wait_up_to(hours * _HOUR_MS / 1000, self._is_requested.wait())
            if self._is_requested.is_set():
                self._first_unchecked = 0
            self._is_requested.clear()
            state, hours = self._metadata.archive, _PAUSE_HOURS
            if state is None or state.is_stopped:
                continue
            if sweep is None or sweep.generation != state.generation:
                sweep = _Sweep(
                    state.generation, state.directory, state.next_index, self._first_unchecked
                )
                self._first_unchecked = state.next_index
            try:
                await self._continue(sweep)
            except (MissingError, DamagedObjectError) as e:
                self._failed(e, ". Put back a copy, then run mqadmin deleteExpiredCommitLog")
            except Exception as e:  # noqa: BLE001 - the status must show a defect, too
                self._failed(e)
                continue
            sweep, hours = None, _SWEEP_HOURS

    def _failed(self, error: Exception, advice: str = "") -> None:
        problem = f"expired objects are not deleted: {str(error) or repr(error)}{advice}"
        if problem != self.problem:
            trace = None if isinstance(error, StoreError | LedgerMQError) else error
            log.warning("%s", problem, exc_info=trace)
        self.problem = problem
        self.failures += 1

    async def _continue(self, sweep: _Sweep) -> None:
        """Run a sweep to its end; after an error it can continue with the batch that failed."""
        await self._sweep_snapshots(sweep)
        while sweep.directory:
            try:
                batch = await self._read_batch(sweep)
            except MissingError:
                if not (sweep.is_trimmed or await self._is_expired_ancestor(sweep)):
                    raise
                break  # an earlier sweep, an ancestor's owner or an operator has deleted the rest
            await self._sweep_batch(sweep, batch)
        if sweep.expired is not None and not self._is_trimmed(sweep.expired):
            await self._node.trim_archive(sweep.expired.end_pos)
        for kind in (Kind.DIRECTORY, Kind.DATA):
            await self._delete(sweep, kind, range(sweep.end_index))
        if sweep.deleted:
            log.info("%d expired or unused objects of the archive are deleted", sweep.deleted)
        self.problem = sweep.lost and (
            f"{self._store.place} lacks {sweep.lost}, and its messages cannot be read. Put back a"
            " copy, then run mqadmin deleteExpiredCommitLog; mqadmin verifyArchive lists all losses"
        )
        if self.problem:
            log.warning("%s", self.problem)
        self.sweeps += 1

    async def _is_expired_ancestor(self, sweep: _Sweep) -> bool:
        """Whether the next directory is an ancestor's, and no message up to it can be needed."""
        name = names.parse_name(sweep.directory)
        if name is None or name.generation == sweep.generation:
            return False
        states = self._metadata, sweep.restore_state
        hours = {0, *(state.expiry.hours(topic) for state in states for topic in state.topics)}
        if name.detail > min(map(self._expired_ms, hours)):
            return False
        needed, queues = await self._needed(self._metadata.topics), self._node.dispatcher.queues
        return all(
            (local := queues.get(*queue)) is None or offset >= local.min_offset
            for queue, offset in needed.items()
        )

    def _expired_ms(self, hours: int) -> int:
        return self._clock.expired_ms(hours or self._config.tiered_store_file_reserved_hours)

    # --- snapshots ----------------------------------------------------------------------------

    async def _sweep_snapshots(self, sweep: _Sweep) -> None:
        """Find the restore points that must stay whole, and delete the expired snapshots."""
        hours = self._config.tiered_store_file_reserved_hours
        promised = await self._snapshot_for(sweep, self._expired_ms(min(hours, RESTORE_HOURS)))
        oldest = await self._snapshot_for(sweep, self._expired_ms(hours))
        if promised is not None and oldest is not None:
            _, payload = decode_snapshot(str(promised), await self._store.get(str(promised)))
            sweep.restore_state.restore(decode_payload(payload).metadata)
            sweep.restore_index = promised.first_index
            first = min(oldest, promised)
            indexes = range(first.first_index + 1)
            await self._delete(sweep, Kind.SNAPSHOT, indexes, lambda name: name >= first)

    async def _snapshot_for(self, sweep: _Sweep, time_ms: int) -> Name | None:
        """Return the snapshot that a restore to this time starts from; else the oldest one."""
        found = None
        async for listed in list_all(self._store, names.folder(sweep.generation, Kind.SNAPSHOT)):
            if (name := names.parse_name(listed.name)) is None:
                continue
            if found is not None and name.detail > time_ms:
                break
            found = name
        return found

    # --- pieces -------------------------------------------------------------------------------

    async def _read_batch(self, sweep: _Sweep) -> dict[str, Directory]:
        """Read the next directories, the newest first."""
        batch: dict[str, Directory] = {}
        name, blocks = sweep.directory, 0
        while name and len(batch) < _BATCH_DIRECTORIES and blocks < _BATCH_BLOCKS:
            try:
                directory = await self._read_directory(sweep, name)
            except MissingError, DamagedObjectError:
                if batch:
                    break  # sweep the newer ones first
                raise
            batch[name] = directory
            blocks += sum(len(data.blocks) for data in directory.objects)
            name = sweep.previous(directory)
        return batch

    async def _read_directory(self, sweep: _Sweep, name: str) -> Directory:
        try:
            return decode_directory(name, await self._store.get(name))
        except MissingError, DamagedObjectError:
            parts = names.parse_name(name)
            if parts is None or parts.generation != sweep.generation:
                raise
            await self._check_generation(sweep.generation)
            if not await self._repair.directory(parts):
                raise
        return decode_directory(name, await self._store.get(name))

    def _is_trimmed(self, span: Span) -> bool:
        return span.end_pos <= self._metadata.expiry.begin_pos

    async def _sweep_batch(self, sweep: _Sweep, batch: dict[str, Directory]) -> None:
        """Expire the batch's old messages; then delete all in its range that is not needed."""
        expired_ms = cache(self._expired_ms)
        await self._expire(ExpiryRules(self._metadata, expired_ms), batch)
        rules = ExpiryRules(sweep.restore_state, expired_ms)
        kept, expired, whole_index = set(batch), sweep.expired, 0
        for directory in batch.values():
            span = directory.span
            needed = [
                data.name
                for data in directory.objects
                if not self._is_trimmed(span)
                and (span.last.index >= sweep.restore_index or not rules.has_expired(data))
            ]
            kept.update(needed)
            expired = None if needed else expired or span
            if len(needed) < len(directory.objects):
                whole_index = max(whole_index, span.last.index + 1)
        oldest = next(reversed(batch.values()))
        indexes = range(oldest.span.first_index, sweep.end_index)
        # Snapshots first: each one that exists can be restored.
        await self._delete(sweep, Kind.SNAPSHOT, range(min(whole_index, sweep.restore_index)))
        unseen = {name for name in kept if name.startswith(f"{sweep.generation}/")}

        def is_kept(name: Name) -> bool:
            unseen.discard(str(name))
            return str(name) in kept

        for kind in (Kind.DIRECTORY, Kind.DATA):
            await self._delete(sweep, kind, indexes, is_kept)
        for directory in batch.values():
            present = [d for d in directory.objects if d.name in kept and d.name not in unseen]
            damaged = await self._damaged(sweep, directory.span, present)
            await self._replace_lost(sweep, directory, unseen | damaged)
        sweep.directory, sweep.end_index = sweep.previous(oldest), indexes.start
        sweep.is_trimmed, sweep.expired = self._is_trimmed(oldest.span), expired

    async def _damaged(self, sweep: _Sweep, span: Span, objects: list[DataObject]) -> set[str]:
        """Download the data objects of a piece that could be repaired; return the damaged ones."""
        found: set[str] = set()
        if span.first_index < max(sweep.first_unchecked, self._node.log.begin.index):
            return found
        for data in (data for data in objects if data.name.startswith(f"{sweep.generation}/")):
            try:
                check_object(data, await self._store.get(data.name))
            except MissingError, DamagedObjectError:
                found.add(data.name)
        return found

    async def _replace_lost(self, sweep: _Sweep, directory: Directory, unseen: set[str]) -> None:
        """Upload the data objects of a piece that are missing or damaged, or note their loss."""
        lost = [data for data in directory.objects if data.name in unseen]
        if not lost:
            return
        await self._check_generation(sweep.generation)
        if await self._repair.data(sweep.generation, directory, {data.name for data in lost}):
            return
        for data in lost:
            if any(is_readable(self._metadata, block) for block in data.blocks):
                sweep.lost = data.name

    async def _expire(self, rules: ExpiryRules, batch: dict[str, Directory]) -> None:
        raised = rules.raised_offsets(batch.values(), await self._needed(self._metadata.topics))
        settings = {topic: self._metadata.settings_index(topic) for topic in raised}
        for topic, index in settings.items():
            if index is not None:
                await self._node.expire(topic, index, raised[topic])

    async def _delete(
        self,
        sweep: _Sweep,
        kind: Kind,
        first_indexes: range,
        is_kept: Callable[[Name], bool] = lambda _name: False,
    ) -> None:
        """Delete the objects of a kind whose first index is in a range, unless they are kept."""
        prefix = names.folder(sweep.generation, kind)
        after = names.before_index(sweep.generation, kind, first_indexes.start)
        end = names.before_index(sweep.generation, kind, first_indexes.stop)
        while after < end:
            page = await self._store.list(prefix, after, PAGE)
            found = (names.parse_name(listed.name) for listed in page if listed.name < end)
            if unused := [name for name in found if name is not None and not is_kept(name)]:
                await self._check_generation(sweep.generation)
            for name in unused:
                await self._store.delete(str(name))
                sweep.deleted += 1
            after = page[-1].name if len(page) == PAGE else end

    async def _check_generation(self, generation: str) -> None:
        """Check that this group still owns the generation, and that the store has it."""
        await self._check_owner()
        state = self._metadata.archive
        if state is None or state.generation != generation:
            raise not_leader()
