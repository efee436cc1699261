"""Queues are synced before the checkpoint refers to them."""

import asyncio
import logging
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.queues.consume_queue import unpack_unit
from ledgermq.broker.standalone.checkpoint import Checkpoint
from tests.support import until
from tests.support.disks import Call, FaultyDisk
from tests.support.standalone import StandaloneBroker

NEVER_MS = 3_600_000
# The keeper saves soon after each change.
BUSY: dict[str, Any] = {
    "flush_interval_consume_queue_ms": 5,
    "flush_consume_queue_thorough_interval_ms": 10,
    "flush_interval_commit_log_ms": NEVER_MS,
}
# It saves at a stop only; log files that have expired go at once.
IDLE: dict[str, Any] = {
    "flush_interval_consume_queue_ms": NEVER_MS,
    "flush_interval_commit_log_ms": NEVER_MS,
    "clean_resource_interval_ms": 10,
}


def marked(broker: StandaloneBroker) -> int:
    mark = Checkpoint(broker.app.config.checkpoint_path).mark
    assert mark is not None
    assert mark.flushed_pos >= mark.dispatched_pos
    return mark.dispatched_pos


async def saved(broker: StandaloneBroker) -> None:
    await until(lambda: marked(broker) == broker.master.end_pos, what="a mark at the log's end")


def synced_parts(disk: FaultyDisk) -> list[str]:
    """The parts of the store in the order of their first sync."""
    names = ("consumequeue", "commitlog", "snapshot", "checkpoint")
    found = [n for path in disk.paths("fdatasync") for n in names if f"/{n}" in str(path)]
    return list(dict.fromkeys(found))


async def test_queues_and_log_are_on_disk_before_the_mark(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, flush_disk_type="ASYNC_FLUSH", **IDLE) as broker:
        await broker.create_topic("T")
        await broker.fill(15)
        before = marked(broker)
        broker.disk.calls.clear()
        await broker.stop()
        *data, snapshot, mark = synced_parts(broker.disk)
        assert (set(data), snapshot, mark) == (
            {"consumequeue", "commitlog"},
            "snapshot",
            "checkpoint",
        )
        assert before < marked(broker) == broker.master.end_pos
        assert len(set(broker.disk.paths("fdatasync", "consumequeue/T/0"))) == 2, "each file"


async def test_checkpoint_makes_upstream_index_the_newest_file_again(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **BUSY) as broker:
        await broker.create_topic("T")
        await broker.send("T", b"first", properties="KEYS\x01K\x02")
        (first,) = await broker.pull_all()
        await until(lambda: time.time() * 1000 > first.store_timestamp_ms + 1)
        await broker.fill(5)
        await saved(broker)
        last = (await broker.pull_all())[-1]
        times = Checkpoint(broker.app.config.checkpoint_path).times
        assert (
            times.logics_ms <= first.store_timestamp_ms < times.physic_ms == last.store_timestamp_ms
        )
        await broker.stop()
        times = Checkpoint(broker.app.config.checkpoint_path).times
        assert times.logics_ms == times.physic_ms, "a clean stop needs no way back"


@pytest.mark.parametrize("part", ["consumequeue", "commitlog", "snapshot"])
async def test_there_is_no_mark_while_a_part_is_not_on_disk(tmp_path: Path, part: str) -> None:
    async with StandaloneBroker(tmp_path, flush_disk_type="ASYNC_FLUSH", **BUSY) as broker:
        await broker.create_topic("T")
        await saved(broker)
        before = marked(broker)
        broker.disk.hold(part)
        await broker.fill(15)
        await until(lambda: broker.disk.waiting)
        assert marked(broker) == before
        broker.disk.release()
        await saved(broker)


async def test_many_dirty_pages_are_synced_earlier(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("ledgermq.broker.standalone.keeper._FIRST_SAVE_S", NEVER_MS)
    config: dict[str, Any] = {
        **IDLE,
        "flush_interval_consume_queue_ms": 10,
        "flush_consume_queue_thorough_interval_ms": NEVER_MS,
        "flush_consume_queue_least_pages": 1,
    }
    async with StandaloneBroker(tmp_path, **config) as broker:
        await broker.create_topic("T")
        broker.disk.calls.clear()
        await broker.fill(3)
        for _ in range(5):
            await asyncio.sleep(0.01)
        assert "consumequeue" not in synced_parts(broker.disk)
        for _ in range(4):
            await asyncio.gather(*(broker.send("T") for _ in range(60)))
        await until(lambda: "consumequeue" in synced_parts(broker.disk))
        assert "checkpoint" not in synced_parts(broker.disk)


async def test_given_up_queues_are_not_saved(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **BUSY, flush_disk_type="SYNC_FLUSH") as broker:
        await broker.create_topic("T")
        await saved(broker)
        before = marked(broker)
        broker.disk.hold("consumequeue")
        bodies = await broker.fill(15)
        await until(lambda: broker.disk.waiting)
        broker.master.dispatcher.give_up_queues("wrong")
        broker.disk.release()
        await broker.app.failed
        await broker.stop()
        assert marked(broker) == before
        await broker.start()
        assert await broker.bodies() == bodies


async def test_full_disk_is_logged_once_and_retried(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with StandaloneBroker(tmp_path, **BUSY) as broker:
        await broker.create_topic("T")
        await broker.create_group("CG")
        await broker.send("T", b"a")
        await saved(broker)
        broker.disk.room = 200
        await broker.send("T", b"b")
        await until(lambda: "no room" in caplog.text)
        for _ in range(6):
            await asyncio.sleep(0.005)
        errors = [r for r in caplog.records if r.levelno == logging.ERROR]
        assert len(errors) <= 1
        assert await broker.bodies() == [b"a", b"b"]
        broker.disk.room = None
        await saved(broker)
        assert not broker.app.failed.done()


async def test_a_sync_of_queues_that_fails_stops_the_broker(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **BUSY) as broker:
        await broker.create_topic("T")
        broker.disk.fail("fdatasync", path="consumequeue")
        await broker.send("T")
        assert "consumequeue" in str(await broker.app.failed)


# --- letting go -----------------------------------------------------------------------------------


async def without_its_first_file(broker: StandaloneBroker) -> int:
    """Fill some files; the log lets the first of them go. Return where it begins then."""
    await broker.create_topic("T")
    await broker.fill(60)
    await broker.restart()
    return await broker.lose_first_file()


def files_of(broker: StandaloneBroker, topic: str = "T") -> list[str]:
    return sorted(path.name for path in (broker.folder / "consumequeue" / topic / "0").iterdir())


@pytest.mark.parametrize("flush", ["ASYNC_FLUSH", "SYNC_FLUSH"])
async def test_space_of_a_removed_file_is_freed_in_a_thread(tmp_path: Path, flush: str) -> None:
    """That takes a second for a GiB on some disks."""
    async with StandaloneBroker(tmp_path, **IDLE, flush_disk_type=flush) as broker:
        broker.disk.hold("commitlog", "truncate", lambda call: not call.size)
        await without_its_first_file(broker)
        await until(lambda: broker.disk.waiting)
        await broker.send("T", b"meanwhile")
        broker.disk.release()


async def test_new_bounds_are_saved_before_queue_files_are_removed(tmp_path: Path) -> None:
    config = {**IDLE, "delete_consume_queue_files_interval_ms": 1}
    async with StandaloneBroker(tmp_path, **config) as broker:
        begin = await without_its_first_file(broker)
        await broker.trimmed()
        assert (await broker.pull_all())[0].physical_offset >= begin
        gone = broker.disk.paths("remove", "consumequeue")
        assert len(gone) == broker.app.reader.min_offset("T", 0) * 20 // 200 > 2
        assert [path.name for path in gone] == [f"{i * 200:020d}" for i in range(len(gone))]
        calls = broker.disk.calls
        expired = calls.index(Call("remove", broker.folder / "commitlog" / f"{0:020d}"))
        since = calls[expired : calls.index(Call("remove", gone[0]))]
        assert Call("fdatasync", broker.folder / "checkpoint") in since


async def test_queue_files_are_removed_one_by_one_until_the_stop(tmp_path: Path) -> None:
    config = {**IDLE, **BUSY, "delete_consume_queue_files_interval_ms": NEVER_MS}
    broker = StandaloneBroker(tmp_path, **config)
    await broker.start()
    await without_its_first_file(broker)
    await until(lambda: files_of(broker)[0] == f"{200:020d}")
    # Meanwhile the queues are saved.
    await broker.send("T")
    await saved(broker)
    low = broker.app.reader.min_offset("T", 0)
    await broker.stop()
    assert files_of(broker)[0] == f"{200:020d}"
    await broker.start(delete_consume_queue_files_interval_ms=1)
    assert broker.app.reader.min_offset("T", 0) == low
    assert broker.master.dispatcher.units == 0
    await broker.__aexit__()


async def test_readers_use_the_new_begin_before_all_queue_files_are_removed(tmp_path: Path) -> None:
    """Else they would be sent to messages that are not there."""
    config = {**IDLE, **BUSY, "delete_consume_queue_files_interval_ms": NEVER_MS}
    async with StandaloneBroker(tmp_path, **config) as broker:
        begin = await without_its_first_file(broker)
        await until(lambda: is_first_at(broker, begin), what="the new begin")
        await broker.fill(60)
        await saved(broker)
        later = await broker.lose_first_file()
        await until(lambda: is_first_at(broker, later), what="the begin after that")


async def is_first_at(broker: StandaloneBroker, begin: int) -> bool:
    """Whether the oldest message that readers are offered is the first that is there."""
    found = await broker.pull_all()
    return bool(found) and begin <= found[0].physical_offset < begin + 2000


async def test_many_bytes_trigger_save(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Few large messages make a start after a kill as long as many small ones."""
    monkeypatch.setattr("ledgermq.broker.standalone.keeper._MOST_BYTES", 10_000)
    async with StandaloneBroker(
        tmp_path,
        flush_interval_consume_queue_ms=10,
        flush_consume_queue_thorough_interval_ms=NEVER_MS,
    ) as broker:
        await broker.create_topic("T")
        before = marked(broker)
        await broker.send("T", b"small")
        await broker.send("T", bytes(20_000))
        await until(lambda: marked(broker) > before + 20_000)


async def test_many_queues_are_saved_after_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first_save = "ledgermq.broker.standalone.keeper._FIRST_SAVE_S"
    monkeypatch.setattr(first_save, 3600)
    async with StandaloneBroker(tmp_path, flush_interval_consume_queue_ms=10) as broker:
        await broker.create_topic("T", 3)
        for queue_id in range(3):
            await broker.fill(2, queue_id=queue_id)
        monkeypatch.setattr("ledgermq.broker.standalone.engine._FEW_QUEUES", 2)
        await broker.restart(kill=True)
        assert marked(broker) < broker.master.end_pos
        monkeypatch.setattr(first_save, 0.05)
        await broker.restart(kill=True)
        assert await broker.bodies(queue_id=2)
        await saved(broker)


async def test_files_of_a_topic_that_was_made_again_stay(tmp_path: Path) -> None:
    config = {**IDLE, **BUSY, "delete_consume_queue_files_interval_ms": 50}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await without_its_first_file(broker)
        await until(lambda: files_of(broker)[0] > f"{0:020d}")
        await broker.delete_topic("T")
        await broker.create_topic("T")
        bodies = await broker.fill(40)
        await broker.trimmed()
        assert await broker.bodies() == bodies
        await broker.stop()
        assert len(files_of(broker)) == 4


@pytest.mark.parametrize("harm", ["consumequeue", "given up"])
async def test_empty_queue_continues_its_offsets(tmp_path: Path, harm: str) -> None:
    """All its messages have expired: the log does not tell."""
    config = {**IDLE, "delete_consume_queue_files_interval_ms": 1}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await broker.create_topic("U")
        await broker.create_topic("V")
        await broker.fill(7, "U")
        await broker.fill(7, "V")
        await without_its_first_file(broker)
        await broker.trimmed()
        await broker.delete_topic("V")
        await broker.create_topic("V")
        if harm == "given up":
            broker.master.dispatcher.give_up_queues("wrong")
            await broker.app.failed
            await broker.stop()
        else:
            await broker.crash()
            shutil.rmtree(broker.folder / harm)
        await broker.start()
        assert await broker.send("U", b"next") == 7
        assert await broker.send("V", b"next") == 0
        await broker.restart()
        assert await broker.bodies("U") == [b"next"]


@pytest.mark.parametrize("count", [7, 10])  # ten fill a file, which is then removed too
@pytest.mark.parametrize("harm", ["java", "kill"])
async def test_queue_without_saved_bounds_continues_its_offsets(
    tmp_path: Path, harm: str, count: int
) -> None:
    """Otherwise a consumer could be sent past the first messages of the queue."""
    config = {**IDLE, "delete_consume_queue_files_interval_ms": 1}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await broker.create_topic("U")
        await broker.fill(count, "U")
        if harm == "java":
            await broker.create_topic("T")
            await broker.fill(60)
            await broker.stop()
            min((broker.folder / "commitlog").iterdir()).unlink()
            # Java keeps the last file of a queue, and has none of ledgermq's own files.
            shutil.rmtree(broker.folder / "snapshot")
            with (broker.folder / "checkpoint").open("r+b") as file:
                file.seek(64)
                file.write(bytes(100))
        else:
            await without_its_first_file(broker)
            await broker.trimmed()
            await broker.fill(1)
            checkpoint = (broker.folder / "checkpoint").read_bytes()
            await broker.restart()
            await broker.crash()
            # Killed after the bounds were kept and before the checkpoint was.
            (broker.folder / "checkpoint").write_bytes(checkpoint)
        await broker.start()
        assert await broker.send("U", b"next") == count
        await broker.restart()
        assert await broker.bodies("U") == [b"next"]


async def test_a_queue_that_lost_its_files_is_no_empty_one_to_java(tmp_path: Path) -> None:
    config = {**IDLE, "delete_consume_queue_files_interval_ms": 1}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await broker.create_topic("U")
        await broker.fill(7, "U")
        await without_its_first_file(broker)
        await broker.trimmed()
        await broker.stop()
        shutil.rmtree(broker.folder / "consumequeue")
        await broker.start()
        await broker.restart()
        await broker.send("U", b"next")
        await broker.stop()
        data = (broker.folder / "consumequeue" / "U" / "0" / f"{0:020d}").read_bytes()
        units = [unpack_unit(data[at : at + 20]) for at in range(0, 160, 20)]
        assert min(unit.size for unit in units) > 0, "upstream's recovery ends at the first 0"


async def test_kill_after_the_removal_of_files_loses_nothing(tmp_path: Path) -> None:
    config = {**IDLE, "delete_consume_queue_files_interval_ms": 1}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await without_its_first_file(broker)
        await broker.trimmed()
        assert not (broker.folder / "consumequeue" / "T" / "0" / f"{400:020d}").exists()
        low = broker.app.reader.min_offset("T", 0)
        await broker.restart(kill=True)
        assert broker.master.dispatcher.units == 0, "not rebuilt"
        assert broker.app.reader.min_offset("T", 0) == low
        shutil.rmtree(broker.folder / "snapshot")
        await broker.restart(kill=True)
        assert broker.app.reader.min_offset("T", 0) == low


async def test_a_master_settles_just_after_a_save_has_ended(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        node = broker.app.node
        saving = node._begin(asyncio.sleep(0))
        while not saving.done():  # noqa: ASYNC110 (the task's callbacks must not have run yet)
            await asyncio.sleep(0)
        assert saving in list(node._saving)
        await node.settle()
