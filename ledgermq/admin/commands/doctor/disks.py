"""The findings of `mqadmin doctor` about the disk of a broker."""

from collections.abc import Iterator, Mapping

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.remoting.bodies.route import NEARLY_FULL_RATIO, DiskState
from ledgermq.remoting.bodies.store_reports import StoreKind

from .finding import Finding


def findings(address: str, status: BrokerStatus, reports: Mapping[str, str]) -> Iterator[Finding]:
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
    if status.refused_topics and (status.disk_used or 0) < NEARLY_FULL_RATIO:
        return  # the disk has room, and the findings about those topics say more
    if status.disk_refusal:
        yield Finding(
            f"the disk of the broker {address} is full, so it refuses sends",
            "Young unread messages, delayed ones or other files have taken its room, or"
            " cleanFileForciblyEnable is false",
            status.disk_refusal,
            "Enlarge the disk, remove other files from it, or take a way out that the error names",
        )
    elif status.disk_state != DiskState.FINE:
        yield Finding(
            f"the disk of the broker {address} is nearly full",
            "By default, read messages go early from 85 % on, and so do unread ones that are older"
            " than fileReservedTime. At 90 %, all sends are refused. diskSpaceEnoughFreeBytes moves"
            " these limits on a large disk",
            f"{status.disk_used or 0:.0%} used. {status.disk_capacity}".rstrip(". "),
            "Enlarge the disk, or remove other files from it",
        )
