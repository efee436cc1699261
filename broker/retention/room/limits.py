"""The free space below which each rule for a filling disk applies. No I/O.

Each limit is a percentage of the disk. `diskSpaceEnoughFreeBytes` lowers it to a share of that key,
unless the configuration sets the percentage itself.
"""

import math
from typing import Final, NamedTuple, Self

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.dledger.raft.disks import DiskReport

# Above this percentage, a disk takes only offsets, snapshots and what frees the oldest file.
COPY_PERCENT: Final = 98
# Shares of `diskSpaceEnoughFreeBytes`. With 6 GiB, three nodes on one disk can each copy a log file
# between the last two limits.
_FORCED, _FULL, _COPIES = 5 / 6, 2 / 3, 1 / 12


class DiskUse(NamedTuple):
    """Bytes of a file system, as `df` counts them: `free` omits what is `reserved` for root.

    `device` is equal for the nodes that share the file system; 0: it is not known.
    """

    used: int
    free: int
    reserved: int = 0
    device: int = 0

    @property
    def unused(self) -> int:
        """The bytes that no file takes. A removal raises them even while `free` stays at 0."""
        return self.free + self.reserved

    @property
    def size(self) -> int:
        """All bytes; at least 1."""
        return max(self.used + self.free, 1)

    @property
    def ratio(self) -> float:
        """The used share, 0 to 1."""
        return self.used / self.size


class DiskLimits(NamedTuple):
    """The limits of one disk, each as a number of free bytes.

    Attributes:
        low: below it, expired files are removed at any hour.
        forced: below it, files of any age are removed, if `cleanFileForciblyEnable` allows it.
        full: below it, sends are refused.
        copies: below it, the rest is for the appends that free the oldest file.
    """

    low: int
    forced: int
    full: int
    copies: int

    @classmethod
    def of(cls, config: BrokerConfig, use: DiskUse) -> Self:
        """Return the limits of one disk."""
        enough = config.disk_space_enough_free_bytes or math.inf

        def limit(percent: int, share: float) -> int:
            return int(min(use.size * (100 - percent) // 100, enough * share))

        def of_key(field: str, share: float) -> int:
            return limit(getattr(config, field), math.inf if field in config.sources else share)

        return cls(
            of_key("disk_max_used_percent", 1),
            of_key("disk_space_clean_forcibly_percent", _FORCED),
            of_key("disk_space_warning_level_percent", _FULL),
            limit(COPY_PERCENT, _COPIES),
        )


def report_of(config: BrokerConfig, use: DiskUse, limits: DiskLimits, unfreed: int) -> DiskReport:
    """Return the report by which Raft chooses a leader; `unfreed` bytes of removed files are used.

    The percentage is rounded up, and exceeds a configured one only if the disk has passed that
    limit.
    """
    forced = config.disk_space_clean_forcibly_percent
    if use.free < limits.full:
        return DiskReport(is_full=True, is_unfreed=unfreed > 0, percent=100)
    use = DiskUse(use.used - unfreed, use.free + unfreed)
    if use.free < limits.forced:
        return DiskReport(percent=forced + math.ceil(100 * (limits.forced - use.free) / use.size))
    highest = forced if use.free < limits.low else min(forced, config.disk_max_used_percent)
    return DiskReport(percent=min(math.ceil(100 * use.used / use.size), highest))


def full_text(config: BrokerConfig, use: DiskUse) -> str:
    """Return why a full disk takes no message, and the remedy."""
    percent, limit = config.disk_space_warning_level_percent, DiskLimits.of(config, use).full
    state = f"the broker's disk is {use.ratio:.1%} full ({bytes_text(use.free)} free)"
    if limit < use.size * (100 - percent) // 100:
        rule = f"below {bytes_text(limit)} free (2/3 of diskSpaceEnoughFreeBytes)"
        change = "lower that key"
    else:
        rule = f"above {percent}% (diskSpaceWarningLevelRatio)"
        change = "set diskSpaceEnoughFreeBytes to less than the free space"
        if "disk_space_warning_level_percent" in config.sources:
            change += " and remove the percentages from the configuration"
    return f"{state}, and {rule} no message is taken. Free some space there, or {change}"


def bytes_text(count: int) -> str:
    """Format a size as upstream does: 512 B, 1.5 GiB."""
    size, units = float(count), ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]
    if count < 1024:
        return f"{count} B"
    while size >= 1024 and units:
        size, unit = size / 1024, units.pop(0)
    return f"{size:.1f} {unit}"
