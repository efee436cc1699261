"""Which directories of the archive a catalog still lacks. No I/O.

Each directory names the one before it, so a catalog learns them from the newest to the oldest. A
*hole* is a range of entries whose directories it has not read yet.
"""

import msgspec
from msgspec.structs import replace

from ledgermq.broker.state.archive_state import ArchiveState

from .format import Directory
from .names import Name, parse_name


class Hole(msgspec.Struct, frozen=True, array_like=True):
    """The entries from `first_index` to the end of the piece of `directory`.

    Attributes:
        directory: name of the newest directory in the hole.
        first_index: first entry.
        end_pos: no entry in the hole ends after this byte of the log.
    """

    directory: str
    first_index: int
    end_pos: int

    @property
    def name(self) -> Name:
        """The parts of the directory's name."""
        name = parse_name(self.directory)
        assert name is not None  # it comes from the log or from a checked directory
        return name


class Coverage(msgspec.Struct, frozen=True, array_like=True):
    """A catalog has all directories of a generation below `next_index`, except those in holes.

    Attributes:
        generation: of the group when the catalog was created; it includes the ancestors.
        next_index: the entry after the newest directory or hole.
        holes: oldest first.
    """

    generation: str = ""
    next_index: int = 0
    holes: tuple[Hole, ...] = ()

    def up_to(self, head: ArchiveState) -> Coverage:
        """Return the coverage of the same catalog, with a hole for the pieces added since."""
        known = self
        if known.generation != head.generation:
            known = Coverage(head.generation, head.begin_index)
        if not head.directory:
            return known
        new, holes = Hole(head.directory, known.next_index, head.end_pos), known.holes
        if new.name.last_index < known.next_index:
            return known
        if holes and holes[-1].name.last_index + 1 == known.next_index:
            new, holes = replace(new, first_index=holes[-1].first_index), holes[:-1]
        return Coverage(head.generation, new.name.last_index + 1, (*holes, new))

    def without_expired(self, pos: int) -> Coverage:
        """Drop the holes that end at or before a log position."""
        return replace(self, holes=tuple(hole for hole in self.holes if hole.end_pos > pos))

    def replacing(self, hole: Hole, *rest: Hole) -> Coverage:
        """Replace a hole by those parts of it that are still missing."""
        at = self.holes.index(hole)
        return replace(self, holes=(*self.holes[:at], *rest, *self.holes[at + 1 :]))


def rest_of(hole: Hole, directory: Directory) -> list[Hole]:
    """Return what is left of a hole once its newest directory is read: one hole, or none."""
    if not directory.previous:
        return []
    rest = Hole(directory.previous, hole.first_index, directory.span.pos)
    return [rest] if rest.name.last_index >= rest.first_index else []
