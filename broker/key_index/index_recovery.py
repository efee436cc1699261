"""Decides which files of the key index are kept at a start.

The index can be rebuilt from the log, so every doubtful file is removed. The newest file loses at
least the entries of its last record, as not all keys of that record may have been written.

All functions may wait for the disk; call them in threads.
"""

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from ledgermq.base.errors import StorageError
from ledgermq.dledger.disk import Disk
from ledgermq.dledger.errors import DamagedError, DiskFullError

from .index_file import Header, IndexFile, Shape

log = logging.getLogger(__name__)

# yyyyMMddHHmmssSSS
NAME_CHARS = 17


class OpenedFile(NamedTuple):
    """A file of the index with its current header."""

    file: IndexFile
    header: Header


def open_files(folder: Path, disk: Disk, shape: Shape, *, trusted: bool) -> list[OpenedFile]:
    """Return the valid files, oldest first, and remove the others.

    Args:
        folder: folder of the index.
        disk: disk with the folder.
        shape: shape of each file.
        trusted: no write was lost. If False, the newest file is removed, because only the older
            ones are known to be synced.
    """
    paths = [folder / name for name in disk.names(folder) if _is_name(name)]
    if paths and not trusted:
        log.warning("%s: rebuilt from the log, as its last writes may be lost", paths[-1])
        disk.remove(paths.pop())
    files: list[OpenedFile] = []
    for at, path in enumerate(paths):
        file = IndexFile(path, disk, shape)
        try:
            header = file.header()
            if files and header.begin_pos < files[-1].header.end_pos:
                raise DamagedError(path, 0, "the file begins before the end of the previous one")
        except StorageError as e:
            remove_from(disk, paths[at:], str(e))
            break
        files.append(OpenedFile(file, header))
    return files


def _is_name(name: str) -> bool:
    return len(name) == NAME_CHARS and name.isascii() and name.isdigit()


def remove_from(disk: Disk, paths: Sequence[Path], reason: str) -> None:
    """Remove files, newest first, so that a kill leaves no gap between the others."""
    log.warning("%d file(s) of the key index are rebuilt from the log: %s", len(paths), reason)
    for path in reversed(paths):
        disk.remove(path)


def reopen_newest(disk: Disk, files: list[OpenedFile], begin_pos: int, end_pos: int) -> int | None:
    """Prepare the newest file for new entries.

    Args:
        disk: disk with the files.
        files: the files, oldest first; those without a record in the log are removed.
        begin_pos, end_pos: the bounds of the log, as physical offsets.

    Returns:
        The physical offset from which to index again; None: index the whole log.
    """
    while files:
        file, header = files[-1]
        position = min(end_pos, header.end_pos)
        try:
            count = file.first_from(position, header)
            if count > file.first_from(begin_pos, header):
                files[-1] = OpenedFile(file, file.cut(header, count))
                if position < end_pos:
                    return position
                # Cut the last record too: its exact store time is unknown, as entries have seconds.
                continue
        except (StorageError, DiskFullError) as e:
            remove_from(disk, [file.path], str(e))
        else:
            disk.remove(file.path)
        files.pop()
    return None
