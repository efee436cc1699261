"""Reads of the log that the group does not depend on: for clients, queues and the key index."""

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from functools import partial

from ledgermq.base.errors import StorageError

from .host import Host
from .meters import CallMeter
from .store.ledger import Ledger

# Only the leader may have consumers of old messages, whose reads can take this long on a good disk.
_COLD_READ_MS = 250


class ClientReads:
    """Reads in separate threads.

    Reads for followers, zeros ahead of the log's end and snapshots must not wait for consumers that
    read old messages from a slow disk: the group would replace its leader and stop committing.
    """

    def __init__(self, ledger: Ledger, host: Host) -> None:
        self._ledger = ledger
        self._threads = host.threads(2, "pull")
        self._reads, self._probes = CallMeter(host.mono_ms), CallMeter(host.mono_ms)
        self._probing: Future[bytes] | None = None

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
        return await loop.run_in_executor(
            self._threads, self._reads.run, partial(self._ledger.data.read, pos, size)
        )

    @property
    def running_ms(self) -> int:
        """The age of the oldest running read."""
        return max(self._reads.running_ms, self._probes.running_ms)

    def probe_ms(self) -> int:
        """Return how long reads have taken since the last call, and read the log's last byte.

        All members make that read, so its times are comparable. Waits for a thread do not count.
        """
        probe_ms, read_ms = self._probes.take_ms(), self._reads.take_ms()
        data, pos = self._ledger.data, self._ledger.end_pos - 1
        with suppress(StorageError):  # a read that needs the bytes reports it
            is_free = self._probing is None or self._probing.done()
            if is_free and data.read_nowait(pos, 1) is None:
                self._probing = self._threads.submit(self._probes.run, partial(data.read, pos, 1))
        return max(probe_ms, read_ms if read_ms > _COLD_READ_MS else 0)

    def close(self) -> None:
        """Wait for the running reads."""
        self._threads.shutdown(wait=True)
