"""Keeps a node's catalog up to date with the archive, and rebuilds it when it is damaged."""

import asyncio
import logging
import sqlite3
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ledgermq.base.log_once import LogOnce
from ledgermq.base.tasks import cancel_all, gather, start_task, wait_up_to
from ledgermq.broker.log.history import ArchiveReadError
from ledgermq.broker.state.archive_state import ArchiveState
from ledgermq.broker.state.metadata import Metadata
from ledgermq.dledger.host import Host

from .catalog import Catalog, CatalogDamagedError
from .coverage import Coverage, Hole, rest_of
from .format import DamagedObjectError, Directory, decode_directory
from .names import Kind, Name, before_index, folder, parse_name
from .store import MissingError, ObjectStore, StoreError, list_all

log = logging.getLogger(__name__)

# Pause between rounds, and the shortest one while requests wait for a round.
_ROUND_S, _MIN_PAUSE_S = 5.0, 0.2
# Directories that a rebuild fetches at once.
_AT_ONCE: Final = 8
# These errors are the disk's. After all others the file is created again.
_DISK_ERRORS: Final = ("FULL", "IOERR", "CANTOPEN", "BUSY", "READONLY", "NOMEM", "PERM")


class CatalogKeeper:
    """Owns the catalog and its thread.

    Attributes:
        problems: hole's directory -> why the last round could not read it.
    """

    def __init__(self, store: ObjectStore, metadata: Metadata, path: Path, host: Host) -> None:
        """The file `path` is opened at its first use."""
        self.problems: dict[str, str] = {}
        self._store = store
        self._metadata = metadata
        self._path = path if host.has_real_files else None
        self._thread = host.threads(1, "catalog")
        # Only the thread uses it.
        self._catalog: Catalog | None = None
        self._is_wanted = asyncio.Event()
        self._has_advanced = asyncio.Event()
        self._once = LogOnce(log)
        self._tasks: list[asyncio.Task[None]] = []

    async def call[T](self, function: Callable[[Catalog], T]) -> T:
        """Call a function with the catalog, in its thread.

        Raises:
            ArchiveReadError: the disk has failed.
        """
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._call, function)

    def _call[T](self, function: Callable[[Catalog], T]) -> T:
        try:
            try:
                return function(self._opened())
            except (sqlite3.DatabaseError, CatalogDamagedError) as e:
                if any(kind in getattr(e, "sqlite_errorname", "") for kind in _DISK_ERRORS):
                    raise
                log.warning("%s is rebuilt from the archive: %s", self._path, e)
                self._remove()
                return function(self._opened())
        except (sqlite3.Error, OSError) as e:
            raise ArchiveReadError(f"the archive's catalog {self._path} failed: {e}") from e

    def _opened(self) -> Catalog:
        self._catalog = self._catalog or Catalog(self._path)
        return self._catalog

    def _close(self) -> None:
        catalog, self._catalog = self._catalog, None
        if catalog is not None:
            catalog.close()

    def _remove(self) -> None:
        self._close()
        if self._path is not None:
            for suffix in ("-wal", ""):
                Path(f"{self._path}{suffix}").unlink(missing_ok=True)

    async def reset(self) -> None:
        """Empty the catalog; the next round starts to rebuild it."""
        await self.call(lambda _catalog: self._remove())

    async def advanced(self) -> None:
        """Ask for a round, and wait until the catalog has changed or the round has ended."""
        self._is_wanted.set()
        await self._has_advanced.wait()

    def _announce(self) -> None:
        self._has_advanced.set()
        self._has_advanced = asyncio.Event()

    def start(self) -> None:
        """Update the catalog in rounds from now on."""
        self._tasks.append(start_task(self._run()))

    async def close(self) -> None:
        """Stop the rounds, and close the file."""
        await cancel_all(*self._tasks)
        await asyncio.get_running_loop().run_in_executor(self._thread, self._close)
        self._thread.shutdown(wait=True)

    async def _run(self) -> None:
        while True:
            self._is_wanted.clear()
            if (head := self._metadata.archive) is not None:
                await self._round(head)
            self._announce()
            await asyncio.sleep(_MIN_PAUSE_S)
            await wait_up_to(_ROUND_S, self._is_wanted.wait())

    async def _round(self, head: ArchiveState) -> None:
        """Read the directories in all holes, newest first, and remove expired pieces."""
        self.problems.clear()
        expired_pos = self._metadata.expiry.begin_pos
        try:
            while await self.call(lambda catalog: catalog.remove_expired(expired_pos)):
                pass
            while await self._step(head, expired_pos):
                self._announce()
        except ArchiveReadError as e:
            self.problems[""] = e.remark
        if problem := next(iter(self.problems.values()), ""):
            self._once.warning("the catalog of the archive is incomplete: %s", problem)
        else:
            self._once.reset()

    async def _step(self, head: ArchiveState, expired_pos: int) -> bool:
        """Work on the newest hole that has not failed in this round; False: there is none."""
        stored = await self.call(lambda catalog: catalog.coverage)
        if stored.generation not in ("", head.generation):
            await self.reset()
            return True
        coverage = stored.up_to(head).without_expired(expired_pos)
        hole = next((h for h in reversed(coverage.holes) if h.directory not in self.problems), None)
        if hole is None:
            return False
        try:
            directories, rest = await self._read(hole, expired_pos)
        except StoreError as e:
            raise ArchiveReadError(str(e)) from e
        await self.call(lambda c: _add(c, stored, directories, coverage.replacing(hole, *rest)))
        return True

    async def _read(self, hole: Hole, expired_pos: int) -> tuple[dict[str, Directory], list[Hole]]:
        """Return the newest directories of a hole, and what is left of it.

        A listing only suggests what to fetch at once: it also has the orphans of deposed leaders.
        """
        names = [hole.directory, *await self._listed_before(hole)]
        fetched = dict(zip(names, await gather(*map(self._fetch, names)), strict=True))
        found: dict[str, Directory] = {}
        rest = [hole]
        while rest and rest[0].end_pos > expired_pos and rest[0].directory in fetched:
            name = rest[0].directory
            directory = fetched.pop(name)
            if isinstance(directory, Directory):
                found[name], rest = directory, rest_of(rest[0], directory)
            elif found:
                break
            elif isinstance(directory, MissingError | DamagedObjectError):
                self.problems[name] = str(directory)
                return {}, _around_damage(hole, names[1:])
            else:
                raise directory
        return found, rest

    async def _fetch(self, name: str) -> Directory | StoreError | DamagedObjectError:
        try:
            return decode_directory(name, await self._store.get(name))
        except (StoreError, DamagedObjectError) as e:
            return e

    async def _listed_before(self, hole: Hole) -> list[str]:
        """Return the last few directories in a hole that start before its newest one."""
        top = hole.name
        names = deque[str](maxlen=_AT_ONCE - 1)
        start, width = top.first_index, (top.last_index - top.first_index + 1) * _AT_ONCE
        while not names and start > hole.first_index:
            start, width = max(start - width, hole.first_index), width * _AT_ONCE
            after = before_index(top.generation, Kind.DIRECTORY, start)
            end = before_index(top.generation, Kind.DIRECTORY, top.first_index)
            async for listed in list_all(
                self._store, folder(top.generation, Kind.DIRECTORY), after
            ):
                if listed.name >= end:
                    break
                names.append(listed.name)
        return list(names)


def _add(
    catalog: Catalog, expected: Coverage, directories: dict[str, Directory], coverage: Coverage
) -> None:
    if catalog.coverage == expected:  # else the catalog was emptied meanwhile
        catalog.add(directories, coverage)


def _around_damage(hole: Hole, listed: list[str]) -> list[Hole]:
    """Split off a directory that cannot be read, if the listing shows its only predecessor."""
    first_index = hole.name.first_index
    parsed: list[Name] = [name for name in map(parse_name, listed) if name is not None]
    before = [name for name in parsed if name.last_index + 1 == first_index]
    if len(before) != 1:
        return [hole]
    older = Hole(str(before[0]), hole.first_index, hole.end_pos)
    return [older, Hole(hole.directory, first_index, hole.end_pos)]
