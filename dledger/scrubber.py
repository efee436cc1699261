"""Reads the whole log once after each start, slowly, to find damage before a consumer does."""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Executor

from ledgermq.base.errors import StorageError
from ledgermq.base.tasks import start_task

from .store.ledger import Ledger

log = logging.getLogger(__name__)

# 10 MB/s is a small share of a disk's throughput, and covers 800 GB a day. Steps are small, because
# a check holds the interpreter's lock.
_STEP_BYTES = 1 << 20
_PAUSE_S = 0.1


class Scrubber:
    """Verifies the checksums of all entries that the log had at the start."""

    def __init__(
        self, ledger: Ledger, readers: Executor, *, on_damage: Callable[[Exception], None]
    ) -> None:
        self._ledger = ledger
        self._readers = readers
        self._on_damage = on_damage
        self._last = ledger.end_index
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start reading in the background."""
        if self._last >= self._ledger.begin.index:
            self._task = start_task(self._verify_all())

    async def _verify_all(self) -> None:
        loop = asyncio.get_running_loop()
        # Retention reads the first entry of each file on the event loop. For a hundred files on a
        # hard disk that takes more than a second, and the group would elect another leader.
        await loop.run_in_executor(self._readers, self._ledger.cache_segment_begins)
        at = self._ledger.begin.index
        while at <= min(self._last, self._ledger.end_index):
            await asyncio.sleep(_PAUSE_S)
            at = max(at, self._ledger.begin.index)
            epoch, begin = self._ledger.epoch, self._ledger.begin
            try:
                at = await loop.run_in_executor(self._readers, self._ledger.verify, at, _STEP_BYTES)
            except StorageError as e:
                if epoch == self._ledger.epoch and begin == self._ledger.begin:
                    self._on_damage(e)
                    return
                # The log was cut at either end while it was read.
        log.info("the log was checked up to index=%d", at - 1)

    def close(self) -> None:
        """Stop reading."""
        if self._task is not None:
            self._task.cancel()
            self._task = None
