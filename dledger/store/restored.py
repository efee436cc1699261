"""Marks a store that is filled from an archive, by the name of an empty file.

The file is `restoring` until the store is complete, and then `restored-<term>`. Entries up to that
term were written by the group that made the archive, which may still run. A store from a backup has
these files too if it is restored for other members.

A store from an archive or a backup has the file `replaces` if the operator has given up that group.
"""

from pathlib import Path

from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.ids import NONE
from ledgermq.dledger.names import NODE_NAMES, Names

from .segments import translated_errors

RESTORING = "restoring"
_RESTORED = "restored-"
REPLACES = "replaces"


def begin_restore(folder: Path, disk: Disk) -> None:
    """Keep a node from opening the store."""
    disk.close(disk.open(folder / RESTORING, create=True))
    disk.sync_folder(folder)


def mark_as_replacement(folder: Path, disk: Disk) -> None:
    """Let the first leader of the restored stores fence the stores of the old group."""
    disk.close(disk.open(folder / REPLACES, create=True))
    disk.sync_folder(folder)


def finish_restore(folder: Path, disk: Disk, term: int) -> None:
    """Declare the store complete; all its files must be on disk."""
    disk.rename(folder / RESTORING, folder / f"{_RESTORED}{term}")
    disk.sync_folder(folder)


def restored_term(folder: Path, disk: Disk, names: Names = NODE_NAMES) -> int:
    """Return the term of `finish_restore`; NONE for any other store.

    Raises:
        CallerError: the restore is not complete.
    """
    with translated_errors(folder, "read"):
        files = disk.names(folder)
    if RESTORING in files:
        raise CallerError(
            f"the restore of {folder} is not complete. {names.restore} the backup"
            " into an empty folder"
        )
    terms = (name.removeprefix(_RESTORED) for name in files if name.startswith(_RESTORED))
    return max(map(int, filter(str.isdecimal, terms)), default=NONE)
