"""The disk of a simulated machine: page cache, durable data, names and faults.

A sync makes only earlier writes durable. Names are durable after `sync_folder` of their folder.
This also makes the names of the folder and its parents durable.
"""

import errno
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from .inode import PAGE, Inode, Loss
from .names import Folder, Names, Node, as_path, error

if TYPE_CHECKING:
    from .world import World

# Duration of calls in threads: minimum and random addition.
_SYNC_US = (40, 400)
_CALL_US = (2, 40)
_NAME_MAX = 255


class SimDisk:
    """The disk of a machine; processes use it through `ProcessDisk`.

    Attributes:
        fail_syncs: number of next syncs that fail with EIO. Their data are never written, but the
            page cache marks them clean.
        fail_reads: number of next reads that fail with EIO.
        fail_writes: number of next writes that fail with EIO.
        room: bytes left before ENOSPC, None: unlimited. Allocated blocks can be overwritten.
        volume: a folder that is a file system of its own, and its size in bytes.
        slow_us: added to each write and sync; on the loop it stalls the process.
        miss_chance: chance that `pread_cached` does not find the data.
        counts: number of syncs and faults, by name.
        number: number of the last change.
        copies: how often all its files were replaced by copies.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.names = Names()
        self.number = self.copies = 0
        self.fail_syncs = 0
        self.fail_reads = 0
        self.fail_writes = 0
        self.room: int | None = None
        self.volume: tuple[Path, int] | None = None
        self.slow_us = 0
        self.miss_chance = 0.05
        self.counts: Counter[str] = Counter()
        # Locked files and folders.
        self.locks: dict[Node, int] = {}
        self._last_fd = 2

    def next_fd(self) -> int:
        """Return a descriptor that was never used before."""
        self._last_fd += 1
        return self._last_fd

    def next_number(self) -> int:
        """Return the number of the next change."""
        self.number += 1
        return self.number

    def call_us(self) -> int:
        """Return the duration of a call in a thread."""
        return _CALL_US[0] + int(self.world.random() * _CALL_US[1])

    def sync_us(self) -> int:
        """Return the duration of a sync in a thread."""
        return _SYNC_US[0] + int(self.world.random() * _SYNC_US[1]) + self.slow_us

    # --- files ----------------------------------------------------------------------------------

    def read(self, inode: Inode, size: int, offset: int) -> bytes:
        """Read from the page cache; may fail with EIO."""
        if self.fail_reads:
            self.fail_reads -= 1
            self.counts["failed reads"] += 1
            raise error(errno.EIO)
        return inode.cache.read(offset, size)

    def write(self, inode: Inode, data: bytes, offset: int) -> int:
        """Write to the page cache; return the written length. May fail with EIO or ENOSPC."""
        if self.fail_writes:
            self.fail_writes -= 1
            self.counts["failed writes"] += 1
            raise error(errno.EIO)
        if not data:
            return 0
        blocks = inode.new_blocks(offset, len(data))
        if blocks:
            if self.volume is not None and inode in self._in_volume():
                data = self._squeeze(blocks, data, offset, self.volume[1] - self.volume_used())
            if self.room is not None:
                data = self._squeeze(blocks, data, offset, self.room)
                self.room -= len(blocks) * PAGE
            inode.blocks.update(blocks)
        self.number += 1
        inode.write(self.number, offset, data)
        return len(data)

    def _in_volume(self) -> list[Inode]:
        folder = self.names.find(self.volume[0]) if self.volume else None
        nodes = folder.entries.values() if isinstance(folder, Folder) else ()
        return [node for node in nodes if isinstance(node, Inode)]

    def volume_used(self) -> int:
        """Return the bytes that the files of `volume` take."""
        return PAGE * sum(len(inode.blocks) for inode in self._in_volume())

    def _squeeze(self, blocks: list[int], data: bytes, offset: int, room: int) -> bytes:
        """Return the part of `data` that fits; remove the blocks without room from the list."""
        fitting = max(room, 0) // PAGE
        if fitting < len(blocks):
            self.counts["full"] += 1
            data = data[: max(blocks[fitting] * PAGE - offset, 0)]
            del blocks[fitting:]
            if not data:
                raise error(errno.ENOSPC)
        return data

    def cut(self, inode: Inode, length: int) -> None:
        """Cut or extend a file."""
        before = len(inode.blocks)
        inode.cut(self.next_number(), length)
        self._free(before - len(inode.blocks))

    def _free(self, blocks: int) -> None:
        if self.room is not None:
            self.room += blocks * PAGE

    def sync(self, inode: Inode, up_to: int) -> None:
        """Complete a sync that began after change `up_to`; may fail with EIO."""
        if self.fail_syncs:
            self.fail_syncs -= 1
            self.counts["failed syncs"] += 1
            inode.fail_sync(up_to)
            raise error(errno.EIO)
        inode.sync(up_to)

    # --- names ----------------------------------------------------------------------------------

    def open(self, path: Path, *, create: bool) -> Inode:
        """Return the file at `path`.

        Raises:
            FileNotFoundError: there is none, and `create` is False.
            IsADirectoryError: it is a folder.
        """
        node = self.names.find(path)
        if isinstance(node, Folder):
            raise error(errno.EISDIR, path)
        if node is None:
            if not create:
                raise error(errno.ENOENT, path)
            node = Inode()
            self.names.folder(path.parent).change(self.next_number(), (path.name, node))
        return node

    def make_folder(self, path: Path) -> None:
        """Create a folder and its parents."""
        folder = self.names.root
        for part in path.parts[1:] if path.is_absolute() else path.parts:
            if len(part) > _NAME_MAX:
                raise error(errno.ENAMETOOLONG, path)
            node = folder.entries.get(part)
            if node is None:
                node = Folder()
                folder.change(self.next_number(), (part, node))
            if not isinstance(node, Folder):
                raise error(errno.EEXIST, path)
            folder = node

    def remove(self, path: Path) -> None:
        """Remove a file if it exists."""
        node = self.names.find(path)
        if node is None:
            return
        if isinstance(node, Folder):
            raise error(errno.EISDIR, path)
        self.names.folder(path.parent).change(self.next_number(), (path.name, None))
        self._free(len(node.blocks))

    def remove_folder(self, path: Path) -> None:
        """Remove a folder and its content, one change after the other, if it exists."""
        folder = self.names.find(path)
        if not isinstance(folder, Folder):
            return
        for name, node in sorted(folder.entries.items()):
            if isinstance(node, Folder):
                self.remove_folder(path / name)
            else:
                self.remove(path / name)
        self.names.folder(path.parent).change(self.next_number(), (path.name, None))

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file or folder; this is atomic only within one folder."""
        node = self.names.find(old)
        if node is None:
            raise error(errno.ENOENT, old)
        source, target = self.names.folder(old.parent), self.names.folder(new.parent)
        replaced = target.entries.get(new.name)
        if isinstance(replaced, Folder) and replaced.entries:
            raise error(errno.ENOTEMPTY, new)
        if source is target:
            source.change(self.next_number(), (old.name, None), (new.name, node))
        else:
            number = self.next_number()
            target.change(number, (new.name, node))
            source.change(number, (old.name, None))
        if isinstance(replaced, Inode):
            self._free(len(replaced.blocks))

    def sync_folder(self, path: Path) -> None:
        """Make the names in a folder durable; may fail with EIO."""
        if self.fail_syncs:
            self.fail_syncs -= 1
            self.counts["failed syncs"] += 1
            raise error(errno.EIO, path)
        folder = self.names.folder(path)
        folder.sync()
        for parent, name, node in self.names.chain(path):
            parent.durable[name] = node

    # --- faults ---------------------------------------------------------------------------------

    def power_loss(self, loss: Loss, rng: Random) -> None:
        """Keep durable data and the part of the unsynced changes that `loss` selects."""
        files = self.names.files(durable=False)
        numbers = {op.number for _, inode in files for op in inode.log}
        numbers.update(op.number for folder in self.names.folders() for op in folder.log)
        cut = rng.choice(sorted(numbers)) if numbers else 0
        if loss is Loss.PREFIX and rng.random() < 0.1:
            cut = self.number + 1
        self.names.lose_power(loss, cut, rng)
        for _, inode in self.names.files(durable=True):
            inode.lose_power(loss, cut, rng)
        self.counts[f"power losses, {loss.value}"] += 1
        self.locks.clear()

    def drop_caches(self) -> None:
        """Drop all clean pages, including data lost by a failed sync."""
        for _, inode in self.names.files(durable=False):
            inode.drop_cache()

    def rot(self, wanted: Callable[[str], bool], rng: Random) -> tuple[str, int] | None:
        """Change a random byte, in the durable data and in the cache.

        Args:
            wanted: returns whether the file at a path may be changed.
            rng: random source for file and byte.

        Returns:
            (path, offset), or None if there is no such file.
        """
        found = [
            (path, inode)
            for path, inode in self.names.files(durable=True)
            if inode.platter.data and wanted(path)
        ]
        if not found:
            return None
        path, inode = rng.choice(found)
        offset = rng.randrange(min(len(inode.platter.data), max(inode.platter.length, 1)))
        self.rot_at(path, offset, rng.randrange(1, 256))
        return path, offset

    def rot_at(self, path: Path | str, offset: int, flip: int = 1) -> None:
        """Flip the bits `flip` of one byte, in the durable data and in the cache."""
        node = self.names.find(as_path(path), durable=True)
        assert isinstance(node, Inode)
        for image in (node.platter, node.cache):
            if offset < len(image.data):
                image.data[offset] ^= flip
        self.counts["rot"] += 1

    def wipe(self) -> None:
        """Replace the disk by an empty one."""
        self.names = Names()
        self.locks.clear()
        self.counts["wipes"] += 1

    # --- for invariants -------------------------------------------------------------------------

    def durable_files(self) -> list[str]:
        """Return the paths that are certain to survive a power loss."""
        return sorted(path for path, _ in self.names.files(durable=True))

    def durable_read(self, path: Path | str, offset: int, size: int) -> bytes | None:
        """Return bytes that are certain to survive a power loss; None if the file is not."""
        node = self.names.find(as_path(path), durable=True)
        return node.platter.read(offset, size) if isinstance(node, Inode) else None

    def durable_size(self, path: Path | str) -> int | None:
        """Return the durable length of a file; None if the file may not survive a power loss."""
        node = self.names.find(as_path(path), durable=True)
        return node.platter.length if isinstance(node, Inode) else None

    def unsynced_bytes(self) -> int:
        """Return the number of written bytes that are not durable."""
        files = self.names.files(durable=False)
        return sum(len(op.data or b"") for _, inode in files for op in inode.log)
