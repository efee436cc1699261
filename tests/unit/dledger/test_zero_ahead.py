"""Zeros ahead of the log's end never damage entries, and a full disk for them is ignored."""

import errno
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ledgermq.dledger.store.recovery import open_ledger
from ledgermq.dledger.store.zero_ahead import ZeroAhead
from tests.support.disks import FaultyDisk
from tests.unit.dledger.logs import append, crash, entries

MIB = 1 << 20


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(1) as pool:
        yield pool


def blocks_bytes(folder: Path) -> int:
    return sum(p.stat().st_blocks * 512 for p in (folder / "data").iterdir())


def test_entries_written_over_zeros_are_intact(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    ledger = open_ledger(tmp_path, 16 * MIB)
    ledger.zero_ahead = ZeroAhead(ledger.data, pool)
    bodies = [bytes([i]) * ((600 if i % 5 else 900) << 10) for i in range(40)]
    for body in bodies:
        append(ledger, [body])
    ledger.truncate(30)
    append(ledger, bodies[:10])
    expected = [(1, b) for b in bodies[:30] + bodies[:10]]
    assert entries(ledger) == expected
    ledger.close(0)
    ledger = open_ledger(tmp_path, 16 * MIB)
    assert entries(ledger) == expected
    crash(ledger)


def test_new_segment_takes_little_space(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    ledger = open_ledger(tmp_path, 1 << 30)
    ledger.zero_ahead = ZeroAhead(ledger.data, pool)
    append(ledger, [b"x"])
    ledger.zero_ahead.settle()
    assert 8 * MIB <= blocks_bytes(tmp_path) <= 12 * MIB
    ledger.close(0)


def test_zeros_pause_during_bulk_writes(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    ledger = open_ledger(tmp_path, 1 << 30)
    ledger.zero_ahead = ZeroAhead(ledger.data, pool)
    for _ in range(20):
        append(ledger, [b"x" * MIB])
    ledger.zero_ahead.settle()
    assert blocks_bytes(tmp_path) < 21 * MIB
    append(ledger, [b"x"])
    pool.submit(int).result()
    assert blocks_bytes(tmp_path) >= 28 * MIB
    ledger.close(0)


def test_append_waits_for_running_step(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    disk = FaultyDisk()
    ledger = open_ledger(tmp_path, 32 * MIB, disk=disk)
    ledger.zero_ahead = ZeroAhead(ledger.data, pool)
    disk.hold(name="pwrite", when=lambda call: call.is_in_thread)
    append(ledger, [b"a"])
    timer = threading.Timer(0.05, disk.release)
    timer.start()
    append(ledger, [b"b" * (3 * MIB)])
    timer.join()
    assert entries(ledger) == [(1, b"a"), (1, b"b" * (3 * MIB))]
    ledger.close(0)


def test_append_cancels_step_that_has_not_started(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    """The thread may wait for a slow disk for seconds; the event loop must not."""
    ledger = open_ledger(tmp_path, 32 * MIB)
    ledger.zero_ahead = ZeroAhead(ledger.data, pool)
    released = threading.Event()
    busy = pool.submit(released.wait, 30)
    bodies = [b"a", b"b" * (3 * MIB), b"c"]
    for body in bodies:
        append(ledger, [body])
    ledger.zero_ahead.settle()
    assert not busy.done()
    released.set()
    append(ledger, [b"d"])
    assert entries(ledger) == [(1, body) for body in (*bodies, b"d")]
    ledger.close(0)


def test_full_disk_for_zeros_is_ignored(tmp_path: Path, pool: ThreadPoolExecutor) -> None:
    disk = FaultyDisk()
    disk.fail("pwrite", errno.ENOSPC, when=lambda call: call.is_in_thread)
    ledger = open_ledger(tmp_path, 32 * MIB, disk=disk)
    ledger.zero_ahead = ZeroAhead(ledger.data, pool)
    for body in (b"a", b"b"):
        append(ledger, [body])
        ledger.zero_ahead.settle()
    assert entries(ledger) == [(1, b"a"), (1, b"b")]
    ledger.close(0)
