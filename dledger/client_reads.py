"""Reads of the log that the group does not depend on: for clients, queues and the key index."""

import asyncio

from ledgermq.base.errors import StorageError

from .host import Host
from .store.ledger import Ledger


class ClientReads:
    """Reads in separate threads.

    Reads for followers, zeros ahead of the log's end and snapshots must not wait for consumers that
    read old messages from a slow disk: the group would replace its leader and stop committing.
    """

    def __init__(self, ledger: Ledger, host: Host) -> None:
        self._ledger = ledger
        self._threads = host.threads(2, "pull")

    async def read_entries(self, first: int, last: int, max_bytes: int) -> tuple[bytes, int]:
        """Return entries from the disk; see `Ledger.read_entries`."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(
            self._threads, self._ledger.read_entries, first, last, max_bytes
        )

    async def read_entry(self, index: int) -> bytes | None:
        """Return one entry, None if the log now begins after it.

        Raises:
            StorageError: the entry is damaged.
        """
        try:
            return (await self.read_entries(index, index, 1))[0]
        except StorageError:
            if index >= self._ledger.begin.index:
                raise
            return None

    async def read_at(self, pos: int, size: int) -> bytes:
        """Return bytes of the log at `pos`, from the page cache or else from the disk."""
        data = self._ledger.data.read_nowait(pos, size)
        if data is not None:
            return data
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, self._ledger.data.read, pos, size)

    def close(self) -> None:
        """Wait for the running reads."""
        self._threads.shutdown(wait=True)
