"""Finds the generations of a group in an archive and reads their objects, without a broker."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from ledgermq.base.errors import CallerError

from .folder_store import UnmarkedError
from .format import (
    DamagedObjectError,
    Directory,
    Manifest,
    Tail,
    decode_directory,
    decode_manifest,
    decode_tail,
)
from .names import Kind, Name, before_index, escape, folder, manifest_name, parse_name, unescape
from .pieces import join_piece
from .restore_points import RestorePoints
from .store import PAGE, Listed, MissingError, ObjectStore, UnavailableError

_RETRY_PAUSES_S: Final = (0.1, 0.5, 1, 2, 4, 8)
_ID: Final = re.compile(r"[0-9]{13}-[0-9a-f]{16}")


class ArchiveReader:
    """Reads an archive. It retries, so that a short outage does not end a long restore.

    The methods raise `StoreError`, and those that decode raise `DamagedObjectError` too.
    """

    def __init__(self, store: ObjectStore) -> None:
        self.place = store.place
        self._store = store

    async def get(self, name: str) -> bytes:
        """Return an object."""
        return await _with_retries(lambda: self._store.get(name))

    async def get_range(self, name: str, start: int, end: int) -> bytes:
        """Return a part of an object."""
        return await _with_retries(lambda: self._store.get_range(name, start, end))

    async def _list(self, prefix: str, after: str, limit: int) -> list[Listed]:
        return await _with_retries(lambda: self._store.list(prefix, after, limit))

    async def names(self, generation: str, kind: Kind, first_index: int = 0) -> list[Name]:
        """Return a generation's objects of one kind from `first_index` on, in log order."""
        found: list[Name] = []
        after = before_index(generation, kind, first_index)
        while page := await self._list(folder(generation, kind), after, PAGE):
            found += filter(None, (parse_name(listed.name) for listed in page))
            after = page[-1].name
        return found

    async def generations(self, group: str) -> list[str]:
        """Return the generations below the prefix of a group, oldest first.

        One that has only a manifest is left out: its leader was deposed before it could start it.

        Raises:
            CallerError: there is none.
        """
        found = [name for name in await self._generations(group) if name.startswith(f"{group}/")]
        if not found:
            raise CallerError(
                f"{self.place} has no archive below {group}/. Check the bucket or folder,"
                " brokerClusterName and brokerName"
            )
        return found

    async def _generations(self, group: str) -> list[str]:
        found = (f"{group}/{name}" for name in await self._folders(group) if _ID.fullmatch(name))
        return [await self._as_written(name) for name in found if await self._has_content(name)]

    async def _as_written(self, generation: str) -> str:
        """Where a file system ignores case, a folder may have the generations of several groups."""
        with suppress(MissingError, DamagedObjectError):  # reported when the generation is used
            return (await self.manifest(generation)).generation
        return generation

    async def broker_names(self, cluster: str) -> list[str]:
        """Return the broker groups of a cluster that have a generation."""
        parent = escape(cluster)
        groups = [f"{parent}/{name}" for name in await self._folders(parent)]
        found = [name.split("/") for group in groups for name in await self._generations(group)]
        return list(dict.fromkeys(unescape(name) for own, name, _ in found if own == parent))

    async def _folders(self, parent: str) -> list[str]:
        found: dict[str, None] = {}
        prefix, after = f"{parent}/", ""
        while page := await self._list(prefix, after, 1):
            name, slash, _ = page[0].name.removeprefix(prefix).partition("/")
            if slash:
                found[name] = None
            # Skip the whole folder. Not with name + "0": that may be the next folder's marker.
            after = max(page[0].name, f"{prefix}{name}/~" if slash else "")
        return list(found)

    async def _has_content(self, generation: str) -> bool:
        listed = await self._list(f"{generation}/", "", 2)
        return any(found.name != manifest_name(generation) for found in listed)

    async def manifest(self, generation: str) -> Manifest:
        """Return the manifest of a generation."""
        name = manifest_name(generation)
        return decode_manifest(name, await self.get(name))

    async def restore_points(self, manifest: Manifest) -> RestorePoints:
        """List a generation's snapshots, and the parts of the log that they need.

        Raises:
            CallerError: it has no snapshot.
        """
        snapshots = await self.names(manifest.generation, Kind.SNAPSHOT)
        if not snapshots:
            raise CallerError(f"{self.place}/{manifest.generation} has no snapshot yet")
        first_index = min(snapshot.first_index for snapshot in snapshots)
        return RestorePoints(snapshots, await self.parts(manifest, first_index))

    async def parts(self, manifest: Manifest, first_index: int) -> list[Name]:
        """Return the tails and the directories from `first_index` on."""
        # In this order: a running group deletes a tail only after it has put the directory.
        tails = await self.names(manifest.generation, Kind.TAIL, first_index)
        return tails + await self.directories(manifest, first_index)

    async def directories(self, manifest: Manifest, first_index: int) -> list[Name]:
        """Return the directories from `first_index` on, with those inherited from ancestors."""
        found = await self.names(manifest.generation, Kind.DIRECTORY, first_index)
        seen = {manifest.generation}
        while (last := parse_name(manifest.previous)) and last.last_index >= first_index:
            if last.generation in seen:
                break
            seen.add(last.generation)
            # The later ones belong to the group that went on with the ancestor.
            inherited = await self.names(last.generation, Kind.DIRECTORY, first_index)
            found += (name for name in inherited if name.last_index <= last.last_index)
            try:
                manifest = await self.manifest(last.generation)
            except MissingError:  # an operator has deleted that generation
                break
        return found

    async def directory(self, name: Name) -> Directory:
        """Return a directory."""
        return decode_directory(str(name), await self.get(str(name)))

    async def entries(self, name: Name) -> Tail:
        """Return the entries of a tail, or of the piece that a directory describes."""
        if name.kind is Kind.TAIL:
            return decode_tail(str(name), await self.get(str(name)))
        directory = await self.directory(name)
        objects = {data.name: await self.get(data.name) for data in directory.objects}
        return Tail(directory.span, join_piece(directory, objects))


async def _with_retries[T](call: Callable[[], Awaitable[T]]) -> T:
    for pause_s in _RETRY_PAUSES_S:
        try:
            return await call()
        except UnmarkedError:
            raise
        except UnavailableError:
            await asyncio.sleep(pause_s)
    return await call()
