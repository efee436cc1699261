"""The random id of a master's or slave's store, by which `backupStore --keep` finds its backups.

It is the name of an empty file, so it needs no room and cannot be half written.
"""

import logging
from pathlib import Path
from typing import Final

from ledgermq.dledger.disk import Disk
from ledgermq.dledger.host import Host

log = logging.getLogger(__name__)

_PREFIX: Final = "store-id-"


def read(root: Path, disk: Disk) -> str:
    """Return the id; "" if there is none, or a store that was copied over this one left two."""
    names = _names(root, disk)
    return names[0].removeprefix(_PREFIX) if len(names) == 1 else ""


def forget(root: Path, disk: Disk) -> None:
    """Remove the id; the next start creates another one."""
    for name in _names(root, disk):
        disk.remove(root / name)


def ensure(root: Path, log_folder: Path, host: Host) -> None:
    """Create an id unless the store has one and log files; call it before the log is opened."""
    disk = host.disk
    if read(root, disk) and any(map(str.isdigit, disk.names(log_folder))):
        return
    try:
        forget(root, disk)
        disk.close(disk.open(root / f"{_PREFIX}{host.new_id()}", create=True))
        disk.sync_folder(root)
    except OSError as e:
        log.warning("%s gets no id before the next start, so its backups all stay: %s", root, e)


def _names(root: Path, disk: Disk) -> list[str]:
    return [name for name in disk.names(root) if name.startswith(_PREFIX)]
