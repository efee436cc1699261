"""Topics, groups and consumer offsets of a broker without a group."""

import asyncio
import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.standalone import tables
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker

from .test_appends import outgoing


def table(broker: StandaloneBroker, name: str) -> dict[str, Any]:
    """Read a file of config/; Java writes numbers as keys."""
    text = (broker.folder / "config" / name).read_text()
    found: dict[str, Any] = json.loads(re.sub(r"([{,]\s*)(\d+):", r'\1"\2":', text))
    return found


def saved_offset(broker: StandaloneBroker) -> int | None:
    try:
        rows = table(broker, "consumerOffset.json")["offsetTable"]
    except FileNotFoundError:
        # Not saved yet, or a save is between its two renames.
        return None
    offset: int | None = rows.get("T@CG", {}).get("0")
    return offset


async def with_group(broker: StandaloneBroker, count: int = 3) -> None:
    await broker.create_topic("T")
    await broker.create_group("CG")
    await broker.fill(count)


# --- topics and groups ----------------------------------------------------------------------------


async def test_answered_changes_are_on_disk(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T", queues=3)
        await broker.create_group("CG")
        assert table(broker, "topics.json")["topicConfigTable"]["T"]["readQueueNums"] == 3
        assert "CG" in table(broker, "subscriptionGroup.json")["subscriptionGroupTable"]
        await broker.restart(kill=True)
        assert broker.app.metadata.topics["T"].read_queue_nums == 3
        assert "CG" in broker.app.metadata.groups
        await broker.done(
            RequestCode.DELETE_SUBSCRIPTIONGROUP, {"groupName": "CG", "cleanOffset": "true"}
        )
        await broker.restart(kill=True)
        assert "CG" not in broker.app.metadata.groups


async def test_the_file_of_a_long_table_follows_its_new_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "SHORT_FILE", 0)
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=20) as broker:
        for name in "TUV":
            await broker.create_topic(name)
            await broker.create_group(f"g{name}")
            await broker.app.node.put_offsets({("gT", name, 0): 0})
        folder = broker.folder / "config"
        await until(lambda: '"V"' in read_if_there(folder / "topics.json"))
        await until(lambda: '"gV"' in read_if_there(folder / "subscriptionGroup.json"))
        await until(lambda: '"V@gT"' in read_if_there(folder / "consumerOffset.json"))


async def test_change_on_full_disk_is_refused(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        broker.disk.room = 0
        with pytest.raises(AssertionError, match=r"not saved: .*topics\.json.*no room"):
            await broker.create_topic("T")
        assert not broker.app.failed.done()
        broker.disk.room = None
        await broker.create_topic("T")
        await broker.restart(kill=True)
        assert "T" in broker.app.metadata.topics


@pytest.mark.parametrize("kill", [False, True])
async def test_unsaved_tables_are_saved_when_disk_has_room(tmp_path: Path, kill: bool) -> None:
    """Producers and consumers use the topic, and nothing repeats the change."""
    retry_ms = 20 if kill else 3_600_000
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=retry_ms) as broker:
        broker.disk.room = 0
        with pytest.raises(AssertionError, match="not saved"):
            await broker.create_topic("T", queues=4)
        with pytest.raises(AssertionError, match="not saved"):
            await broker.create_group("CG")
        broker.disk.room = None
        await broker.send("T")
        if kill:
            folder = broker.folder / "config"
            await until(lambda: "CG" in read_if_there(folder / "subscriptionGroup.json"))
        await broker.restart(kill=kill)
        assert broker.app.metadata.topics["T"].write_queue_nums == 4
        assert "CG" in broker.app.metadata.groups


def read_if_there(path: Path) -> str:
    return path.read_text() if path.exists() else ""


async def test_the_table_of_offsets_shows_unsaved_ones_without_applying_them(
    tmp_path: Path,
) -> None:
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=3_600_000) as broker:
        await with_group(broker)
        node = broker.app.node
        await node.put_offsets({("CG", "T", 0): 1})
        await broker.commit(3)
        assert dict(node.offset_rows())["T@CG"] == {0: 3}
        assert node.metadata.offset("CG", "T", 0) == 1


async def test_unsaved_offsets_are_retried_without_new_commits(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=5) as broker:
        await with_group(broker)
        broker.disk.room = 0
        await broker.commit(3)
        await until(lambda: not broker.app.node._offsets._moved, what="a try to save them")
        await until(lambda: not broker.app.node._saving)
        broker.disk.room = None
        await until(lambda: saved_offset(broker) == 3)


async def test_a_disk_that_fails_under_a_table_stops_the_broker(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        broker.disk.fail("fdatasync", path="topics.json")
        with pytest.raises(AssertionError, match="this broker stops"):
            await broker.create_topic("T")
        assert "topics.json" in str(await broker.app.failed)
        sending = asyncio.create_task(broker.ask(send_request("TBW102")))
    assert (await sending).code == ResponseCode.GO_AWAY


async def test_a_broker_that_stops_takes_no_change(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        node = broker.app.node
        node.halt("it stops")
        for change in (node.delete_topic("T"), node.delete_group("CG", True)):
            with pytest.raises(PeerError, match="this broker stops"):
                await change


# --- deletion -------------------------------------------------------------------------------------


async def test_a_topic_made_again_begins_at_0_without_its_old_messages(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await with_group(broker, 30)
        await broker.commit(20)
        await broker.delete_topic("T")
        assert not (broker.folder / "consumequeue" / "T").exists()
        assert (await broker.ask(send_request("T"))).code in (0, ResponseCode.TOPIC_NOT_EXIST)
        await broker.create_topic("T")
        begun = broker.app.reader.max_offset("T", 0)
        assert begun <= 1, "one may have created the topic again by itself"
        assert broker.app.node.query_offset("CG", "T", 0) is None
        await broker.send("T", b"new")
        for harm in (None, "consumequeue", "snapshot", "checkpoint"):
            await broker.crash()
            if harm == "checkpoint":
                (broker.folder / harm).unlink()
            elif harm:
                shutil.rmtree(broker.folder / harm)
            await broker.start()
            assert (await broker.bodies())[-1] == b"new"
            assert broker.app.reader.min_offset("T", 0) == 0
            assert broker.app.reader.max_offset("T", 0) == begun + 1
            # The pull of `bodies` has begun the queue for the marked group.
            assert broker.app.node.query_offset("CG", "T", 0) == 0


async def test_recreated_topic_does_not_rebuild_queues(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The bounds that were kept last are those of the old topic."""
    config = {"flush_interval_consume_queue_ms": 3_600_000}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await with_group(broker, 30)
        await broker.create_topic("U")
        await broker.fill(30, "U")
        await broker.master._keeper.save()
        await broker.delete_topic("T")
        await broker.create_topic("T")
        bodies = await broker.fill(5)
        await broker.restart(kill=True)
        assert "rebuilt from the log" not in caplog.text
        assert broker.master.dispatcher.units == 5
        assert await broker.bodies() == bodies
        assert len(await broker.bodies("U")) == 30


async def test_deleted_topic_stays_deleted_after_rebuild(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, auto_create_topic_enable=False) as broker:
        await with_group(broker, 20)
        await broker.delete_topic("T")
        await broker.crash()
        shutil.rmtree(broker.folder / "consumequeue", ignore_errors=True)
        await broker.start()
        assert "T" not in broker.app.metadata.topics
        assert not broker.master.dispatcher.queues.rows()


async def test_deletion_is_saved_before_files_are_removed(tmp_path: Path) -> None:
    """Copies of the files at each sync and each removal of a deletion: a kill at any point."""
    async with StandaloneBroker(tmp_path, flush_disk_type="ASYNC_FLUSH") as broker:
        disk = broker.disk
        await with_group(broker, 12)
        await broker.create_topic("U")
        await broker.send("U", b"other")
        await broker.commit(12)
        await broker.master._keeper.save()
        await broker.send("U", b"not synced")
        deletion = asyncio.create_task(broker.delete_topic("T"))
        for point in ("commitlog", "deletedTopics", "consumerOffset", "topics"):
            before = disk.waiting
            disk.hold(point)
            await until(lambda n=before: disk.waiting > n, what=f"a sync of {point}")
            assert not deletion.done()
            await check_copy(broker, point)
        disk.release()
        await deletion
        await check_copy(broker, "end")


async def check_copy(broker: StandaloneBroker, point: str) -> None:
    for harm in ("", "consumequeue"):
        target = broker.folder.parent / f"{point}-{harm}"
        shutil.copytree(broker.folder, target / "store")
        if harm:
            shutil.rmtree(target / "store" / harm)
        copy = StandaloneBroker(target)
        async with copy:
            reader = copy.app.reader
            count = len(await copy.pull_all("T")) if "T" in copy.app.metadata.topics else 0
            if point == "commitlog":
                assert count == 12
            else:
                assert count in (0, 12)
            offset = copy.app.node.query_offset("CG", "T", 0) or 0
            assert offset <= reader.max_offset("T", 0)
            assert (await copy.bodies("U"))[0] == b"other"
            if point == "end":
                assert "T" not in copy.app.metadata.topics
            await copy.create_topic("T")
            assert await copy.send("T", b"next") == count
            assert (await copy.bodies("T"))[-1] == b"next"


async def test_deletion_waits_for_pending_messages(tmp_path: Path) -> None:
    config: dict[str, Any] = {"flush_disk_type": "SYNC_FLUSH", "auto_create_topic_enable": False}
    async with StandaloneBroker(tmp_path, **config) as broker:
        disk = broker.disk
        await broker.create_topic("T")
        disk.hold("commitlog")
        told: list[Any] = []
        broker.app.node.append(outgoing(b"last"), told.append)
        deletion = asyncio.create_task(broker.delete_topic("T"))
        await until(lambda: broker.app.node._deleting)
        late = await broker.ask(send_request("T", b"late"))
        assert late.code == ResponseCode.TOPIC_NOT_EXIST
        assert not told
        assert not deletion.done()
        disk.release()
        await deletion
        assert told[0].queue_offset == 0
        assert not broker.app.node._deleting


async def test_deletion_does_not_wait_for_refused_messages(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        disk = broker.disk
        await with_group(broker)
        told: list[Any] = []
        disk.room = 0
        broker.app.node.append(outgoing(bytes(5000)), told.append)
        deletion = asyncio.create_task(broker.app.node.delete_topic("T"))
        await until(lambda: told)
        assert told[0].code == ResponseCode.SERVICE_NOT_AVAILABLE
        disk.room = None
        # With or without room for the note, the deletion ends and others can begin.
        await asyncio.gather(deletion, return_exceptions=True)
        await broker.create_topic("U")


async def test_topic_is_kept_when_deletion_cannot_be_saved(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        disk = broker.disk
        await with_group(broker)
        await broker.create_topic("U")
        disk.room = 0
        with pytest.raises(AssertionError, match=r"not saved: .*deletedTopics\.json"):
            await broker.delete_topic("T")
        disk.room = None
        assert broker.master._tables.deleted == {}
        await broker.delete_topic("U")
        assert await broker.send("T", b"x") == 3
        await broker.crash()
        shutil.rmtree(broker.folder / "consumequeue", ignore_errors=True)
        await broker.start()
        assert len(await broker.bodies()) == 4


async def test_records_behind_a_cut_log_are_not_of_the_deleted_topic(tmp_path: Path) -> None:
    """An operator moved the end of the log away: places are used a second time."""
    async with StandaloneBroker(tmp_path) as broker:
        await with_group(broker, 3)
        await broker.delete_topic("T")
        await broker.stop()
        shutil.rmtree(broker.folder / "commitlog")
        (broker.folder / "checkpoint").unlink()
        await broker.start()
        await broker.create_topic("T")
        assert await broker.send("T", b"new") == 0
        await broker.crash()
        shutil.rmtree(broker.folder / "consumequeue", ignore_errors=True)
        await broker.start()
        assert await broker.bodies() == [b"new"]


# --- consumer offsets -----------------------------------------------------------------------------


async def test_offsets_are_seen_at_once_and_saved_now_and_then(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=30) as broker:
        await with_group(broker)
        for offset in (1, 2):
            await broker.commit(offset)
            assert broker.app.node.query_offset("CG", "T", 0) == offset
        await until(lambda: saved_offset(broker) == 2)
        await broker.restart(kill=True)
        assert broker.app.node.query_offset("CG", "T", 0) == 2


async def test_offsets_are_saved_by_a_stop_and_not_before_their_time(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=3_600_000) as broker:
        await with_group(broker)
        await broker.commit(2)
        assert saved_offset(broker) is None
        await broker.restart(kill=True)
        assert broker.app.node.query_offset("CG", "T", 0) is None
        await broker.commit(2)
        await broker.restart()
        assert saved_offset(broker) == 2
        assert broker.app.node.query_offset("CG", "T", 0) == 2


async def test_offsets_that_move_to_the_last_are_saved_by_the_engine_itself(
    tmp_path: Path,
) -> None:
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=3_600_000) as broker:
        await with_group(broker)
        broker.app.node.commit_offset("CG", "T", 0, 2)
        await broker.app.node.close()
        assert saved_offset(broker) == 2


async def test_offsets_that_found_no_room_are_saved_by_the_stop(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=5) as broker:
        await with_group(broker)
        broker.disk.room = 0
        await broker.commit(3)
        told = "offsets are in memory only"
        await until(lambda: told in caplog.text)
        enough = len(broker.disk.failed) + 3
        await until(lambda: len(broker.disk.failed) >= enough)
        assert caplog.text.count(told) == 1
        assert not broker.app.failed.done()
        broker.disk.room = None
        await broker.restart()
        assert broker.app.node.query_offset("CG", "T", 0) == 3


async def test_nothing_is_left_behind_by_a_broker_that_failed(tmp_path: Path) -> None:
    broker = StandaloneBroker(tmp_path, flush_consumer_offset_interval_ms=5)
    await broker.start()
    await with_group(broker)
    broker.disk.fail("fdatasync", path="config")
    await broker.commit(1)
    await broker.app.failed
    broker.app.node.commit_offset("CG", "T", 0, 2)
    await broker.stop()
    assert not broker.app.node._saving
    assert broker.app.node._offsets._timer is None
    await broker.__aexit__()


async def test_unknown_names_create_no_queue(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.pull("nobody", 0)
        reply = await broker.ask(
            request(RequestCode.GET_MAX_OFFSET, {"topic": "nobody", "queueId": "0"})
        )
        assert reply.code != 0 or reply.ext["offset"] == "0"
        assert not broker.master.dispatcher.queues.rows()


async def test_offsets_wait_for_the_sync_of_the_log(tmp_path: Path) -> None:
    """A group is never ahead of the log; later offsets do not overtake earlier ones."""
    async with StandaloneBroker(tmp_path, flush_disk_type="ASYNC_FLUSH") as broker:
        await broker.create_topic("T")
        await broker.create_group("CG")
        node, metadata = broker.app.node, broker.app.metadata
        broker.disk.hold("commitlog")
        await broker.fill(2)
        for offset in (1, 2):
            await broker.commit(offset)
            node.flush_offsets()
            await broker.send("T")
        assert metadata.offset("CG", "T", 0) is None
        assert node.query_offset("CG", "T", 0) == 2
        broker.disk.release()
        await until(lambda: metadata.offset("CG", "T", 0) == 2, what="the last offset")
        await broker.stop()
        assert metadata.offset("CG", "T", 0) == 2
