"""What broker groups on one disk tell each other through the name servers. No I/O.

Each leader sees the log of a *neighbour* only as other files. But a neighbour removes its read
messages when the disk needs room, and it needs a working room at the same time.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from .disks import Disk

_ENTRY: Final = re.compile(r"(\d{1,20}):(\d{1,20}):(\d{1,20});")


class Neighbour(NamedTuple):
    """Bytes of the logs on one disk.

    Attributes:
        removable: what they give up when the disk needs room.
        work: their working room.
    """

    removable: int = 0
    work: int = 0


def encode(own: Neighbour, disks: Sequence[Disk]) -> str:
    """Return the report of a broker group: `own` once for each node with a known device."""
    devices = (disk.device for disk in disks if disk.device and disk.is_up)
    return "".join(f"{device}:{own.removable}:{own.work};" for device in devices)


def decode(reports: str) -> dict[int, Neighbour]:
    """Return the sums of joined reports, by device."""
    sums: dict[int, Neighbour] = {}
    for entry in _ENTRY.findall(reports):
        device, removable, work = map(int, entry)
        before = sums.get(device, Neighbour())
        sums[device] = Neighbour(before.removable + removable, before.work + work)
    return sums


def parts(neighbours: Mapping[int, Neighbour], disks: Iterable[Disk]) -> list[Neighbour]:
    """Return the part of each node; the nodes on one disk divide it."""
    devices = [disk.device for disk in disks]
    return [
        Neighbour(*(size // devices.count(device) for size in neighbours.get(device, ())))
        for device in devices
    ]
