"""What each node of a broker group may use of its disk. No I/O.

A node's *space* is its log plus its part of the free bytes. Appends and removals do not change it,
so a report is still right when it is late.
"""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple, Self

from ledgermq.broker.config.fields import BrokerConfig

from .limits import DiskLimits, DiskUse

_REPORT: Final = struct.Struct(">6Q?Q")


class Measured(NamedTuple):
    """What a node has measured; a follower sends it to its leader with each heartbeat reply.

    Attributes:
        size, free, device: of the file system; see `DiskUse`.
        begin_pos, end_pos: the bounds of the log files that take space there.
        unfreed: the bytes that the file system still uses for removed files.
        is_futile: further removals would free nothing either.
        spare: the size of the spare file; no log file is removed to make room for it.
    """

    size: int
    free: int
    device: int
    begin_pos: int
    end_pos: int
    unfreed: int = 0
    is_futile: bool = False
    spare: int = 0

    def encode(self) -> bytes:
        """Return the bytes for a heartbeat reply."""
        return _REPORT.pack(*self)

    @classmethod
    def decode(cls, data: bytes) -> Self | None:
        """Return a follower's report; None: it has sent none. Later fields are ignored."""
        return cls(*_REPORT.unpack_from(data)) if len(data) >= _REPORT.size else None


class Disk(NamedTuple):
    """One node's part of a disk, in bytes.

    Attributes:
        limits: its part of the disk's limits.
        begin_pos, unfreed, is_futile, device: see `Measured`.
        is_up: the node responds, so it counts in a majority.
        votes: a majority may need the node, even if it is not up now.
    """

    size: int
    space: int
    limits: DiskLimits
    begin_pos: int = 0
    unfreed: int = 0
    is_futile: bool = False
    is_up: bool = True
    device: int = 0
    votes: bool = True


def divide(config: BrokerConfig, reports: Sequence[Measured]) -> list[Disk]:
    """Return each node's part of its disk. The first report of a shared disk must be the newest."""
    file_bytes, disks = config.mapped_file_size_commit_log, []
    for own in reports:
        sharers = [one for one in reports if one.device == own.device] if own.device else [own]
        last, count = sharers[0], len(sharers)
        # A log that was measured earlier has grown since, but by less than a file.
        ends = (min(last.end_pos, one.end_pos + file_bytes) for one in sharers)
        logs = sum(max(end - one.begin_pos, 0) for end, one in zip(ends, sharers, strict=True))
        limits = DiskLimits.of(config, DiskUse(last.size, 0))
        limits = DiskLimits(*(limit // count for limit in limits))
        limits = limits._replace(forced=limits.forced - own.spare)
        space = (last.free + logs) // count
        disk = Disk(last.size // count, space, limits, own.begin_pos, own.unfreed, own.is_futile)
        disks.append(disk._replace(device=own.device))
    return disks


def without_other_files(disks: Sequence[Disk]) -> list[Disk]:
    """Return the disks as if each had only the other and unfreed files that all up nodes have."""
    up, found = [disk for disk in disks if disk.is_up], []
    common = min(max(disk.size - disk.space, 0) for disk in up)
    lasting = min(max(disk.size - disk.space - disk.unfreed, 0) for disk in up)
    for disk in disks:
        space = max(disk.size - common, disk.space)
        unfreed = min(disk.unfreed, max(disk.size - lasting - space, 0))
        found.append(disk._replace(space=space, unfreed=unfreed, is_futile=False))
    return found


def of_majority[T: float](values: Sequence[T], quorum: int) -> T:
    """Return the value that a majority reaches; the lowest one if fewer nodes respond."""
    return sorted(values, reverse=True)[:quorum][-1]
