"""Stores the users of a broker without a group in config/users.secret.

The file has passwords, so only its owner can read it, and its name differs from those of the tables
that operators pass around. It has no backup file: an older version could enable a user again.
"""

import asyncio
from concurrent.futures import Executor
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from ledgermq.base.checksum import crc32
from ledgermq.base.single_flight import SingleFlight
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.user_records import UserRecord
from ledgermq.dledger.disk import PRIVATE_SUFFIX, Disk, ensure_folder, read_file, replace_file
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.store.segments import translated_errors
from ledgermq.remoting.acl.users import User

_NAME: Final = f"users{PRIVATE_SUFFIX}"
_VERSION: Final = 2
_WITHOUT_RECORDS: Final = 1
# The content is that of `_VERSION`, and the log may have parcels. 0.9.0 would skip their messages.
# Of the files that a backup has, it refuses only this one for its version before it opens the log.
_WITH_PARCELS: Final = 3
_CRC_BYTES: Final = 4
_Content = tuple[list[User], list[UserRecord]]


class UserFile:
    """The file: a version byte, [users without versions, records] in MessagePack, a CRC-32.

    Attributes:
        has_parcels: the store may have parcels; `save` records it, and it never ends.
    """

    def __init__(self, folder: Path, metadata: Metadata, disk: Disk, threads: Executor) -> None:
        self._path = folder / _NAME
        self._store = metadata.user_store
        self._disk = disk
        self._threads = threads
        self.has_parcels = False
        self._saved = 0, False
        self._saves = SingleFlight(self._save)

    def load(self) -> None:
        """Load the users, if there is a file.

        Raises:
            CallerError: the file is damaged, or from a newer program.
            StorageError: the disk failed.
        """
        with translated_errors(self._path, "read"):
            data = read_file(self._disk, self._path)
        if data is None:
            return
        content = data[:-_CRC_BYTES]
        if not content or data != _with_crc(content):
            raise CallerError(
                f"{self._path} is damaged. Restore a copy, or remove it: the broker then takes the"
                " users from the other brokers of its cluster"
            )
        if content[0] not in (_WITHOUT_RECORDS, _VERSION, _WITH_PARCELS):
            raise CallerError(
                f"{self._path} has version {content[0]}; this program knows version"
                f" {_WITH_PARCELS}. Install the newer ledgermq that wrote it"
            )
        decode = partial(msgspec.msgpack.decode, content[1:])
        if content[0] == _WITHOUT_RECORDS:
            self._store.restore(decode(type=list[User]), [])
        else:
            self._store.restore(*decode(type=_Content))
        self.has_parcels = content[0] == _WITH_PARCELS
        self._saved = self._store.changes, self.has_parcels

    async def save(self) -> None:
        """Write the users if they have changed.

        Raises:
            DiskFullError: the file is unchanged.
            StorageError: the disk failed.
        """
        await self._saves.run()

    async def _save(self) -> None:
        state = self._store.changes, self.has_parcels
        if state != self._saved:
            users = self._store.unversioned(), list(self._store.records.values())
            await asyncio.get_running_loop().run_in_executor(self._threads, self._write, users)
            self._saved = state

    def _write(self, users: _Content) -> None:
        with translated_errors(self._path, "write"):
            ensure_folder(self._disk, self._path.parent)
            version = _WITH_PARCELS if self.has_parcels else _VERSION
            content = bytes((version,)) + msgspec.msgpack.encode(users)
            replace_file(self._disk, self._path, _with_crc(content))


def has_parcels(folder: Path, disk: Disk) -> bool:
    """Return `UserFile.has_parcels` of the store with this folder `config`."""
    with translated_errors(folder / _NAME, "read"):
        return (read_file(disk, folder / _NAME) or b"").startswith(bytes((_WITH_PARCELS,)))


def _with_crc(content: bytes) -> bytes:
    return content + crc32(content).to_bytes(_CRC_BYTES)
