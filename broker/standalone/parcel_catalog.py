"""The catalog of a log that no other node repairs."""

from contextlib import suppress
from pathlib import Path
from typing import override

from ledgermq.broker.log.reader import Dispatched, RecordSource
from ledgermq.broker.retention.parcels.catalog import Catalog, LogView
from ledgermq.dledger.disk import Disk, replace_file


class StandaloneCatalog(Catalog):
    """Remembers damage in the empty file `marker`.

    The hole that a damaged parcel leaves in a queue outlasts that parcel, and the messages before
    the hole may be unread.
    """

    def __init__(
        self, source: RecordSource, dispatched: Dispatched, view: LogView, marker: Path, disk: Disk
    ) -> None:
        super().__init__(source, dispatched, view)
        self._marker, self._disk = marker, disk
        self._is_marked = disk.exists(marker)

    @property
    @override
    def has_damage(self) -> bool:
        if not self._is_marked and super().has_damage:
            with suppress(OSError):  # the next call tries again
                replace_file(self._disk, self._marker, b"")
                self._is_marked = True
        return self._is_marked or super().has_damage
