"""The free bytes that each kind of append must leave on a disk: its *floor*. No I/O.

A full disk recovers only through appends, so it first stops the kinds that help least. Acks,
offsets, deletions and elections are never stopped. The *working room* is the most that must be
copied before the oldest log file can be removed. Each floor is a share of the disk or a multiple of
the working room, whichever is greater, so the copies always fit.
"""

from typing import Final, NamedTuple

from ledgermq.broker.log.room import Append

from .disks import Disk

# The limits of `last_bytes`.
_LAST_SHARE, _MIN_LAST_BYTES, _MAX_LAST_BYTES = 1 / 256, 16 << 10, 64 << 20
# Files are removed when less than this multiple of the working room is free.
CLEANING_ROOM: Final = 17 / 8
# Retries leave the working room, and this further share of it.
RETRY_MARGIN: Final = 1 / 4
# What a message adds to the log when it is popped and acknowledged alone.
NOTE_BYTES: Final = 1024
# A parcel has this share of a log file, because the end of a file stays empty if none fits there.
PARCEL_SHARE: Final = 1 / 32
# The limits of a parcel's size. The headers of smaller parcels would add a tenth to each copy.
_MIN_PARCEL_BYTES, _MAX_PARCEL_BYTES = 4 << 10, 2 << 20


class Demands(NamedTuple):
    """What the last decision of the policy asks of the disks.

    Attributes:
        work: the working room, in bytes.
        reserved: further bytes that sends must leave.
        is_rationed: the oldest file must be removed, so pop notes must leave room for its copies.
        growth: what carrying all unread messages adds to the log. Sends and copies must leave it.
        is_jammed: waiting messages fill the log, so no removal would free anything before some of
            them are delivered. Deliveries then get the lower floor of pop notes.
    """

    work: int = 0
    reserved: int = 0
    is_rationed: bool = False
    growth: int = 0
    is_jammed: bool = False


def last_bytes(size: int, file_bytes: int) -> int:
    """Return the room for an election, the deletion of a group and the removal of a file."""
    return min(max(int(size * _LAST_SHARE), _MIN_LAST_BYTES), file_bytes, _MAX_LAST_BYTES)


def parcel_bytes(file_bytes: int) -> int:
    """Return the size at which a parcel is complete."""
    wanted = max(int(file_bytes * PARCEL_SHARE), min(_MIN_PARCEL_BYTES, file_bytes // 8))
    return min(_MAX_PARCEL_BYTES, wanted)


def floors(disk: Disk, demands: Demands, file_bytes: int) -> dict[Append, float]:
    """Return the free bytes that each kind needs; the percentages are those of the defaults."""
    limits, work, last = disk.limits, demands.work, last_bytes(disk.size, file_bytes)
    kept = last / 2 if work else 0  # even the copies of the working room leave these bytes
    rationed = max(limits.copies + last, kept + work * 9 / 8)
    notes = rationed if demands.is_rationed else 0
    sends = max(limits.full + demands.reserved, kept + work * 11 / 8)
    copies = max((3 * limits.copies + limits.full) / 4, kept + work * 10 / 8)
    if demands.is_jammed:
        copies = min(rationed, copies)
    return {
        Append.SEND: sends + demands.growth,  # 10%
        Append.COPY: copies + demands.growth,  # 4%
        Append.NOTE: max(notes, last / 2),  # 2%
        Append.RELEASE: max(notes and limits.copies / 2, last / 2),  # 1%
        Append.RESCUE: last / 2,
    }


def highest_taken(free: float, needed: dict[Append, float]) -> Append:
    """Return the highest kind that a disk takes; `needed` is a result of `floors`."""
    return next((kind for kind, floor in needed.items() if free >= floor), Append.RECOVERY)
