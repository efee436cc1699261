"""An archive in a store that fails and stalls, and the rules for its content."""

import asyncio
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, override
from unittest.mock import patch

from ledgermq.broker.archive import format as fmt
from ledgermq.broker.archive import local_log, open_store
from ledgermq.broker.archive.names import Kind, parse_name
from ledgermq.broker.archive.pieces import join_piece
from ledgermq.broker.group.archiving import uploader
from ledgermq.broker.state.archive_state import ArchiveState
from tests.sim.invariants import ViolationError, require
from tests.sim.world import MS, S
from tests.support.archives import archived_entries, names_of
from tests.support.memory_store import MemoryStore

from .marks import Mark

if TYPE_CHECKING:
    from .group import Group

CONFIG: dict[str, Any] = {
    "tiered_store_file_path": Path("/archive"),
    "tiered_store_group_commit_timeout_ms": 1600,
}
_LATE_US = 5 * S


class SimArchive(MemoryStore):
    """The store of all members. It checks each change against the committed log."""

    def __init__(self, group: Group, patches: ExitStack) -> None:
        self._random = Random(group.seed ^ 0x6172)
        super().__init__(self._random)
        self.timeout_s = 3.0
        self._group = group
        self._is_healed = False
        # Every object that was ever put.
        self._written: dict[str, bytes] = {}
        # The committed directories that were compared with the log.
        self._compared: dict[str, fmt.Directory] = {}
        for owner, name, value in (
            (open_store, "open_store", lambda _config: self),
            (local_log, "PIECE_BYTES", 12 << 10),
            (local_log, "TAIL_BYTES", 4 << 10),
            (local_log, "_CHUNK_BYTES", 5 << 10),
            (uploader, "MAX_TAILS", 4),
            (uploader, "SNAPSHOT_MS", 4000),
        ):
            patches.enter_context(patch.object(owner, name, value))

    # --- faults -------------------------------------------------------------------------------

    def start(self) -> None:
        """Change the store's behaviour every few seconds."""
        if self._is_healed:
            return
        rng = self._random
        self.is_down, self.is_stalled = rng.random() < 0.1, rng.random() < 0.15
        self.failure_rate = rng.choice((0.0, 0.0, 0.0, 0.2))
        self.max_delay_s = rng.choice((0.001, 0.02, 0.2))
        self._group.world.schedule(rng.randint(200, 4000) * MS, self.start)

    def heal(self) -> None:
        """End the faults."""
        self._is_healed = True
        self.is_down = self.is_stalled = False
        self.failure_rate, self.max_delay_s = 0.0, 0.001

    # --- changes ------------------------------------------------------------------------------

    @override
    async def put(self, name: str, data: bytes | memoryview) -> None:
        data = bytes(data)
        self._group.checked(lambda: self._check_put(name, data))
        try:
            await super().put(name, data)
        except asyncio.CancelledError:
            # A deposed leader cannot take back a request that is on its way.
            self._group.marks[Mark.LATE_UPLOAD] += 1
            delay_us = self._random.randint(0, _LATE_US)
            self._group.world.schedule(delay_us, lambda: self.objects.update({name: data}))
            raise

    @override
    async def delete(self, name: str) -> None:
        self._group.checked(lambda: self._check_delete(name))
        await super().delete(name)

    def _check_put(self, name: str, data: bytes) -> None:
        is_same = self._written.setdefault(name, data) == data
        require(is_same, "objects_never_change", f"{name} gets another content")
        parsed, entries = parse_name(name), self._group.truth.entries
        if parsed is not None and not self._group.rules.void:
            index = parsed.last_index
            is_committed = index < len(entries) and entries[index].chain == parsed.chain
            require(is_committed, "uploads_are_committed", f"{name} is not in the committed log")
            if parsed.kind is Kind.TAIL and self._group.rules.is_open(entries[index]):
                require(self._group.ends_file(index), "tails_end_appends", f"{name} tears one")

    def _check_delete(self, name: str) -> None:
        parsed, state = parse_name(name), self._state
        if self._group.rules.void:
            return
        assert parsed is not None
        assert state is not None
        self.check_pieces()
        if parsed.kind is Kind.TAIL and parsed.generation == state.generation:
            is_covered = parsed.last_index < state.next_index
            require(is_covered, "tails_stay", f"{name} is deleted before a piece replaces it")
        elif parsed.kind is not Kind.TAIL:
            snapshots = names_of(self.objects, parsed.generation, Kind.SNAPSHOT)
            self._group.expiry.check_delete(parsed, self._compared, snapshots)

    # --- rules --------------------------------------------------------------------------------

    @property
    def _state(self) -> ArchiveState | None:
        return self._group.truth.metadata.archive

    def check_pieces(self) -> None:
        """Check that each newly committed piece is stored, and continues the one before it."""
        state = self._state
        if state is None or self._group.rules.void:
            return
        name, following = state.directory, state.next_index
        while name and name not in self._compared:
            try:
                directory = self._compared[name] = fmt.decode_directory(name, self.objects[name])
                data = join_piece(directory, self.objects)
            except KeyError as e:
                raise ViolationError("pieces_are_stored", f"{e} is missing") from e
            span = directory.span
            wanted = self._group.truth.entries[span.first_index : span.last.index + 1]
            require(data == b"".join(w.data for w in wanted), "pieces_are_true", f"{name} differs")
            gaps = [(gap.first_index, gap.last_index + 1) for gap in state.gaps]
            continues = following == span.last.index + 1 or (span.last.index + 1, following) in gaps
            require(continues, "gaps_are_recorded", f"entry {span.last.index + 1} is left out")
            self._group.operations["pieces archived"] += 1
            name, following = directory.previous, span.first_index

    def is_complete(self) -> bool:
        """Return whether the leader reports that the archive has everything."""
        leader = self._group.leader()
        found = leader.replica.uploader if leader and leader.replica else None
        return (
            found is not None
            and found.is_complete
            and self._group.truth.end == leader.witness.applied
        )

    def check_end(self) -> None:
        """Check that the newest snapshot and the log after its begin are archived."""
        self.check_pieces()
        truth, state = self._group.truth, self._state
        assert state is not None
        snapshot = names_of(self.objects, state.generation, Kind.SNAPSHOT)[-1]
        found = archived_entries(self.objects, state, snapshot.first_index)
        for written in truth.entries[snapshot.first_index :]:
            is_there = found.get(written.index) == written.data
            require(is_there, "archive_is_complete", f"entry {written.index} is missing")
        if state.gap_count:
            self._group.marks[Mark.ARCHIVE_GAP] += 1
        if not self._group.settings.may_void:
            started = {name.generation for name in map(parse_name, self._written) if name}
            require(len(started) == 1, "one_generation", f"the group wrote to {sorted(started)}")
