"""Distinguishes a torn tail behind the last valid entry of a log from damage."""

from ledgermq.base.checksum import crc32

from . import entry
from .ledger import Ledger

# How far behind the log's end to search: one broken entry and one intact entry behind it, each of
# the maximum length. A record has at most 16 MiB.
_LOOK_AHEAD_BYTES = 33 << 20
_ZEROS = bytes(1 << 20)


def find_intact_entry(log: Ledger) -> int | None:
    """Return the index of an intact entry behind the log's end, None if there is none.

    An intact entry behind a broken one proves that the broken one was written completely. Either
    the disk damaged it later, or the power failed before its sync, when the disk had stored the
    later entry first.
    """
    data = log.data
    pos = log.next_pos(log.end_pos)
    starts = [pos + 1, *[base for base in data.bases if base > pos][:1]]
    for start in starts:
        found = _find_intact(data.read_around(start, _LOOK_AHEAD_BYTES), start, log.end_index + 1)
        if found is not None:
            return found.log_index
    return None


def find_stranded_entry(log: Ledger) -> entry.EntryHeader | None:
    """Return the first intact entry behind the end of a damaged log, in any of its files."""
    data = log.data
    for start in (log.end_pos, *(base for base in data.bases if base > log.end_pos)):
        if found := _find_intact(data.read_around(start, _LOOK_AHEAD_BYTES), start, log.end_index):
            return found
    return None


def _find_intact(data: bytes, base_pos: int, after: int) -> entry.EntryHeader | None:
    """Return the first intact entry in `data` whose index is greater than `after`.

    `base_pos` is the position of `data` in the log.
    """
    magic, end = entry.MAGIC.to_bytes(4), len(data)
    while data.endswith(_ZEROS, 0, end):
        end -= len(_ZEROS)  # usually all bytes are zeros, and a search takes ten times as long
    at = data.find(magic, 0, end)
    while at >= 0:
        # Check the cheap condition first: an entry contains its own position.
        if data[at + 24 : at + 32] == (base_pos + at).to_bytes(8):
            header = _intact_header(data, at)
            if header is not None and header.log_index > after:
                return header
        at = data.find(magic, at + 1, end)
    return None


def _intact_header(data: bytes, at: int) -> entry.EntryHeader | None:
    try:
        header = entry.decode(data, at)
    except entry.EntryError:
        return None
    body = data[at + entry.HEADER_BYTES : at + header.size]
    if len(body) != header.body_len:
        return None
    written_by_java = header.body_crc == 0 and header.chain_crc == 0
    return header if written_by_java or crc32(body) == header.body_crc else None
