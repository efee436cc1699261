"""Computes from the names of a generation's objects to which times it can be restored. No I/O.

A restore until time T takes a snapshot from before T, and every entry from the snapshot's
`log_begin` on that was stored before T. Pieces and tails hold only committed entries of one log, so
it does not matter which of them provides an entry.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import NamedTuple

from .names import Kind, Name


class TimeRange(NamedTuple):
    """The values of T from `first_ms` to `last_ms`, both included."""

    first_ms: int
    last_ms: int

    def __str__(self) -> str:
        return f"from {time_text(self.first_ms)} to {time_text(self.last_ms)}"


class Plan(NamedTuple):
    """A snapshot, and the last entry that a restore from it reads."""

    snapshot: Name
    last_index: int


class RestorePoints:
    """The snapshots of a generation and the parts of its log: directories and tails.

    Attributes:
        last_index: the newest entry that the generation had when this object was made.
        last_ms: the store time of that entry.
        unusable: the snapshots and parts that are damaged or incomplete, with the cause.
    """

    def __init__(self, snapshots: list[Name], parts: Iterable[Name]) -> None:
        self.snapshots = sorted(snapshots, key=lambda name: name.last_index, reverse=True)
        self.unusable: dict[Name, str] = {}
        self._parts: list[Name] = []
        self.set_parts(parts)
        newest = max((*self.snapshots, *self._parts), key=lambda name: name.last_index)
        self.last_index, self.last_ms = newest.last_index, newest.detail

    def set_parts(self, parts: Iterable[Name]) -> None:
        """Use a newer listing: a running group replaces its tails by pieces."""
        # Of those that start at one entry: the longest, and a piece rather than a tail.
        self._parts = sorted(
            parts, key=lambda name: (name.first_index, -name.last_index, name.kind is Kind.TAIL)
        )

    def cover(self, first_index: int) -> list[Name]:
        """Return usable parts that hold the entries from `first_index` on, up to the first hole."""
        found: list[Name] = []
        for part in self._parts:
            if part.first_index > first_index:
                break
            if part.last_index >= first_index and part not in self.unusable:
                found.append(part)
                first_index = part.last_index + 1
        return found

    def plan(self, until_ms: int | None) -> Plan | None:
        """Return how to restore until a time, or everything; None if that is not possible."""
        for snapshot in self.snapshots:
            if until_ms is not None and snapshot.detail >= until_ms:
                continue
            for last_index, limit_ms in self._ends(snapshot):
                if last_index >= self.last_index or (until_ms is not None and until_ms <= limit_ms):
                    return Plan(snapshot, last_index)
        return None

    def ranges(self) -> list[TimeRange]:
        """Return the times until which a restore is possible, oldest first."""
        found: list[TimeRange] = []
        for snapshot in reversed(self.snapshots):
            if not (ends := self._ends(snapshot)):
                continue
            last_index, limit_ms = ends[-1]
            if last_index >= self.last_index:
                limit_ms = max(limit_ms, self.last_ms) + 1
            if limit_ms <= snapshot.detail:
                continue
            if found and snapshot.detail <= found[-1].last_ms:
                found[-1] = found[-1]._replace(last_ms=max(found[-1].last_ms, limit_ms))
            else:
                found.append(TimeRange(snapshot.detail + 1, limit_ms))
        return found

    def _ends(self, snapshot: Name) -> list[tuple[int, int]]:
        """Return where a restore from a snapshot can stop reading; [] if it is unusable.

        Each item is an entry's index and store time. No later entry was stored before that time.
        """
        parts = self.cover(snapshot.first_index)
        reached = parts[-1].last_index if parts else snapshot.first_index - 1
        if snapshot in self.unusable or reached < snapshot.last_index:
            return []
        later = (part for part in parts if part.last_index > snapshot.last_index)
        return [(name.last_index, name.detail) for name in (snapshot, *later)]

    def obstacle(self, until_ms: int | None) -> str:
        """Explain why `plan` returns None."""
        earlier = [s for s in self.snapshots if until_ms is None or s.detail < until_ms]
        if not earlier:
            return "the archive has no snapshot from before that time"
        snapshot = next((s for s in earlier if s not in self.unusable), None)
        if snapshot is None:
            return self.unusable[earlier[0]]
        parts = self.cover(snapshot.first_index)
        index = parts[-1].last_index + 1 if parts else snapshot.first_index
        for part, cause in self.unusable.items():
            if part.kind is not Kind.SNAPSHOT and part.first_index <= index <= part.last_index:
                return cause
        after = f", after {time_text(parts[-1].detail)}" if parts else ""
        return (
            f"the archive has a gap at entry {index}{after}: the group could not upload it, or"
            " objects were deleted"
        )


def time_text(time_ms: int) -> str:
    """Format a time as `--until` takes it; the offset makes it valid on every machine."""
    moment = datetime.fromtimestamp(time_ms // 1000, UTC).astimezone()
    return moment.replace(microsecond=time_ms % 1000 * 1000).isoformat(timespec="milliseconds")


def possible_times(ranges: list[TimeRange]) -> str:
    """Describe the result of `RestorePoints.ranges`."""
    if not ranges:
        return "no time can be restored"
    return f"--until can be {', or '.join(map(str, ranges))}"
