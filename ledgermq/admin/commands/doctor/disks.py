"""The findings of `mqadmin doctor` about the disk of a broker."""

from collections.abc import Callable, Iterator, Mapping

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.remoting.bodies.route import DiskState
from ledgermq.remoting.bodies.store_reports import StoreKind

from .finding import Finding


def findings(
    address: str, status: BrokerStatus, reports: Mapping[str, str], command: Callable[[str], str]
) -> Iterator[Finding]:
    """Yield findings if the disk is full or nearly full; `reports` are those of its store."""
    if unfreed := reports.get(StoreKind.UNFREED_SPACE):
        yield Finding(
            f"removing log files frees no space on the disk of the broker {address}",
            "Probably a snapshot of the file system, or a reflink copy of the store, keeps their"
            " blocks. The broker now removes only expired files, and may soon refuse sends",
            unfreed,
            "Delete the snapshots or the copy, or enlarge the disk. The broker continues by itself",
        )
    if (error := reports.get(StoreKind.FAILED_APPEND)) and not status.disk_refusal:
        yield Finding(
            f"the disk of the broker {address} has refused an append within the last minute",
            "It has free bytes, so it probably has no free inodes, or a quota is exhausted",
            error,
            "Look at that folder with df -i and quota, and remove other programs' files",
        )
    shorten = "Enlarge the disk, remove other files from it, or keep messages for a day only: "
    shorten += command(f"updateBrokerConfig -b {address} -k fileReservedTime -v 24")
    if status.disk_refusal:
        yield Finding(
            f"the disk of the broker {address} is full, so it refuses sends",
            "A log file stays if it is the last one, if it has unread messages or waiting ones that"
            " cannot be copied, or if it is young and cleanFileForciblyEnable is false",
            status.disk_refusal,
            shorten,
        )
    elif status.disk_state != DiskState.FINE:
        yield Finding(
            f"the disk of the broker {address} is nearly full",
            "By default, the oldest messages are removed from 85 % on. If they are unread, sends to"
            " their topic are refused instead, and all sends at 90 %. diskSpaceEnoughFreeBytes"
            " moves these limits on a large disk",
            f"{status.disk_used or 0:.0%} used. {status.disk_capacity}".rstrip(". "),
            shorten,
        )
