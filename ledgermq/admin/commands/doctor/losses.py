"""The findings and notes of `mqadmin doctor` about lost records, and a log that went back."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from ledgermq.base.errors import PeerError
from ledgermq.remoting.bodies.store_reports import StoreKind
from ledgermq.remoting.message.ids import host_offset_msg_id, pack_host

from .finding import Finding

_NOTES = {
    StoreKind.KNOWN_LOST_LOG: "The broker {address} has an older log, as an operator knows: {}.",
    StoreKind.ASIDE_FILES: "The broker {address} keeps log files that a bootstrap has given up, in"
    " {}. They take disk space until you remove them.",
    StoreKind.NEW_GROUP: "The broker group of {address} was founded {}.",
    StoreKind.POWER_LOSS: "The broker {address} started {}, after its machine went down. With"
    " ASYNC_FLUSH, the last messages are lost unless another node had them.",
    StoreKind.ASYNC_FLUSH: "The broker {address} has flushDiskType=ASYNC_FLUSH ({}), so a loss of"
    " power can lose acknowledged messages. To prevent that, remove the key and restart it.",
}


def findings(
    address: str, reports: Mapping[str, str], command: Callable[[str], str]
) -> Iterator[Finding]:
    """Yield a finding if a leader or master has a shorter log than the one before it."""
    if evidence := reports.get(StoreKind.LOST_LOG):
        yield Finding(
            f"the broker {address} lacks acknowledged data",
            "It has started with empty or older stores: a missing volume, another"
            " storePathRootDir, a snapshot of a disk, a promoted slave, or a loss of power",
            evidence,
            "If the newer stores exist, keep them, and see mqadmin help fencedMessages. Restart"
            " Java, Go and C++ consumers, which may skip new messages. This finding ends after an"
            f" hour, or with: {command(f'confirmLoss -b {address}')}",
        )


def lost_records(
    address: str, slaves: Sequence[str], reports: Mapping[str, str], command: Callable[[str], str]
) -> Iterator[Finding]:
    """Yield a finding if a master has given up damaged messages; `slaves` are addresses."""
    if not (evidence := reports.get(StoreKind.LOST_RECORDS)):
        return
    repair = "Check its disk, and send the lost messages again. This finding ends after an hour"
    if slaves:
        repair += f". The slave {' or '.join(slaves)} may have them, until it removes their file"
        with suppress(PeerError):  # an offset message id has no place for a hostname
            positions = map(int, reports.get(StoreKind.LOST_POSITIONS, "").split())
            if ids := ",".join(host_offset_msg_id(pack_host(slaves[0]), at) for at in positions):
                repair += f": {command(f'queryMsgById -i {ids}')}"
    yield Finding(
        f"the broker {address} has lost damaged messages",
        "Their records have repeatedly failed their checksums. Consumers and retention pass them",
        evidence,
        repair,
    )


def notes(reports: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
    """Yield sentences about what needs no repair; `reports` are by address and kind."""
    for address, found in reports.items():
        for kind, text in _NOTES.items():
            if kind in found:
                yield text.format(found[kind], address=address)
