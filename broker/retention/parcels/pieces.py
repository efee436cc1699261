"""Which parcel has each carried message of a queue. No I/O."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from .format import Run

_start_of, _stop_of = attrgetter("start"), attrgetter("stop")


class Parcel(NamedTuple):
    """A parcel in the log.

    Attributes:
        offset, pos, size: its queue offset, and the position and the length of its record.
        stamp: the messages are those of the topics that existed at this point; see `LogView`.
    """

    offset: int
    pos: int
    size: int
    stamp: int


class Piece(Struct, frozen=True, gc=False):
    """The offsets for which a run is the newest copy; `pos` is the run's position in the log."""

    start: int
    stop: int
    run: Run
    pos: int
    parcel: Parcel

    @property
    def size(self) -> int:
        """About the bytes of these messages in the log."""
        return self.run.size * (self.stop - self.start) // self.run.number


def insert(pieces: list[Piece], new: Piece) -> None:
    """Add a newer copy to a queue's pieces, which are in order; it replaces the older ones."""
    low = bisect_right(pieces, new.start, key=_stop_of)
    high = bisect_left(pieces, new.stop, key=_start_of)
    old = pieces[low:high]
    before = [replace(p, stop=new.start) for p in old[:1] if p.start < new.start]
    after = [replace(p, start=new.stop) for p in old[-1:] if p.stop > new.stop]
    pieces[low:high] = [*before, new, *after]


def within(pieces: Sequence[Piece], start: int, stop: int) -> Iterator[Piece]:
    """Yield the pieces of a range of offsets, cut to that range."""
    for n in range(bisect_right(pieces, start, key=_stop_of), len(pieces)):
        piece = pieces[n]
        if piece.start >= stop or start >= stop:
            return
        is_whole = start <= piece.start and piece.stop <= stop
        cut = max(piece.start, start), min(piece.stop, stop)
        yield piece if is_whole else replace(piece, start=cut[0], stop=cut[1])


def gaps(pieces: Sequence[Piece], start: int, stop: int) -> Iterator[range]:
    """Yield the parts of a range of offsets that no piece has."""
    for piece in within(pieces, start, stop):
        if start < piece.start:
            yield range(start, piece.start)
        start = piece.stop
    if start < stop:
        yield range(start, stop)


def reach(pieces: Sequence[Piece], offset: int) -> int:
    """Return the lowest offset from which the pieces lead up to `offset` without a hole."""
    n = bisect_left(pieces, offset, key=_start_of)
    while n and pieces[n - 1].stop >= offset:
        n -= 1
        offset = pieces[n].start
    return offset


def neighbours(staying: Sequence[Piece], moving: Mapping[range, int]) -> Iterator[Piece]:
    """Yield the pieces that join some moving offsets, the nearest first; `moving` has their bytes.

    A piece joins only if it grows by half, so each message gets few further copies.
    """
    by_start, by_stop = {p.start: p for p in staying}, {p.stop: p for p in staying}
    for offsets, moved in moving.items():
        start, stop, size = offsets.start, offsets.stop, moved
        while near := [p for p in (by_stop.get(start), by_start.get(stop)) if p]:
            if (piece := min(near, key=attrgetter("size"))).size > 2 * size:
                break
            del by_start[piece.start], by_stop[piece.stop]
            start, stop, size = min(start, piece.start), max(stop, piece.stop), size + piece.size
            yield piece
