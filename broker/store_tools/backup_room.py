"""Keeps a backup from filling a disk of the store that it copies."""

import os
from collections.abc import Iterable
from pathlib import Path

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.retention.room.gauge import read_disks
from ledgermq.broker.retention.room.limits import DiskLimits, bytes_text
from ledgermq.dledger.errors import CallerError


def require_room(config: BrokerConfig, target: Path, sizes: Iterable[int]) -> None:
    """Check new files in the folder `target`; `sizes` is read only if the store shares its disk.

    Raises:
        CallerError: the broker would then remove young log files, or refuse sends.
    """
    shared = [f for f in config.folders_on_disk if f.exists() and _takes_room_of(f, target)]
    if not shared:
        return
    size = sum(sizes)
    for use in read_disks("", *shared):
        limits = DiskLimits.of(config, use)
        if size > (room := max(use.free - max(limits.forced, limits.full), 0)):
            raise CallerError(
                f"{target} is on the disk of the store, which has {bytes_text(room)} left before"
                f" its cleaning limit (diskSpaceCleanForciblyRatio). The backup needs"
                f" {bytes_text(size)}, so the broker would remove messages early or refuse sends."
                " Name a folder on another disk, or free some space"
            )


def _takes_room_of(folder: Path, target: Path) -> bool:
    """Return whether files in `target` reduce the free space of `folder`."""
    before, other, after = map(_counts, (folder, target, folder))
    if folder.stat().st_dev == target.stat().st_dev:
        # A smaller size is the folder's own quota, against which `target` does not count.
        return after[0] >= other[0]
    # Subvolumes of btrfs and the layers of overlayfs have their own device numbers, but report
    # the counts of one file system. A running broker may write between the measurements.
    return all(min(a, b) <= n <= max(a, b) for a, n, b in zip(before, other, after, strict=True))


def _counts(folder: Path) -> tuple[int, int, int, int]:
    """Return all blocks of a folder's file system, the free ones, and the same for its inodes."""
    found = os.statvfs(folder)
    return found.f_blocks, found.f_bfree, found.f_files, found.f_ffree
