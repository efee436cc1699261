"""The loop of both engines that writes queues to their files and saves their progress."""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.tasks import wait_up_to
from ledgermq.dledger.errors import DiskFullError

log = logging.getLogger(__name__)


class KeeperBase(ABC):
    """Runs one round after the other, so that no file is removed while it is synced.

    A full disk is logged once, and the next round tries again. Any other failure ends the loop.
    """

    def __init__(self, interval_s: float, on_failure: Callable[[Exception], None]) -> None:
        """Wait for `interval_s` before each round; after `on_failure` the node must stop."""
        self._interval_s = interval_s
        self._on_failure = on_failure
        self._once = LogOnce(log)
        self._stopping = False
        self._wake = asyncio.Event()
        # Held while files are written, synced or removed.
        self._busy = asyncio.Lock()

    async def run(self) -> None:
        """Run rounds until `stop` or a failure."""
        while not self._stopping:
            await self._pause(self._interval_s)
            if not self._stopping:
                self._wake.clear()
            try:
                await self._round()
                self._once.reset()
            except DiskFullError as e:
                self._once.error("queue units wait in memory: %s", e, key="")
            except (LedgerMQError, OSError) as e:
                self._fail(e)
                return

    async def _pause(self, seconds: float) -> None:
        """Wait, but no longer than until `stop`."""
        await wait_up_to(seconds, self._wake.wait())

    def stop(self) -> None:
        """End `run` after the round under way."""
        self._stopping = True
        self._wake.set()

    @abstractmethod
    async def _round(self) -> None:
        """Write queues, and save their state when enough has changed."""

    def _fail(self, error: Exception) -> None:
        self._on_failure(error)
