"""The mark of a follower that has removed log files before it had the record of that decision.

Such a log lacks the entries that the leader has copied out of those files (docs/adr/0002, "A
follower without room"). The mark is an empty file, which needs no block of the full disk.
"""

from pathlib import Path
from typing import Final

from ledgermq.dledger.disk import Disk

from .segments import translated_errors

_NAME: Final = "removed-early"


class EarlyRemoval:
    """The mark of one store.

    Attributes:
        is_marked: the file exists.
    """

    def __init__(self, folder: Path, disk: Disk) -> None:
        self._path, self._disk = folder / _NAME, disk
        self.is_marked = disk.exists(self._path)

    def save(self, *, is_marked: bool) -> None:
        """Create or remove the file; that is on disk when this returns.

        Raises:
            DiskFullError, StorageError: it cannot be changed.
        """
        if is_marked == self.is_marked:
            return
        with translated_errors(self._path, "write"):
            if is_marked:
                self._disk.close(self._disk.open(self._path, create=True))
            else:
                self._disk.remove(self._path)
            self.is_marked = is_marked
            self._disk.sync_folder(self._path.parent)
