"""A simulated file: its page cache, its durable content, and the changes not yet synced."""

from enum import Enum
from random import Random
from typing import NamedTuple

SECTOR = 512
PAGE = 4096
_PAGE_SHIFT = 12


class Loss(Enum):
    """Which unsynced changes survive a power loss.

    LOST: none. PREFIX: the oldest ones. TORN: the oldest ones and a part of the next write.
    REORDERED: any sectors, each in its latest or an earlier state.
    """

    LOST = "lost"
    PREFIX = "prefix"
    TORN = "torn"
    REORDERED = "reordered"


class Op(NamedTuple):
    """An unsynced change of a file: a write, or a change of its length (`data` is None).

    Attributes:
        length: length of the file after the change.
    """

    number: int
    offset: int
    data: bytes | None
    length: int


class Image:
    """Content of a sparse file: bytes after `data` and below `length` are zeros."""

    __slots__ = ("data", "length")

    def __init__(self) -> None:
        self.data = bytearray()
        self.length = 0

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes, fewer at the end."""
        end = min(offset + size, self.length)
        if end <= offset:
            return b""
        found = bytes(self.data[offset:end])
        missing = end - offset - len(found)
        return found + bytes(missing) if missing else found

    def write(self, offset: int, data: bytes) -> None:
        """Write bytes; extend the file if needed."""
        cache = self.data
        end = offset + len(data)
        held = len(cache)
        if end > held:
            if len(data) >= PAGE and offset >= held and not any(data):
                self.length = max(self.length, end)
                return
            if offset > held:
                cache.extend(bytes(offset - held))
        cache[offset:end] = data
        self.length = max(self.length, end)

    def cut(self, length: int) -> None:
        """Cut or extend."""
        del self.data[length:]
        self.length = length

    def apply(self, op: Op) -> None:
        """Apply a change."""
        if op.data is None:
            self.cut(op.length)
        else:
            self.write(op.offset, op.data)

    def copy(self) -> Image:
        """Return a copy."""
        other = Image()
        other.data[:] = self.data
        other.length = self.length
        return other


class Inode:
    """A file without its name.

    Attributes:
        cache: the content that processes read.
        platter: the durable content.
        log: changes that are not durable, oldest first.
        blocks: numbers of the allocated 4 KiB blocks.
    """

    __slots__ = ("_forgotten", "blocks", "cache", "log", "platter")

    def __init__(self) -> None:
        self.cache = Image()
        self.platter = Image()
        self.log: list[Op] = []
        self.blocks: set[int] = set()
        # Pages marked clean by a failed sync although they are not durable.
        self._forgotten: set[int] = set()

    # --- changes --------------------------------------------------------------------------------

    def new_blocks(self, offset: int, size: int) -> list[int]:
        """Return the blocks that a write would allocate."""
        first, last = offset >> _PAGE_SHIFT, (offset + size - 1) >> _PAGE_SHIFT
        blocks = self.blocks
        if first == last:
            return [] if first in blocks else [first]
        return [b for b in range(first, last + 1) if b not in blocks]

    def write(self, number: int, offset: int, data: bytes) -> None:
        """Write to the cache and add the change to the log."""
        if self._forgotten:
            self._remember(number, offset, len(data))
        self.cache.write(offset, data)
        self.log.append(Op(number, offset, data, self.cache.length))

    def _remember(self, number: int, offset: int, size: int) -> None:
        """Log the whole pages of a write if a failed sync has marked them clean."""
        for page in range(offset >> _PAGE_SHIFT, ((offset + size - 1) >> _PAGE_SHIFT) + 1):
            if page in self._forgotten:
                self._forgotten.discard(page)
                held = self.cache.read(page * PAGE, PAGE)
                self.log.append(Op(number, page * PAGE, held, self.cache.length))

    def cut(self, number: int, length: int) -> None:
        """Cut or extend."""
        self.cache.cut(length)
        kept = (length + PAGE - 1) >> _PAGE_SHIFT
        self.blocks = {b for b in self.blocks if b < kept}
        self._forgotten = {p for p in self._forgotten if p < kept}
        self.log.append(Op(number, 0, None, length))

    def next_data(self, offset: int) -> int | None:
        """Return the first allocated byte from `offset` on, or None."""
        first = offset >> _PAGE_SHIFT
        found = min((b for b in self.blocks if b >= first), default=None)
        if found is None or found * PAGE >= self.cache.length or offset >= self.cache.length:
            return None
        return max(offset, found * PAGE)

    # --- the platter ----------------------------------------------------------------------------

    def sync(self, up_to: int) -> None:
        """Make changes up to this number durable."""
        log = self.log
        if not log:
            return
        if log[-1].number <= up_to:
            for op in log:
                self.platter.apply(op)
            log.clear()
            return
        done = 0
        for op in log:
            if op.number > up_to:
                break
            self.platter.apply(op)
            done += 1
        del log[:done]

    def fail_sync(self, up_to: int) -> None:
        """Fail a sync as Linux does: mark the pages clean although they are not durable."""
        kept: list[Op] = []
        for op in self.log:
            if op.number > up_to:
                kept.append(op)
            elif op.data is None:
                self.platter.apply(op)
            else:
                end = op.offset + len(op.data)
                pages = range(op.offset >> _PAGE_SHIFT, ((end - 1) >> _PAGE_SHIFT) + 1)
                self._forgotten.update(pages)
                self.platter.length = max(self.platter.length, end)
        self.log = kept

    def drop_cache(self) -> None:
        """Drop clean pages: later reads return their durable content."""
        self.cache = self.platter.copy()
        for op in self.log:
            self.cache.apply(op)
        self._forgotten.clear()

    def lose_power(self, loss: Loss, cut: int, rng: Random) -> None:
        """Keep only durable content and the unsynced changes selected by `loss`.

        Args:
            loss: kind of power loss.
            cut: number of the first change that is lost; with TORN, a part of it survives.
            rng: random source for REORDERED and TORN.
        """
        if loss is Loss.REORDERED:
            self._keep_some(rng)
        elif loss is not Loss.LOST:
            for op in self.log:
                if op.number < cut:
                    self.platter.apply(op)
                elif op.number == cut and loss is Loss.TORN and op.data:
                    self._tear(op, rng)
        self.log.clear()
        self._forgotten.clear()
        self.cache = self.platter.copy()
        # Blocks of zeros that were written stay allocated.
        kept = (self.platter.length + PAGE - 1) >> _PAGE_SHIFT
        self.blocks = {b for b in self.blocks if b < kept} | _used_blocks(self.platter)

    def _tear(self, op: Op, rng: Random) -> None:
        pieces = _sectors(op)
        if rng.random() < 0.5:
            kept = pieces[: rng.randrange(len(pieces))]
        else:
            kept = [p for p in pieces if rng.random() < 0.5]
        for _, offset, data in kept:
            self.platter.write(offset, data)

    def _keep_some(self, rng: Random) -> None:
        """Keep each sector in a random state; keep length changes in order, as a journal does."""
        pieces = [(op, _sectors(op)) for op in self.log if op.data]
        states: dict[int, int] = {}
        for _, parts in pieces:
            for sector, _, _ in parts:
                states[sector] = states.get(sector, 0) + 1
        chance = rng.random()
        kept = {s: n if rng.random() < chance else rng.randrange(n + 1) for s, n in states.items()}
        last = max((op.number for op, parts in pieces if any(kept[p[0]] for p in parts)), default=0)
        for op in self.log:
            if op.data is None:
                if op.number < last or rng.random() < 0.5:
                    self.platter.cut(op.length)
                    continue
                break
            for sector, offset, data in _sectors(op):
                if kept[sector] > 0:
                    kept[sector] -= 1
                    self.platter.write(offset, data)


def _sectors(op: Op) -> list[tuple[int, int, bytes]]:
    """Split a write into its sectors: (sector, offset, bytes)."""
    data = op.data or b""
    parts: list[tuple[int, int, bytes]] = []
    at, end = op.offset, op.offset + len(data)
    while at < end:
        stop = min(end, at - at % SECTOR + SECTOR)
        parts.append((at // SECTOR, at, data[at - op.offset : stop - op.offset]))
        at = stop
    return parts


def _used_blocks(image: Image) -> set[int]:
    data = image.data
    return {at >> _PAGE_SHIFT for at in range(0, len(data), PAGE) if any(data[at : at + PAGE])}
