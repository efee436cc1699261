"""Clients pull and look up messages that only the archive has."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.archive import downloads, lookup, sorting
from ledgermq.broker.archive.format import decode_directory
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.retention.room.limits import DiskUse
from ledgermq.broker.store_tools.archive_restore import restore_from_archive
from ledgermq.broker.store_tools.import_store import import_java_store
from ledgermq.remoting.bodies.stats import ConsumeStats, TopicStatsTable
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from ledgermq.remoting.request_tasks import MAX_RUNNING
from tests.integration.broker.store_tools.test_import_store import java_store, quiet
from tests.support import until
from tests.support.archives import uploaded
from tests.support.deploys import heartbeat
from tests.support.requests import pull_request, send_request, topic_request

from .old_messages import Archived, archived, numbers, queue_request

thorough = pytest.mark.thorough
# These tests need a loss. By default, unread messages stay in the log until the archive has them.
NO_HOLDS = {"unread_reserved_days": 0}
FIRST_OFFSET = Code.GET_MIN_OFFSET


async def three_pieces(group: Archived) -> None:
    """Archive the offsets 0 to 9, 10 to 19 and 20 to 29 of T/0."""
    for _ in range(3):
        await group.fill("T", 10)
        await group.archive()


async def restart_without_catalog(group: Archived) -> BrokerApp:
    await group.stop()
    group.config("n0").archive_catalog_file.unlink(missing_ok=True)
    await group.start()
    return await group.leader()


async def test_reads_from_offset_0_with_filters_and_by_position(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        await group.fill("T", 40)
        await group.fill("T", 3, queue_id=1)
        app = await group.leader()
        before = await group.read(app)
        await group.archive()
        await group.send("T", b"40")
        assert app.reader.min_offset("T", 0) == 40

        assert (await group.ask(app, queue_request(FIRST_OFFSET))).ext["offset"] == "0"
        assert (await group.ask(app, pull_request("T", 40))).ext["minOffset"] == "0"
        found = await group.read(app)
        assert (numbers(found), found[:40]) == (list(range(41)), before)
        assert numbers(await group.read(app, subscription="odd")) == list(range(1, 40, 2))
        sql = {"subscription": "n > 36", "expression_type": "SQL92"}
        assert numbers(await group.read(app, **sql)) == [37, 38, 39]
        assert numbers(await group.read(app, queue_id=1)) == [0, 1, 2]

        for shift, code in ((0, 0), (1, 1)):
            fields = {"offset": str(before[7].physical_offset + shift)}
            viewed = await group.ask(app, request(Code.VIEW_MESSAGE_BY_ID, fields))
            assert (viewed.code, decode_records(viewed.body)) == (code, [before[7]][code:])


async def test_a_group_without_a_start_gets_what_was_on_the_disks_when_it_began(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def start(name: str) -> int:
        fields = {"consumerGroup": name, "topic": "T", "queueId": "0", "orFirst": "true"}
        fields |= {"orLatest": "true", "setZeroIfNotFound": "false"}
        return int(
            (await group.ask(app, request(Code.QUERY_CONSUMER_OFFSET, fields))).ext["offset"]
        )

    async with archived(tmp_path) as group:
        app = await group.leader()
        for name in "first", "second":
            await group.fill("T", 10)
            await group.ask(app, heartbeat(group_name=name, lmq_or_first=True))
            await group.archive()
        assert [await start(name) for name in ("first", "second", "third")] == [0, 10, 20]
    (warning,) = (text for text in caplog.messages if "skips the archived messages" in text)
    assert "group second" in warning


@thorough
async def test_every_node_serves_old_messages_also_after_it_was_seeded(tmp_path: Path) -> None:
    async with archived(tmp_path, nodes=3) as group:
        await three_pieces(group)
        name = (await group.followers())[0].config.dleger_self_id
        await group.stop(name)
        shutil.rmtree(tmp_path / name)
        seeded = await group.start(name)
        await until(lambda: seeded.reader.max_offset("T", 0) == 30, what="the seeded queues")
        for app in group.apps.values():
            assert (await group.ask_until(app, pull_request("T", 0))).code == 0
            assert numbers(await group.read(app)) == list(range(10)) * 3


@thorough
async def test_offsets_by_time_resets_and_statistics(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        app = await group.leader()
        await three_pieces(group)
        last = queue_request(
            Code.SEARCH_OFFSET_BY_TIMESTAMP, timestamp=(1 << 63) - 1, boundaryType="upper"
        )
        assert (await group.ask(app, last)).ext["offset"] == "29"
        await group.fill("T", 5)
        times = [message.store_timestamp_ms for message in await group.read(app)]
        for at in sorted({t + step for t in times for step in (-1, 0, 1)}):
            lower, upper = sum(t < at for t in times), max(sum(t <= at for t in times) - 1, 0)
            for boundary, wanted in (("lower", lower), ("upper", upper)):
                command = queue_request(
                    Code.SEARCH_OFFSET_BY_TIMESTAMP, timestamp=at, boundaryType=boundary
                )
                assert int((await group.ask(app, command)).ext["offset"]) == wanted

        group.store.is_down = True  # the catalog has all that follows
        earliest = await group.ask(app, queue_request(Code.GET_EARLIEST_MSG_STORETIME))
        assert int(earliest.ext["timestamp"]) == times[0]
        stats = await group.ask(app, queue_request(Code.GET_TOPIC_STATS_INFO))
        assert [
            row.min_offset for row in TopicStatsTable.decode(stats.body).offset_table.values()
        ] == [0, 0]
        for fields, wanted in (({"timestamp": 0}, 0), ({"timestamp": -1, "offset": 10}, 10)):
            reset = queue_request(
                Code.INVOKE_BROKER_TO_RESET_OFFSET, group="CG", isForce="true", **fields
            )
            assert (await group.ask(app, reset)).code == 0
            assert app.node.query_offset("CG", "T", 0) == wanted
        progress = await group.ask(app, queue_request(Code.GET_CONSUME_STATS, consumerGroup="CG"))
        first, *_ = ConsumeStats.decode(progress.body).offset_table.values()
        assert (first.broker_offset, first.last_timestamp) == (35, times[9])


@thorough
async def test_send_back_copies_an_old_message_for_a_retry_or_as_a_dead_letter(
    tmp_path: Path,
) -> None:
    async with archived(tmp_path, message_delay_levels_ms=(10,)) as group:
        app = await group.leader()
        await three_pieces(group)
        old = await group.read(app, offset=13)
        for message, level, topic in ((old[0], 1, "%RETRY%CG"), (old[1], -1, "%DLQ%CG")):
            fields = {"offset": message.physical_offset, "group": "CG", "delayLevel": level}
            reply = await group.ask(app, queue_request(Code.CONSUMER_SEND_MSG_BACK, **fields))
            assert reply.code == 0, reply.remark
            await until(lambda t=topic: app.reader.max_offset(t, 0), what="the copy")
        await group.archive()
        assert numbers(await group.read(app, "%RETRY%CG")) == [3]
        assert numbers(await group.read(app, "%DLQ%CG")) == [4]


@thorough
async def test_recreated_topic_does_not_show_its_predecessors_messages(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        app = await group.leader()
        await group.fill("T", 8)
        await group.archive()
        await group.fill("T", 4)
        old = await group.read(app)
        await group.delete_topic("T")
        await group.create_topic("T")
        for body in (b"100", b"101"):
            await group.send("T", body)
        await group.archive()
        assert numbers(await group.read(app)) == [100, 101]
        for message in (old[0], old[8]):
            view = queue_request(Code.VIEW_MESSAGE_BY_ID, offset=message.physical_offset)
            assert "no message begins" in (await group.ask(app, view)).remark


@thorough
@pytest.mark.parametrize("has_catalog", [True, False])
async def test_absent_bucket_moves_no_consumer(tmp_path: Path, has_catalog: bool) -> None:
    async with archived(tmp_path) as group:
        await three_pieces(group)
        await group.send("T", b"30")
        app = await group.leader()
        assert (await group.ask(app, pull_request("T", 20))).code == 0
        group.store.is_down = True
        if not has_catalog:
            app = await restart_without_catalog(group)
            by_time = queue_request(Code.SEARCH_OFFSET_BY_TIMESTAMP, timestamp=0)
            assert (await group.ask(app, by_time)).code == 1
        assert (await group.ask(app, queue_request(FIRST_OFFSET))).ext["offset"] == "0"
        reply = await group.ask(app, pull_request("T", 0))
        assert (reply.code, "the store is down" in reply.remark) == (1, True), reply.remark
        assert numbers(await group.read(app, offset=30)) == [30]
        group.store.is_down = False
        assert (await group.ask_until(app, pull_request("T", 0))).code == 0
        assert len(await group.read(app)) == 31


@thorough
async def test_archive_that_starts_late_moves_consumers_to_its_first_message(
    tmp_path: Path,
) -> None:
    async with archived(tmp_path, tiered_storage_level="DISABLE", **NO_HOLDS) as group:
        await group.fill("T", 4)
        await group.archive()
        app = await group.restart_with(tiered_storage_level="NOT_IN_DISK")
        await until(lambda: app.metadata.archive, what="the start of the archive")
        await group.fill("T", 3)
        await group.archive()
        reply = await group.ask(app, pull_request("T", 0))
        assert (reply.code, reply.ext["nextBeginOffset"], reply.ext["minOffset"]) == (21, "4", "4")
        assert (await group.ask(app, queue_request(FIRST_OFFSET))).ext["offset"] == "4"
        assert numbers(await group.read(app, offset=4)) == [0, 1, 2]


@thorough
async def test_node_without_the_keys_rejects_old_pulls(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        await three_pieces(group)
        app = await group.restart_with(tiered_store_file_path=None)
        await group.send("T", b"30")
        reply = await group.ask(app, pull_request("T", 0))
        assert (reply.code, "objectStoreBucket" in reply.remark) == (1, True), reply.remark
        assert (await group.ask(app, queue_request(FIRST_OFFSET))).ext["offset"] == "0"
        assert numbers(await group.read(app, offset=30)) == [30]


@thorough
async def test_stalled_gets_are_shared_outlive_their_pulls_and_delay_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with archived(tmp_path) as group:
        app, store = await group.leader(), group.store
        await group.create_topic("T", queues=20)
        for queue_id in range(20):
            await group.fill("T", 1, queue_id)
        await group.archive()
        await group.ask(app, queue_request(Code.SEARCH_OFFSET_BY_TIMESTAMP, timestamp=0))
        store.is_stalled, store.data_gets = True, 0

        monkeypatch.setattr(lookup, "WAIT_S", 600.0)
        commands = [pull_request("T", 0, queue_id=n % 19) for n in range(2 * MAX_RUNNING)]
        waiting = asyncio.gather(*(group.ask(app, command) for command in commands))
        await until(lambda: store.data_gets == downloads.MAX_RUNNING, timeout_s=20, what="the GETs")
        # On the same connection. A handler serves this send, in a task.
        assert (await group.ask(app, send_request("New", b"1"))).code == 0
        assert numbers(await group.read(app, "New")) == [1]
        monkeypatch.setattr(lookup, "WAIT_S", 0.5)
        late = await group.ask(app, pull_request("T", 0, queue_id=19))
        assert (late.code, "try again" in late.remark) == (1, True)
        assert (waiting.done(), store.data_gets) == (False, downloads.MAX_RUNNING)

        store.is_stalled = False
        assert {reply.code for reply in await waiting} == {0}
        await until(lambda: store.data_gets == 20, what="the GET of the late pull")
        assert (await group.ask_until(app, pull_request("T", 0, queue_id=19))).code == 0
        assert store.data_gets == 20


@thorough
@pytest.mark.parametrize("kind", ["data", "dir"])
@pytest.mark.parametrize("is_missing", [True, False])
async def test_damaged_object_fails_only_its_reads(
    tmp_path: Path, kind: str, is_missing: bool
) -> None:
    async with archived(tmp_path) as group:
        await three_pieces(group)
        name = group.objects(kind)[1]
        intact = group.store.objects.pop(name)
        if not is_missing:
            group.store.objects[name] = bytes(len(intact))
        app = await restart_without_catalog(group)
        for offset in (20, 0):
            assert (await group.ask_until(app, pull_request("T", offset))).code == 0
        reply = await group.ask(app, pull_request("T", 10))
        assert (reply.code, name in reply.remark) == (1, True), reply.remark
        assert not app.failed.done()
        group.store.objects[name] = intact
        assert (await group.ask_until(app, pull_request("T", 10))).code == 0


@thorough
@pytest.mark.parametrize(
    "damage",
    [
        "",
        "DELETE FROM runs WHERE end_offset = 20",
        "UPDATE runs SET data = zeroblob(20)",
        "DELETE FROM pieces",
        "DROP TABLE runs",
        "PRAGMA user_version = 99",
    ],
)
async def test_damaged_catalog_is_rebuilt(tmp_path: Path, damage: str) -> None:
    async with archived(tmp_path) as group:
        await three_pieces(group)
        await group.read(await group.leader())
        await group.stop()
        path = group.config("n0").archive_catalog_file
        with closing(sqlite3.connect(path)) as db, db:
            db.execute(damage)
        if not damage:
            path.write_bytes(b"not a database" * 1000)
        await group.start()
        app = await group.leader()
        reply = await group.ask_until(app, pull_request("T", 10))
        assert [m.queue_offset for m in decode_records(reply.body)] == list(range(10, 20))


@thorough
async def test_start_reads_only_the_new_directories(tmp_path: Path) -> None:
    async with archived(tmp_path) as group:
        await three_pieces(group)
        await group.read(await group.leader())
        await group.stop()
        for name in group.objects("dir")[:-1]:
            del group.store.objects[name]
        await group.start()
        await group.fill("T", 10)
        await group.archive()
        assert len(await group.read(await group.leader())) == 40


@thorough
@pytest.mark.parametrize("kept_for", ["", "Kept"])
async def test_gap_moves_a_consumer_only_past_the_lost_messages(tmp_path: Path, kept_for) -> None:
    async with archived(tmp_path, **NO_HOLDS) as group:
        app = await group.leader()
        await group.ask(
            app, topic_request("T", 2, attributes=kept_for and f"+keep.unread.for={kept_for}")
        )
        await group.fill("T", 2)
        await group.archive()
        group.store.denied = {"put"}
        await group.fill("T", 3)
        end_pos = await group.complete_file()
        with patch.object(app.engine.gauge, "_read", lambda: [DiskUse(86 << 20, 14 << 20)]):
            app.engine.gauge.measure()
            await group.removed(end_pos)
        group.store.denied = set()
        await group.fill("T", 4)
        if kept_for:  # the messages that the archive lacks were carried
            assert numbers(await group.read(app)) == [0, 1, 0, 1, 2, 0, 1, 2, 3]
            return
        await group.archive()

        assert (await group.ask(app, pull_request("T", 0))).ext["nextBeginOffset"] == "2"
        reply = await group.ask(app, pull_request("T", 2))
        assert (reply.code, reply.ext["nextBeginOffset"], reply.ext["minOffset"]) == (21, "5", "0")
        assert numbers(await group.read(app, offset=5)) == [0, 1, 2, 3]


@thorough
async def test_imported_topic_starts_with_its_first_message(tmp_path: Path) -> None:
    """Its creation index is that of a message, not of an earlier record."""
    group = Archived(tmp_path)
    await import_java_store(group.config("n0"), [java_store(tmp_path / "java")], quiet)
    async with group:
        app = await group.leader()
        before = [await group.read(app, "GoldA", queue_id=n) for n in (0, 1)]
        await group.archive()
        assert app.reader.min_offset("GoldA", 0) == len(before[0]) > 0
        assert [await group.read(app, "GoldA", queue_id=n) for n in (0, 1)] == before
        first = min(queue[0].physical_offset for queue in before if queue)
        assert (
            await group.ask(app, queue_request(Code.VIEW_MESSAGE_BY_ID, offset=first))
        ).code == 0


@thorough
async def test_restored_group_moves_consumers_past_what_its_ancestor_deleted(
    tmp_path: Path,
) -> None:
    """Its sweep cannot raise first offsets by directories that no longer exist."""
    async with archived(tmp_path) as group:
        await three_pieces(group)
        config, parent = group.config("n0"), (await uploaded(group)).generation
        await group.stop()
        shutil.rmtree(config.store_path_root_dir)
        await restore_from_archive(config, ArchiveReader(group.store), parent, None)
        app = await group.start()
        await group.archive()
        deleted, kept, *_ = group.objects("dir")
        del group.store.objects[deleted]
        span = decode_directory(kept, group.store.objects[kept]).span
        await app.replica.node.trim_archive(span.pos)
        app = await restart_without_catalog(group)
        assert (await group.ask(app, queue_request(FIRST_OFFSET))).ext["offset"] == "10"
        reply = await group.ask(app, pull_request("T", 0))
        assert (reply.code, reply.ext["nextBeginOffset"]) == (21, "10")


@thorough
async def test_lost_catalog_row_skips_nothing_in_an_archive_that_started_late(
    tmp_path: Path,
) -> None:
    async with archived(tmp_path, tiered_storage_level="DISABLE", **NO_HOLDS) as group:
        await group.archive()
        await group.restart_with(tiered_storage_level="NOT_IN_DISK")
        await three_pieces(group)
        await group.read(await group.leader())
        await group.stop()
        with closing(sqlite3.connect(group.config("n0").archive_catalog_file)) as db, db:
            db.execute("DELETE FROM runs WHERE end_offset = 20")
        await group.start()
        reply = await group.ask_until(await group.leader(), pull_request("T", 10))
        assert [m.queue_offset for m in decode_records(reply.body)] == list(range(10, 20))


@thorough
async def test_readers_that_overflow_the_cache_do_not_download_a_run_for_each_pull(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cache has room for two of the four runs that are read in turn."""
    queues, count, size = range(4), 40, 1000
    monkeypatch.setattr(sorting, "BLOCK_BYTES", 4 * size)
    monkeypatch.setattr(downloads, "CACHE_BYTES", 3 * count * size)
    async with archived(tmp_path) as group:
        await group.create_topic("T", queues=len(queues))
        for queue_id in queues:
            await group.fill("T", count, queue_id, size)
            await group.archive()
        app, before = await group.leader(), group.store.got_bytes
        for offset in range(count):
            for queue_id in queues:
                command = pull_request("T", offset, queue_id=queue_id, max_msg_nums=1)
                assert numbers(decode_records((await group.ask(app, command)).body)) == [offset]
        assert group.store.got_bytes - before < 4 * len(queues) * count * size


async def test_a_consumer_that_outlived_its_topic_begins_in_the_archive(tmp_path: Path) -> None:
    queue = {"consumerGroup": "CG", "topic": "T", "queueId": "0"}
    async with archived(tmp_path) as group:
        await group.fill("T", 3)
        app = await group.leader()
        commit = request(Code.UPDATE_CONSUMER_OFFSET, queue | {"commitOffset": "2"})
        assert (await group.ask(app, commit)).code == 0
        await group.delete_topic("T")
        await group.create_topic("T")
        await group.fill("T", 40)
        await group.archive()
        assert app.reader.min_offset("T", 0) == 40
        start = await group.ask(app, request(Code.QUERY_CONSUMER_OFFSET, queue))
        moved = await group.ask(app, pull_request("T", 2))
        assert (start.ext["offset"], moved.ext["nextBeginOffset"]) == ("0", "0")
        assert numbers(await group.read(app)) == list(range(40))
