"""Key-value pairs by namespace, stored in kvConfig.json (upstream's name and format).

This is the only data that a name server stores on disk. Its main use is the namespace
ORDER_TOPIC_CONFIG, which has the queues of ordered topics for brokers and clients.
"""

import asyncio
import codecs
from pathlib import Path

import aiofiles
import aiofiles.os
import msgspec

from ledgermq.base.errors import CallerError, PeerError
from ledgermq.base.flush import flush_to_disk, replace_durably
from ledgermq.remoting import fastjson
from ledgermq.remoting.codes import ResponseCode

ORDER_TOPIC_NAMESPACE = "ORDER_TOPIC_CONFIG"
MAX_TEXT_BYTES = 65_536


class KvStoreError(CallerError):
    """kvConfig.json cannot be read; the message names the file and the next step."""


class _File(msgspec.Struct, rename="camel"):
    config_table: dict[str, dict[str, str]] = {}


class KvConfig:
    """The pairs in memory and in their file.

    Args:
        path: the path of kvConfig.json; `load` reads it, changes write it.
        max_entries: the limit on pairs in all namespaces; further ones are refused.
    """

    def __init__(self, path: Path, *, max_entries: int = 10_000) -> None:
        self.max_entries = max_entries
        self._path = path
        self._table: dict[str, dict[str, str]] = {}
        self._writing = asyncio.Lock()
        # Number of changes, and of those that the file has.
        self._changes = self._saved = 0

    def load(self) -> None:
        """Read the file; a missing file counts as empty.

        Raises:
            KvStoreError: the file cannot be read or parsed.
        """
        try:
            # Some editors put a byte-order mark at the start of a file.
            data = self._path.read_bytes().removeprefix(codecs.BOM_UTF8)
        except FileNotFoundError:
            return
        except OSError as e:
            raise KvStoreError(
                f"cannot read {self._path}: {e.strerror}. Make it readable for this user, or set"
                " kvConfigPath to another file."
            ) from e
        try:
            self._table = msgspec.convert(fastjson.loads(data or b"{}"), _File).config_table
        except (fastjson.FastJsonError, msgspec.ValidationError) as e:
            problem = e.remark if isinstance(e, fastjson.FastJsonError) else str(e)
            raise KvStoreError(
                f"{self._path} is not a valid kvConfig.json: {problem}. Repair it, or move it away"
                " to start without its pairs."
            ) from e

    def get(self, namespace: str, key: str) -> str | None:
        """Return a value, or None if there is none."""
        return self._table.get(namespace, {}).get(key)

    def namespace(self, namespace: str) -> dict[str, str]:
        """Return a copy of all pairs of a namespace."""
        return dict(self._table.get(namespace, {}))

    async def put(self, namespace: str, key: str, value: str) -> None:
        """Set a pair and write the file.

        Raises:
            PeerError: the table is full, or the texts are too long.
            OSError: the file could not be written; the pair is set in memory only.
        """
        if len((namespace + key + value).encode()) > MAX_TEXT_BYTES:
            raise PeerError(
                ResponseCode.INVALID_PARAMETER,
                f"namespace, key and value together are over the limit of {MAX_TEXT_BYTES} bytes",
            )
        new = key not in self._table.get(namespace, {})
        if new and sum(map(len, self._table.values())) >= self.max_entries:
            raise PeerError(
                ResponseCode.SYSTEM_ERROR,
                f"this name server already has {self.max_entries} key-value pairs; delete some or"
                " raise maxKvEntries in its configuration",
            )
        self._table.setdefault(namespace, {})[key] = value
        await self._save()

    async def delete(self, namespace: str, key: str) -> None:
        """Delete a pair, if it exists, and write the file.

        Raises:
            OSError: the file could not be written; the pair is deleted in memory only.
        """
        pairs = self._table.get(namespace, {})
        if pairs.pop(key, None) is None and self._saved == self._changes:
            return
        if not pairs:
            self._table.pop(namespace, None)
        await self._save()

    async def _save(self) -> None:
        """Write a temporary file, sync and rename it, so that a crash leaves a complete file."""
        self._changes += 1
        async with self._writing:
            changes = self._changes
            data = msgspec.json.format(msgspec.json.encode(_File(self._table)), indent=2)
            await aiofiles.os.makedirs(self._path.parent, exist_ok=True)
            temporary = self._path.with_name(self._path.name + ".tmp")
            async with aiofiles.open(temporary, "wb") as file:
                await file.write(data)
                await file.flush()
                await asyncio.to_thread(flush_to_disk, file.fileno())
            await asyncio.to_thread(replace_durably, temporary, self._path)
            self._saved = changes
