"""Memory for the data objects of one piece after the other."""

import mmap
import sys
from contextlib import suppress
from itertools import accumulate


class PieceMemory:
    """Uses its pages again, because new ones cost more CPU time than sorting the entries."""

    def __init__(self) -> None:
        self._map: mmap.mmap | None = None

    def take(self, sizes: list[int]) -> list[memoryview]:
        """Return buffers of any content. Each starts at a page, as direct I/O requires."""
        starts = [0, *accumulate(size + -size % mmap.PAGESIZE for size in sizes)]
        if self._map is None or not _resize(self._map, starts[-1]):
            self._map = _new_map(starts[-1])
        whole = memoryview(self._map)
        return [whole[at : at + size] for at, size in zip(starts, sizes, strict=False)]


def _new_map(size: int) -> mmap.mmap:
    made = mmap.mmap(-1, max(size, 1), mmap.MAP_PRIVATE)
    if sys.platform == "linux":
        with suppress(OSError):  # a kernel without huge pages
            made.madvise(mmap.MADV_HUGEPAGE)
    return made


def _resize(old: mmap.mmap, size: int) -> bool:
    """Fail while a buffer is in use: a put that has timed out may still read it."""
    if sys.platform == "linux":
        with suppress(BufferError):
            old.resize(max(size, len(old)))
            return True
    return False
