"""Intact entries behind the end of a damaged log.

A leader normally has these entries too, and sends them again. After a bootstrap it may lack them.
Their files are then moved into a folder `aside-…` beside the log files, which only an operator
removes (docs/adr/0003).
"""

import logging
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ledgermq.base.replaced_stores import FAR_TERMS
from ledgermq.dledger.disk import ensure_folder

from . import entry
from .begin import Begin
from .entry_index import EntryIndex
from .hard_state import Mark
from .segments import Segments, translated_errors

log = logging.getLogger(__name__)

_ASIDE = "aside-"


@dataclass(slots=True)
class Stranded:
    """The entries, and what is known about the leader's log.

    Attributes:
        name: name of the folder for their files.
        first: header of the first one.
        last: index of the last one that is known.
        term: its term.
        begin: where the log could begin, if only older files are missing and a snapshot covers
            them.
        is_given_up: the group has been bootstrapped since they were written.
        is_at_leader: a leader's log reaches the last one.
    """

    name: str
    first: entry.EntryHeader
    last: int
    term: int
    begin: Begin | None = None
    is_given_up: bool = False
    is_at_leader: bool = False

    @classmethod
    def of(
        cls, first: entry.EntryHeader, data: Segments, index: EntryIndex, mark: Mark
    ) -> Stranded:
        """Return the entries from `first` on; those behind the mark count too."""
        unit = index.stored(mark.index) if mark.index > first.log_index else None
        last, term, pos = max(mark.index, first.log_index), (unit or first).term, mark.pos
        with suppress(entry.EntryError):
            while True:
                if entry.is_blank(data.read_around(pos, entry.BLANK_BYTES)):
                    pos += -pos % data.segment_bytes
                header = entry.decode(data.read_around(pos, entry.HEADER_BYTES))
                if (header.log_index, header.pos) != (last + 1, pos):
                    break
                last, term, pos = header.log_index, header.term, pos + header.size
        return cls(f"{_ASIDE}{first.log_index}-{mark.chain:08x}", first, last, term)

    def on_term(self, term: int) -> None:
        """Note the group's term; a bootstrap skips many."""
        self.is_given_up = term >= self.term + FAR_TERMS

    def on_leaders_entry(self, index: int, term: int) -> None:
        """Note an entry of the leader's log."""
        self.is_at_leader |= index >= self.last and self.term <= term < self.term + FAR_TERMS

    def files(self, data: Segments) -> list[int]:
        """Return the start offsets of the files that have the entries."""
        return [base for base in data.bases if base + data.segment_bytes > self.first.pos]

    def set_aside(self, data: Segments, end_pos: int, leaders_begin_pos: int) -> None:
        """Keep the files that the leader may lack; the log needs its bytes before `end_pos`.

        Raises:
            DiskFullError: no room; call it again later.
        """
        bases = [b for b in self.files(data) if not self.is_at_leader or b < leaders_begin_pos]
        if not self.is_given_up or not bases:
            return
        folder = data.folder / self.name
        with translated_errors(folder, "write"):
            ensure_folder(data.disk, folder)
            # The last file first: after a crash, the next start finds the same first entry.
            for base in reversed(bases):
                if base < end_pos:
                    _copy(data, base, folder)
                else:
                    data.move_out(base, folder)
            data.disk.sync_folder(folder)
        log.error(
            "the group continues without the intact entries from %d on. Their %d log files are in"
            " %s. Remove that folder when you do not need them",
            self.first.log_index,
            len(bases),
            folder,
        )


def aside_folders(data: Segments) -> dict[Path, int]:
    """Return the folders with files that were set aside, each with the bytes of these files."""
    found = (data.folder / name for name in data.disk.names(data.folder) if name.startswith(_ASIDE))
    return {folder: len(data.disk.names(folder)) * data.segment_bytes for folder in found}


def _copy(data: Segments, base: int, folder: Path) -> None:
    disk = data.disk
    fd = disk.open(folder / data.path_of(base).name, create=True)
    try:
        for pos, size in data.written_after(base):
            part = memoryview(data.read_around(pos, size))
            while part:
                part = part[disk.pwrite(fd, part, pos - base + size - len(part)) :]
        disk.truncate(fd, data.segment_bytes)
        disk.fdatasync(fd)
    finally:
        disk.close(fd)
