"""Uploads a lost object of a piece again, from the entries that the local log still has.

A name determines the content of its object, so only an object with the same name is uploaded. The
store must have another object of the piece. Otherwise it may be an old copy of the real store, and
uploads into it would be missing when the real one returns.
"""

import logging
from collections import deque
from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from ledgermq.dledger.server import LogServer

from . import names
from .format import Directory, Encoded, decode_manifest, encode_directory
from .local_log import LocalLog
from .names import Kind, Name
from .store import ObjectStore, list_all

log = logging.getLogger(__name__)

# So many directories before a lost one are tried as its predecessor; deposed leaders leave some.
_PREDECESSORS: Final = 16


class Repair:
    """Call it only for the group's own generation. It raises `StoreError` and `LedgerMQError`."""

    def __init__(
        self,
        log_server: LogServer,
        store: ObjectStore,
        local: LocalLog,
        hours_of: Callable[[str], int],
    ) -> None:
        """`hours_of` returns the present retention class of a topic."""
        self._log = log_server
        self._store = store
        self._local = local
        self._hours_of = hours_of

    async def data(self, generation: str, directory: Directory, lost: Collection[str]) -> bool:
        """Upload these data objects of a piece; return whether that was possible."""
        span = directory.span
        if span.first_index < self._log.begin.index:
            return False
        hours = {block.topic: data.hours for data in directory.objects for block in data.blocks}
        piece = await self._local.piece_again(
            generation, span.first_index, span.last.index, lambda topic: hours.get(topic, 0)
        )
        found = [encoded for encoded in piece.objects if encoded.name in lost]
        for encoded in found:
            await self._put(encoded)
        return len(found) == len(lost)

    async def directory(self, name: Name) -> bool:
        """Upload a directory; return whether that was possible.

        It is not if a topic in the piece has got another retention time since.
        """
        if name.first_index < self._log.begin.index or not await self._has_data(name):
            return False
        piece = await self._local.piece_again(
            name.generation, name.first_index, name.last_index, self._hours_of
        )
        for previous in await self._predecessors(name):
            encoded = encode_directory(name.generation, replace(piece.directory, previous=previous))
            if encoded.name == str(name):
                await self._put(encoded)
                return True
        return False

    async def _has_data(self, name: Name) -> bool:
        start = names.before_index(name.generation, Kind.DATA, name.first_index)
        listed = await self._store.list(names.folder(name.generation, Kind.DATA), start, 1)
        return any(found.name.startswith(start) for found in listed)

    async def _predecessors(self, name: Name) -> list[str]:
        found: deque[str] = deque(maxlen=_PREDECESSORS)
        end = names.before_index(name.generation, Kind.DIRECTORY, name.first_index)
        async for listed in list_all(self._store, names.folder(name.generation, Kind.DIRECTORY)):
            if listed.name >= end:
                break
            found.append(listed.name)
        manifest = names.manifest_name(name.generation)
        return [*found, decode_manifest(manifest, await self._store.get(manifest)).previous]

    async def _put(self, encoded: Encoded) -> None:
        await self._store.put(*encoded)
        log.warning("%s had lost %s; it is uploaded again", self._store.place, encoded.name)
