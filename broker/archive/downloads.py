"""The GETs of readers: shared, bounded in number, and cached."""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sized
from typing import Any, Final, cast

from ledgermq.base.log_once import LogOnce
from ledgermq.base.tasks import cancel_all, shielded, start_task
from ledgermq.broker.log.history import ArchiveReadError

from .format import DamagedObjectError
from .store import StoreError

log = logging.getLogger(__name__)

# Two pieces: a consumer group that reads all queues needs one, and reads ahead into the next.
CACHE_BYTES: Final = 32 << 20
# The downloads that run at once; the others wait.
MAX_RUNNING: Final = 8
# Downloads that run or wait. Reading ahead may use a quarter of them.
# A request that needs a further download gets SYSTEM_ERROR.
_MAX_PENDING: Final = 256
# Estimated memory of a cache entry besides its data.
_ENTRY_BYTES: Final = 1024
# For this time the readers of a failed download get its error without a new GET.
_FAILED_S: Final = 1.0

# An object's name, and the bytes that are read; None: all.
Key = tuple[str, range | None]


class Downloads:
    """A download outlives its readers: it fills the cache for their next attempt."""

    def __init__(self) -> None:
        # The least recently used value is the first; `len` is its size in bytes.
        self._cache: OrderedDict[Key, Sized] = OrderedDict()
        self._cached_bytes = 0
        self._pending: dict[Key, asyncio.Task[Any]] = {}
        self._running = asyncio.Semaphore(MAX_RUNNING)
        self._once = LogOnce(log, again_ms=60_000)

    def __contains__(self, key: Key) -> bool:
        """Whether a value is in the cache, or its download has started."""
        return key in self._cache or key in self._pending

    async def get[T: Sized](self, key: Key, download: Callable[[], Awaitable[T]]) -> T:
        """Return a value from the cache, or wait for its download.

        Raises:
            ArchiveReadError: the download has failed, or too many are pending.
        """
        if key in self._cache:
            self._cache.move_to_end(key)
            return cast(T, self._cache[key])
        if key not in self._pending:
            if len(self._pending) >= _MAX_PENDING:
                raise ArchiveReadError(f"{_MAX_PENDING} reads wait for the archive; try again")
            self._start(key, download)
        result: T | str = await shielded(self._pending[key])
        if isinstance(result, str):
            raise ArchiveReadError(result)
        return result

    def prefetch(self, key: Key, download: Callable[[], Awaitable[Sized]]) -> None:
        """Start a download that a reader will probably need, unless many are pending."""
        if key not in self and len(self._pending) < _MAX_PENDING // 4:
            self._start(key, download)

    async def close(self) -> None:
        """Cancel all downloads."""
        tasks = list(self._pending.values())
        await cancel_all(*tasks)

    def _start(self, key: Key, download: Callable[[], Awaitable[Sized]]) -> None:
        self._pending[key] = start_task(self._run(key, download))

    async def _run(self, key: Key, download: Callable[[], Awaitable[Sized]]) -> Sized:
        """Return the value, or the text of the error: there may be no reader to raise it to."""
        try:
            async with self._running:
                value = await download()
        except (StoreError, DamagedObjectError) as e:
            asyncio.get_running_loop().call_later(_FAILED_S, self._pending.pop, key)
            self._once.warning("old messages cannot be read: %s", e, key=e.name)
            return f"old messages cannot be read: {e}"
        del self._pending[key]
        self._cache[key] = value
        self._cached_bytes += len(value) + _ENTRY_BYTES
        while self._cached_bytes > CACHE_BYTES and len(self._cache) > 1:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1]) + _ENTRY_BYTES
        return value
