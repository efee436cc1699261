"""Thousands of queues: some are written each second, the snapshot holds the others' units."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.group import dispatch
from ledgermq.broker.queues import queue_table
from ledgermq.broker.queues.consume_queue import UNIT_BYTES
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.queues.queue_table import ConsumeQueues
from ledgermq.dledger.disk import OsDisk

from .replicas import FakeLog, Replica, fill, put_topic

SOME = 3


@pytest.fixture(autouse=True)
def few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_table, "_SOME_QUEUES", SOME)


@pytest.fixture
async def queues(tmp_path: Path) -> AsyncIterator[ConsumeQueues]:
    threads = ThreadPoolExecutor(1)
    owner = ConsumeQueues(tmp_path, 200, OsDisk(), threads)
    yield owner
    owner.close()
    threads.shutdown()


def add(owner: ConsumeQueues, name: str, count: int = 1) -> None:
    queue = owner.get(name, 0)
    for _ in range(count):
        owner.append(queue, 1000 * queue.max_offset + 48, 100, 7)


def written(folder: Path) -> str:
    return "".join(sorted(p.name for p in folder.iterdir()))


async def test_the_queues_that_have_waited_longest_are_written_first(
    queues: ConsumeQueues, tmp_path: Path
) -> None:
    for name in "ABCDEFG":
        add(queues, name)
    await queues.flush_some()
    assert written(tmp_path) == "ABC"
    add(queues, "A")
    await queues.flush_some()
    assert written(tmp_path) == "ABCDEF"
    await queues.flush_some()
    assert written(tmp_path) == "ABCDEFG"
    assert not queues.dirty


async def test_more_queues_are_written_when_many_units_wait(
    queues: ConsumeQueues, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_table, "_MAX_WAITING_BYTES", 2 * UNIT_BYTES)
    for name in "ABCDEFG":
        add(queues, name)
    await queues.flush_some()
    assert written(tmp_path) == "ABCDE"


async def test_a_topic_deleted_meanwhile_gets_no_file(
    queues: ConsumeQueues, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.base.budget._ITERATION_MS", 0)
    for name in "ABC":
        add(queues, name)
    flushing = asyncio.create_task(queues.flush_some())
    await asyncio.sleep(0)
    queues.detach("C")
    await flushing
    assert written(tmp_path) == "AB"


@pytest.fixture
async def replica(tmp_path: Path) -> AsyncIterator[Replica]:
    """With two messages in each of nine queues."""
    replica = Replica(tmp_path, FakeLog(tmp_path / "dledger"))
    for name in "ABCDEFGHI":
        put_topic(replica.log, name)
        fill(replica.log, 2, name, queues=1)
    await replica.start()
    yield replica
    await replica.crash()


def queue_files(replica: Replica) -> dict[str, bytes]:
    folder = replica.folder / "consumequeue"
    return {str(p.relative_to(folder)): p.read_bytes() for p in folder.rglob("*") if p.is_file()}


async def test_a_snapshot_holds_the_units_that_no_file_has(replica: Replica) -> None:
    units = replica.units()
    await replica.snapshot()
    newest = replica.log.snapshots.newest
    assert newest is not None
    rows = decode_payload(newest.payload).rows
    in_files = {name.partition("/")[0] for name in queue_files(replica)}
    assert len(in_files) == SOME
    assert {r.topic: len(r.waiting) // UNIT_BYTES for r in rows} == {
        r.topic: 0 if r.topic in in_files else 2 for r in rows
    }
    await replica.crash()
    await replica.start(follow=False)
    assert replica.dispatcher._rebuild is not None
    assert not replica.dispatcher._rebuild.from_log
    await replica.follow()
    assert replica.units() == units


async def test_units_in_snapshot_are_written_after_restart(replica: Replica) -> None:
    await replica.snapshot()
    await replica.crash()
    await replica.start()
    fill(replica.log, 1, "I", queues=1)
    await replica.follow()
    while replica.dispatcher.queues.dirty:
        await replica.dispatcher.queues.flush_some()
    await replica.stop()
    files = queue_files(replica)
    assert len([name for name in files if name[0] in "ABCDEFGHI"]) == 9
    queue = replica.dispatcher.queues.get("I", 0)
    assert files["I/0/00000000000000000000"][: 3 * UNIT_BYTES] == b"".join(
        queue_table.pack_unit(*unit) for unit in queue.read(0, 3)
    )
    await replica.start()


async def test_a_stop_leaves_the_rest_to_the_snapshot(replica: Replica) -> None:
    """To make and sync 100,000 files takes minutes, and what runs the node kills it."""
    units = replica.units()
    await replica.stop()
    assert len({name.partition("/")[0] for name in queue_files(replica)}) < len(units)
    await replica.start()
    assert replica.units() == units


async def test_queue_that_begins_inside_a_file_gets_placeholders_after_a_restart(
    queues: ConsumeQueues, tmp_path: Path
) -> None:
    """Upstream takes a queue whose file begins with zeros for an empty one."""
    queue = queues.get("A", 0)
    queue.reset(3)
    add(queues, "A")
    again = ConsumeQueues(tmp_path, 200, OsDisk(), queues._files._threads)  # type: ignore[arg-type]
    again.restore(queues.rows())
    await again.flush_some()
    again.close()
    data = (tmp_path / "A/0/00000000000000000000").read_bytes()
    assert data[8:12] == bytes.fromhex("7fffffff")
    assert data[3 * UNIT_BYTES :][:UNIT_BYTES] == queue_table.pack_unit(3048, 100, 7)


class Unscanned(dict[tuple[str, int], Any]):
    """A table of queues in which a look at all of them fails."""

    def __iter__(self) -> Iterator[tuple[str, int]]:
        raise AssertionError("all queues were looked at")


async def test_deleting_a_topic_does_not_scan_all_queues(
    queues: ConsumeQueues,
) -> None:
    for name in "ABC":
        add(queues, name)
    queues.by_key = Unscanned(queues.by_key)
    queues.detach("B")
    assert [row.topic for row in queues.rows()] == ["A", "C"]


async def test_many_changes_of_topics_leave_turns_for_others(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatch, "_CHUNK_CHANGES", 1)
    replica.arrived.clear()
    for name in "UVWXYZ":
        put_topic(replica.log, name)
    await replica.follow()
    assert len(replica.arrived) == 6
    assert replica.metadata.topics.keys() >= set("UVWXYZ")


async def test_frozen_rows_ignore_what_happens_while_they_are_read(queues: ConsumeQueues) -> None:
    for name in "ABCD":
        add(queues, name, 2)
    before = queues.rows()
    with queues.frozen() as rows:
        first = next(rows)
        add(queues, "B")
        queues.flush(2)
        queues.detach("C")
        add(queues, "C", 5)
        queues.append(queues.get("D", 1), 48, 100, 7)
        add(queues, "E")
        assert [first, *rows] == before
