"""Files in config/: rewritten when their table has changed; `.bak` holds the version before."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ledgermq.base import budget
from ledgermq.base.single_flight import SingleFlight
from ledgermq.dledger.disk import Disk, ensure_folder, replace_file
from ledgermq.dledger.store.segments import translated_error
from ledgermq.remoting.bodies.group import ConsumerOffsetTable

from . import config_json
from .hidden_rows import PRIVATE, SHOWN
from .metadata import Metadata
from .offset_keys import only


class TableFile:
    """Saves a table in a thread; one save at a time.

    After a crash the newest saved version is in the file or, between two renames, in `.bak`.

    Attributes:
        more: fields that the file has besides those of the table; see `config_json.pretty`.
        saved: version of the table in the file; None: unknown, or another program wrote it.
        size: bytes of the file if it was written since the start, else 0.
    """

    def __init__(
        self,
        path: Path,
        disk: Disk,
        threads: Executor | None,
        *,
        version: Callable[[], object],
        table: Callable[[], object],
    ) -> None:
        """Nothing is written yet.

        Args:
            path: the path of the file; a missing folder is created.
            disk: file system of the path.
            threads: runs the writes; None: the event loop's default executor.
            version: returns another value whenever the table has changed.
            table: returns a copy of the table, for `config_json.pretty`.
        """
        self.path = path
        self.more: dict[str, dict[str, Any]] = {}
        self._disk = disk
        self._threads = threads
        self._version = version
        self._table = table
        self.saved: object = None
        self.size = 0
        # The file is unreadable and must not replace the backup.
        self._is_broken = False
        self._saves = SingleFlight(self._save)

    @property
    def backup(self) -> Path:
        """The file with the version before."""
        return self.path.with_name(self.path.name + ".bak")

    def use_backup(self) -> None:
        """Keep the backup at the next save, because the file is unreadable."""
        self._is_broken = True

    def loaded(self) -> None:
        """Note that the table was read from the file; one from the backup is saved again."""
        if not self._is_broken:
            self.saved = self._version()

    async def save(self) -> None:
        """Write the current table, or a later one, to disk, unless the file has it.

        Raises:
            DiskFullError: the file is unchanged.
            StorageError: the disk failed; the file or the backup has the version before.
        """
        if not self._saves.is_idle or self.saved != self._version():
            await self._saves.run()

    async def _save(self) -> None:
        version = self._version()
        if version == self.saved:
            return
        # Not in the thread, which would hold the GIL.
        data = await budget.join(config_json.pretty_parts(self._table(), self.more))
        await asyncio.get_running_loop().run_in_executor(self._threads, self._write, data)
        self.saved, self.size = version, len(data)

    def _write(self, data: bytes) -> None:
        fresh = self.path.with_name(self.path.name + ".new")
        try:
            if not self._disk.exists(self.path.parent):
                ensure_folder(self._disk, self.path.parent)
            replace_file(self._disk, fresh, data)
            if self._disk.exists(self.path) and not self._is_broken:
                self._disk.rename(self.path, self.backup)
            self._disk.rename(fresh, self.path)
            self._is_broken = False
            self._disk.sync_folder(self.path.parent)
        except OSError as e:
            # The unfinished file would waste disk space.
            with suppress(OSError):
                self._disk.remove(fresh.with_name(fresh.name + ".tmp"))
            raise translated_error(e, self.path) from e


class MetadataFiles(NamedTuple):
    """The three files of the metadata."""

    topics: TableFile
    groups: TableFile
    offsets: TableFile


def metadata_files(
    folder: Path, metadata: Metadata, disk: Disk, threads: Executor | None
) -> MetadataFiles:
    """The files of topics, groups and offsets, under upstream's names; see `TableFile`."""
    m = metadata

    def file(name: str, version: Callable[[], object], table: Callable[[], object]) -> TableFile:
        return TableFile(folder / name, disk, threads, version=version, table=table)

    def offset_table() -> ConsumerOffsetTable:
        rows: Any = only(SHOWN, m.offset_rows())  # `pretty` reads them one by one
        hidden: Any = only(PRIVATE, m.offset_rows())
        version = m.version_of(m.offset_version)
        return ConsumerOffsetTable(offset_table=rows, lmq_rows=hidden, data_version=version)

    return MetadataFiles(
        file("topics.json", lambda: m.topic_version, m.topic_table),
        file("subscriptionGroup.json", lambda: m.group_version, m.group_table),
        file(
            "consumerOffset.json",
            # Deleting a topic or a group removes its offsets too.
            lambda: (m.offset_version, m.topic_version, m.group_version),
            offset_table,
        ),
    )
