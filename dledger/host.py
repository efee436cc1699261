"""What a member uses of its machine: clocks, random numbers, threads, a disk.

Simulations replace all of them.
"""

import asyncio
import logging
import secrets
import shutil
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from ledgermq.base.clock import lease_ms, wall_ms
from ledgermq.base.tasks import shielded

from .disk import Disk, OsDisk
from .worker import Worker

log = logging.getLogger(__name__)

# Has the arguments and results of `getaddrinfo`.
LookUp = Callable[..., Awaitable[Any]]

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def _threads(count: int, name: str) -> Executor:
    return ThreadPoolExecutor(count, thread_name_prefix=name)


def look_up_by_loop(*place: Any, **options: Any) -> Awaitable[Any]:
    """Resolve a name by the running event loop; that of a broker has separate threads for it."""
    return asyncio.get_running_loop().getaddrinfo(*place, **options)


def machine_boot_id() -> str:
    """Return an id that changes when the machine boots; "" if the system has none (macOS)."""
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""


@dataclass(frozen=True, slots=True)
class Host:
    """The real machine by default.

    Attributes:
        mono_ms: monotonic clock in milliseconds.
        wall_ms: milliseconds since 1970.
        rng: source of election jitter.
        new_id: returns a random id for a store or process.
        boot_id: identifies the machine's present boot; after a change, power may have failed.
        disk: the disk that holds the store.
        free_bytes: returns the free space of a folder's disk.
        threads: returns an executor for a number of threads and a name.
        worker: returns the thread for a log's fsyncs, with a name.
        mono_s: monotonic clock in seconds, finer than `mono_ms`; only for latency metrics.
        cpu_s: the CPU time of this process in seconds.
        has_real_files: a library may open files without `disk`; False in simulations.
        look_up: resolves the host name of a peer.
    """

    mono_ms: Callable[[], int] = lease_ms
    wall_ms: Callable[[], int] = wall_ms
    rng: Random = field(default_factory=Random)
    new_id: Callable[[], str] = lambda: secrets.token_hex(8)
    boot_id: str = field(default_factory=machine_boot_id)
    disk: Disk = field(default_factory=OsDisk)
    free_bytes: Callable[[Path], int] = lambda folder: shutil.disk_usage(folder).free
    threads: Callable[[int, str], Executor] = _threads
    worker: Callable[[str], Worker] = Worker
    mono_s: Callable[[], float] = time.monotonic
    cpu_s: Callable[[], float] = time.process_time
    has_real_files: bool = True
    look_up: LookUp = look_up_by_loop


async def finish_in_thread[T](threads: Executor, function: Callable[..., T], *args: object) -> T:
    """Call a function that changes files in a thread; a cancelled caller waits for its end.

    Otherwise the caller would release its lock while the thread still changes the files.
    """
    work = asyncio.get_running_loop().run_in_executor(threads, function, *args)
    try:
        return await shielded(work)
    except asyncio.CancelledError:
        await asyncio.wait([work])
        if not work.cancelled() and (error := work.exception()) is not None:
            log.warning("a cancelled change of files has failed: %s", error)
        raise
