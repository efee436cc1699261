"""Reads every object of a generation and checks it, without restoring it.

The group may run meanwhile. So an absent object counts as missing only if it is still needed: by a
snapshot that exists at the end, or by readers.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from ledgermq.base.errors import CallerError
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.state.metadata import Metadata

from .expiry_rules import is_readable
from .format import Block, DamagedObjectError, DataObject, Directory, Manifest, decode_snapshot
from .generations import ArchiveReader
from .names import Kind, Name, parse_name
from .pieces import check_object
from .restore_points import RestorePoints, TimeRange, time_text
from .store import MissingError

_HOUR_MS: Final = 3_600_000


@dataclass(slots=True)
class Verified:
    """The result for one generation.

    Attributes:
        generation: its prefix.
        ranges: the times until which it can be restored.
        problems: each damaged or missing object, and why its end cannot be restored.
        gaps: times in which the group archived nothing; no copy of an object repairs them.
    """

    generation: str
    ranges: list[TimeRange] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    gaps: list[TimeRange] = field(default_factory=list)


class Verifier:
    """Verifies one generation. It raises `StoreError` only if the store fails."""

    def __init__(
        self,
        archive: ArchiveReader,
        generation: str,
        *,
        default_hours: int,
        now_ms: Callable[[], int],
        intact: set[str],
    ) -> None:
        """Read nothing yet.

        Args:
            archive: has the generation.
            generation: its prefix.
            default_hours: tieredStoreFileReservedTime.
            now_ms: returns the time, ms since 1970.
            intact: the data objects that were checked; generations share those of their ancestors.
        """
        self._archive, self._result = archive, Verified(generation)
        self._default_hours, self._now_ms, self._intact = default_hours, now_ms, intact
        # Of the newest intact snapshot.
        self._metadata = Metadata()
        # Error text and last index of the absent objects that no reader needs.
        self._absent: list[tuple[str, int]] = []

    async def run(self, on_progress: Callable[[int, int], None]) -> Verified:
        """Check all objects; `on_progress` receives the number of checked pieces, and of all."""
        archive, result = self._archive, self._result
        try:
            manifest = await archive.manifest(result.generation)
            points = await archive.restore_points(manifest)
        except (MissingError, DamagedObjectError, CallerError) as e:
            return Verified(result.generation, problems=[str(e)])
        await self._check_snapshots_and_tails(points)
        parts = await archive.parts(manifest, 0)
        points.set_parts(parts)
        await self._check_pieces(points, parts, on_progress)
        await self._conclude(manifest, points)
        return result

    async def _check_snapshots_and_tails(self, points: RestorePoints) -> None:
        has_state = False
        tails = await self._archive.names(self._result.generation, Kind.TAIL)
        for name in (*tails, *points.snapshots):
            try:
                if name.kind is Kind.TAIL:
                    await self._archive.entries(name)
                    continue
                _, payload = decode_snapshot(str(name), await self._archive.get(str(name)))
            except MissingError as e:  # the group has deleted it since the listing
                points.unusable[name] = str(e)
            except DamagedObjectError as e:
                points.unusable[name] = str(e)
                self._result.problems.append(str(e))
            else:
                if not has_state:
                    self._metadata.restore(decode_payload(payload).metadata)
                    has_state = True

    async def _check_pieces(
        self, points: RestorePoints, parts: list[Name], on_progress: Callable[[int, int], None]
    ) -> None:
        """Follow `Directory.previous`; the other directories are leftovers of deposed leaders."""
        listed = sorted((p for p in parts if p.kind is Kind.DIRECTORY), key=lambda p: p.last_index)
        total, name = len(listed), listed[-1] if listed else None
        while name is not None:
            directory = await self._check_piece(points, name)
            while listed and listed[-1].last_index >= name.first_index:
                listed.pop()
            on_progress(total - len(listed), total)
            if directory is None:
                name = listed[-1] if listed else None
            elif directory.span.end_pos <= self._metadata.expiry.begin_pos:
                break
            elif (name := parse_name(directory.previous)) is not None:
                self._note_gap(name, directory)

    def _note_gap(self, previous: Name, directory: Directory) -> None:
        if previous.last_index < directory.span.before.index:
            self._result.gaps.insert(0, TimeRange(previous.detail, directory.span.first_ms))

    async def _check_piece(self, points: RestorePoints, name: Name) -> Directory | None:
        """Check a directory and its data objects; return it if it can be read."""
        try:
            directory = await self._archive.directory(name)
        except (MissingError, DamagedObjectError) as e:
            # The longest retention of all topics keeps a directory.
            hours = max(map(self._hours, ("", *self._metadata.topics)))
            self._note(points, name, e, is_read=self._is_younger(name.detail, hours))
            return None
        for data in directory.objects:
            try:
                await self._check_data(data)
            except (MissingError, DamagedObjectError) as e:
                self._note(points, name, e, is_read=any(map(self._is_visible, data.blocks)))
        return directory

    async def _check_data(self, data: DataObject) -> None:
        if data.name not in self._intact:
            check_object(data, await self._archive.get(data.name))
            self._intact.add(data.name)

    def _note(self, points: RestorePoints, piece: Name, error: Exception, *, is_read: bool) -> None:
        points.unusable[piece] = str(error)
        if is_read or isinstance(error, DamagedObjectError):
            self._result.problems.append(str(error))
        else:
            self._absent.append((str(error), piece.last_index))

    def _is_visible(self, block: Block) -> bool:
        """Whether readers can ask for a block. Its age covers expiry after the snapshot."""
        is_young = self._is_younger(block.last_ms, self._hours(block.topic))
        return is_young and is_readable(self._metadata, block)

    def _hours(self, topic: str) -> int:
        return self._metadata.expiry.hours(topic) or self._default_hours

    def _is_younger(self, store_ms: int, hours: int) -> bool:
        return self._now_ms() - store_ms < hours * _HOUR_MS

    async def _conclude(self, manifest: Manifest, points: RestorePoints) -> None:
        result = self._result
        remaining = await self._archive.names(manifest.generation, Kind.SNAPSHOT)
        for expired in {*points.snapshots} - {*remaining}:
            points.unusable[expired] = f"the snapshot of {time_text(expired.detail)} has expired"
        needed = min((snapshot.first_index for snapshot in remaining), default=0)
        result.problems += [text for text, last_index in self._absent if last_index >= needed]
        result.ranges = points.ranges()
        if points.plan(None) is None and points.obstacle(None) not in result.problems:
            result.problems.append(points.obstacle(None))
