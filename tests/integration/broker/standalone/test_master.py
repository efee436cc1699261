"""A whole broker without a group: its data after each kind of end and of damage."""

import errno
import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import CallerError, StorageError
from ledgermq.broker.standalone.checkpoint import Checkpoint
from ledgermq.dledger.disk import OsDisk
from ledgermq.dledger.errors import DamagedError, DiskFullError
from ledgermq.dledger.store.last_run import LastRunFile
from tests.support import until
from tests.support.output import read_line
from tests.support.requests import send_request
from tests.support.standalone import StandaloneApp, StandaloneBroker, crash, standalone_config

ANEW = "rebuilt from the log"


async def filled(broker: StandaloneBroker) -> dict[tuple[str, int], list[bytes]]:
    """Two topics, enough for several files of the log and of each queue."""
    await broker.create_topic("A", queues=2)
    await broker.create_topic("B")
    await broker.send("B", b"with a key", properties="KEYS\x01K\x02")
    return {
        ("A", 0): await broker.fill(45, "A", 0),
        ("A", 1): await broker.fill(25, "A", 1),
        ("B", 0): [b"with a key", *await broker.fill(29, "B", 0)],
    }


async def same(broker: StandaloneBroker, sent: dict[tuple[str, int], list[bytes]]) -> None:
    for (topic, queue_id), bodies in sent.items():
        assert await broker.bodies(topic, queue_id) == bodies


# --- restarts -------------------------------------------------------------------------------------


def nothing(_: Path) -> None:
    pass


def remove(*names: str) -> Callable[[Path], None]:
    def do(store: Path) -> None:
        for name in names:
            path = store / name
            shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)

    return do


def damage(pattern: str, at: int = 40) -> Callable[[Path], None]:
    """Change a byte of each such file."""

    def do(store: Path) -> None:
        for path in store.glob(pattern):
            with path.open("r+b") as file:
                file.seek(at)
                byte = file.read(1)
                file.seek(at)
                file.write(bytes([byte[0] ^ 0x55]))

    return do


def cut(pattern: str) -> Callable[[Path], None]:
    def do(store: Path) -> None:
        for path in sorted(store.glob(pattern))[-1:]:
            os.truncate(path, 60)

    return do


def start_machine(store: Path) -> None:
    """The machine lost power and has booted since the broker ended."""
    life = LastRunFile(store)
    life.save("the start before", sync_flush=True, running=True)
    life.close()


HARMS = {
    "nothing": nothing,
    "no queues": remove("consumequeue"),
    "no queue": remove("consumequeue/A/1"),
    "no queue file": remove("consumequeue/A/0/00000000000000000400"),
    "a queue cut short": cut("consumequeue/A/0/*"),
    "no index": remove("index"),
    "no checkpoint": remove("checkpoint"),
    "no snapshot": remove("snapshot"),
    "no life": remove("life"),
    "all derived": remove("consumequeue", "index", "checkpoint", "snapshot", "life"),
    "neither snapshot nor checkpoint": remove("checkpoint", "snapshot"),
    "damaged snapshot": damage("snapshot/*"),
    "damaged checkpoint": damage("checkpoint", 70),
    "damaged index": damage("index/*"),
    "damaged life": damage("life"),
    "last units wiped": damage("consumequeue/B/0/00000000000000000400", 9 * 20 + 3),
}


async def test_missing_queue_files_are_noticed_although_the_saved_bounds_are_older(
    tmp_path: Path,
) -> None:
    """A kill between the two writes of the keeper; then an operator removes a queue."""
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        await broker.master._keeper.save()
        checkpoint = (broker.folder / "checkpoint").read_bytes()
        sent["B", 0] += await broker.fill(1, "B")
        await broker.master._keeper.save()
        await broker.crash()
        (broker.folder / "checkpoint").write_bytes(checkpoint)
        remove("consumequeue/A/1")(broker.folder)
        await broker.start()
        await same(broker, sent)


@pytest.mark.parametrize("harm", HARMS)
async def test_all_is_there_after(tmp_path: Path, harm: str) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        for end in (broker.stop, broker.crash):
            await end()
            HARMS[harm](broker.folder)
            await broker.start()
            await same(broker, sent)
            for (topic, queue_id), bodies in sent.items():
                assert await broker.send(topic, b"more", queue_id) == len(bodies)
                bodies.append(b"more")
        await broker.restart(kill=False)
        await same(broker, sent)


async def test_clean_stop_needs_no_recovery(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        await broker.stop()
        caplog.clear()
        await broker.start()
        assert broker.master.dispatcher.units == 0
        assert broker.master._recovered.checked_from == broker.master.end_pos
        assert not [r for r in caplog.records if r.levelno >= logging.WARNING]
        await same(broker, sent)


async def test_after_kill_only_records_after_mark_are_checked(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        await broker.master._keeper.save()
        marked = broker.master.end_pos
        sent["B", 0] += await broker.fill(3, "B")
        await broker.restart(kill=True)
        assert broker.master._recovered.checked_from == marked
        assert broker.master.dispatcher.units == 3
        await same(broker, sent)


async def test_a_running_brokers_files_are_enough(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        await same(await broker.copy(), sent)


async def test_units_of_lost_messages_are_removed(tmp_path: Path) -> None:
    """ASYNC_FLUSH: the queue's file was on the disk before the log was."""
    async with StandaloneBroker(tmp_path, flush_disk_type="ASYNC_FLUSH") as broker:
        await broker.create_topic("A")
        await broker.create_topic("T")
        kept = await broker.fill(5)
        await broker.master._keeper.save()
        end = broker.master.end_pos
        await broker.fill(7)
        await broker.master.dispatcher.queues.flush_all()
        await broker.crash()
        with (broker.folder / "commitlog" / f"{0:020d}").open("r+b") as file:
            file.seek(end)
            file.write(bytes(20_000))
        await broker.start()
        await broker.fill(20, "A")
        await broker.stop()
        remove("snapshot")(
            broker.folder
        )  # or Java continues: the ends of the queues come from their files
        await broker.start()
        assert await broker.send("T", b"next") == 5
        assert await broker.bodies() == [*kept, b"next"]


@pytest.mark.parametrize("harm", [nothing, start_machine])
async def test_no_message_is_mistaken_for_a_torn_record(
    tmp_path: Path, harm: Callable[[Path], None]
) -> None:
    """Properties have no checksum, so zeros in them may be a lost sector."""
    async with StandaloneBroker(tmp_path, flush_disk_type="SYNC_FLUSH") as broker:
        await broker.create_topic("T")
        replies = {}
        for properties in ("P\x01" + "\0" * 511, "P\x01" + "\0" * 1500, "\0" * 511, "P\x01x"):
            body = properties.encode()
            replies[body] = await broker.ask(send_request("T", body, properties=properties))
        await broker.crash()
        harm(broker.folder)
        await broker.start()
        assert await broker.bodies() == [body for body, reply in replies.items() if not reply.code]
        assert [reply.code for reply in replies.values()] == [0, 13, 13, 0]
        assert "Put such bytes into the body" in replies[bytes(511)].remark


async def test_power_that_takes_the_name_abort_is_noticed(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await filled(broker)
        await broker.crash()
        broker.app.config.abort_path.unlink()
        await broker.start()
        assert not broker.master._recovered.was_clean


async def test_store_times_do_not_fall_over_a_restart(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        await broker.stop()
        path = broker.app.config.checkpoint_path
        before = Checkpoint(path)
        assert before.mark is not None
        await broker.start()
        assert broker.master.dispatcher.last_store_ms == before.times.physic_ms
        await broker.stop()
        assert Checkpoint(path).times == before.times, "nothing was forgotten"
        await broker.start()
        await same(broker, sent)


# --- topics and tables ----------------------------------------------------------------------------


async def test_topics_that_lost_their_settings_come_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        sent = await filled(broker)
        await broker.stop()
        remove("config")(broker.folder)
        await broker.start()
        assert "topic A has messages but no settings; it is created with 2 queues" in caplog.text
        config = broker.app.metadata.topics["A"]
        assert (config.read_queue_nums, config.write_queue_nums, config.perm) == (2, 2, 6)
        await same(broker, sent)
        await broker.restart(kill=True)
        await same(broker, sent)


@pytest.mark.parametrize("backup", [True, False])
async def test_groups_keep_their_place_in_topics_that_lost_their_settings(
    tmp_path: Path, backup: bool
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("A")
        await broker.create_topic("T")
        await broker.create_group("CG")
        await broker.fill(5)
        await broker.commit(3)
        await broker.stop()
        topics = broker.folder / "config" / "topics.json"
        topics.write_text("")
        if not backup:  # else that is from before T
            remove("config/topics.json", "config/topics.json.bak")(broker.folder)
        await broker.start()
        assert broker.app.node.query_offset("CG", "T", 0) == 3
        await broker.restart()
        assert broker.app.node.query_offset("CG", "T", 0) == 3


@pytest.mark.parametrize("backup", [True, False])
async def test_a_topic_made_again_that_lost_its_settings_keeps_its_messages(
    tmp_path: Path, backup: bool
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.fill(3)
        await broker.delete_topic("T")
        await broker.create_topic("T")
        bodies = await broker.fill(5)
        await broker.stop()
        remove("config/topics.json")(broker.folder)
        if not backup:  # else that is from before T was made again
            remove("config/topics.json.bak")(broker.folder)
        await broker.start()
        assert await broker.bodies() == bodies
        assert await broker.send("T", b"next") == len(bodies)


async def test_consumer_offset_beyond_queue_end_is_lowered(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """As after a loss of power with ASYNC_FLUSH: its offset was on disk, the messages were not."""
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T", queues=2)
        await broker.create_group("CG")
        await broker.fill(5)
        await broker.commit(5)
        await broker.stop()
        offsets = broker.folder / "config" / "consumerOffset.json"
        offsets.write_text(offsets.read_text().replace(":5", ":77"))
        await broker.start()
        assert "group CG is set back from 77 to 5 in T/0" in caplog.text
        assert broker.app.node.query_offset("CG", "T", 0) == 5
        assert ":5" in offsets.read_text()


# --- retention ------------------------------------------------------------------------------------


async def test_queues_and_index_follow_the_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config: dict[str, Any] = {
        "delete_when": tuple(str(hour) for hour in range(24)),
        "clean_resource_interval_ms": 5,
        "delete_commit_log_files_interval_ms": 1,
        "delete_consume_queue_files_interval_ms": 1,
    }
    async with StandaloneBroker(tmp_path, **config) as broker:
        sent = await filled(broker)
        sent["B", 0] += await broker.fill(60, "B")
        master = broker.master
        for start in master._log.segments.bases[:2]:
            os.utime(broker.folder / "commitlog" / f"{start:020d}", (1, 1))
        await master._keeper.save()
        await until(lambda: len(master._log.segments.bases) == 1, what="old files that go")
        await until(lambda: not master._trimming)
        begin = master._log.begin_pos
        assert begin > 0
        low = broker.app.reader.min_offset("A", 0)
        assert low == 45, "the oldest messages are gone"
        assert not (broker.folder / "consumequeue/A/0/00000000000000000000").exists()
        kept = await broker.pull_all("B")
        assert [m.body for m in kept] == sent["B", 0][-len(kept) :]
        assert all(m.physical_offset >= begin for m in kept)
        assert (await broker.pull("A", 0)).ext["minOffset"] == "45"
        caplog.clear()
        for kill in (False, True):
            await broker.restart(kill=kill)
            assert ANEW not in caplog.text
            assert broker.app.reader.min_offset("A", 0) == 45
            assert broker.app.reader.max_offset("A", 0) == 45
            assert [m.body for m in await broker.pull_all("B")] == [m.body for m in kept]
        assert await broker.send("A", b"next") == 45


# --- starts that fail -----------------------------------------------------------------------------


async def test_a_store_in_use_is_refused_by_name(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        with pytest.raises(CallerError, match=f"{broker.folder} is in use by another broker"):
            StandaloneApp(standalone_config(broker.folder), OsDisk())
        for field, key, name in (
            ("store_path_commit_log", "storePathCommitLog", "commitlog"),
            ("store_path_consume_queue", "storePathConsumeQueue", "consumequeue"),
            ("store_path_index", "storePathIndex", "index"),
        ):
            more = {field: broker.folder / name}
            with pytest.raises(CallerError, match=f"{name} is in use .* a {key} of its own"):
                StandaloneApp(standalone_config(tmp_path / "other", **more), OsDisk())
        await broker.create_topic("T")
        await broker.send("T")
        await broker.stop()
        app = StandaloneApp(standalone_config(broker.folder), OsDisk())
        await app.start()
        await crash(app)
        await broker.start()


def test_a_store_that_java_uses_is_in_use(tmp_path: Path) -> None:
    """Java locks a byte by fcntl. Source: start of DefaultMessageStore."""
    path, disk = tmp_path / "lock", OsDisk()
    take = "import fcntl, sys; f = open(sys.argv[1], 'r+b'); fcntl.lockf(f, 6, 1); print('held')"
    command = [sys.executable, "-c", f"{take}; sys.stdout.flush(); sys.stdin.read()", str(path)]
    path.touch()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as java:
        read_line(java, "held")
        with pytest.raises(BlockingIOError):
            disk.lock(path)
        java.communicate()
    fd = disk.lock(path)
    assert subprocess.run(command, capture_output=True, check=False).returncode == 1
    disk.close(fd)


@pytest.mark.parametrize("part", ["commitlog/", "topics.json", "checkpoint"])
async def test_a_store_that_cannot_be_opened_leaves_nothing_open(tmp_path: Path, part: str) -> None:
    broker = StandaloneBroker(tmp_path)
    disk = broker.disk
    await broker.start()
    await filled(broker)
    await broker.stop()
    assert not disk.opened
    path = broker.folder / "checkpoint"
    disk.fail("open", errno.EACCES, path="snapshot/" if part == "checkpoint" else part)
    before = path.read_bytes()
    with pytest.raises((StorageError, OSError)):
        StandaloneApp(standalone_config(broker.folder), disk)
    assert not disk.opened
    assert path.read_bytes() == before
    disk.repair()
    await broker.start()
    await broker.__aexit__()


async def test_a_start_that_fails_later_can_be_closed(tmp_path: Path) -> None:
    broker = StandaloneBroker(tmp_path)
    disk = broker.disk
    await broker.start()
    sent = await filled(broker)
    await broker.crash()
    disk.opened.clear()
    remove("consumequeue")(broker.folder)
    disk.fail("fdatasync", path="consumequeue")
    with pytest.raises(StorageError, match="fdatasync failed"):
        await broker.start()
    assert not disk.opened
    assert broker.app.config.abort_path.exists()
    disk.repair()
    await broker.start()
    await same(broker, sent)
    await broker.__aexit__()


async def test_an_index_file_that_is_missing_is_made_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = {"max_hash_slot_num": 16, "max_index_num": 20}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await broker.create_topic("T")
        for _ in range(70):
            await broker.send("T", properties="KEYS\x01K\x02")

        async def found() -> int:
            assert broker.master.index is not None
            return len((await broker.master.index.query("T", "K", 99, 0, 1 << 60)).offsets)

        assert await found() == 70
        await broker.restart()
        assert await found() == 70
        assert "no record begins" not in caplog.text
        await broker.stop()
        files = sorted((broker.folder / "index").iterdir())
        assert len(files) > 3
        files[1].unlink()
        await broker.start()

        async def is_whole() -> bool:
            return await found() == 70

        await until(is_whole, what="the keys of the missing file")


async def test_an_interrupted_start_after_a_loss_of_power_costs_no_key(tmp_path: Path) -> None:
    """The end of the index is lost with the power; only the first start after it knows of that."""
    config = {"max_hash_slot_num": 4096, "max_index_num": 4096}
    async with StandaloneBroker(tmp_path, **config) as broker:
        await broker.create_topic("T")
        await broker.fill(1)
        await broker.master._keeper.save()
        await broker.send("T", properties="KEYS\x01K\x02")
        await broker.send("T", properties="KEYS\x01other\x02")
        assert broker.master.index is not None
        assert (await broker.master.index.query("T", "K", 9, 0, 1 << 60)).offsets
        await broker.master.index.index.flush()
        await broker.crash()
        (index,) = (broker.folder / "index").iterdir()
        with index.open("r+b") as file:
            file.seek(40)  # the slots
            file.write(bytes(4096 * 4))
        start_machine(broker.folder)
        remove("consumequeue")(broker.folder)
        broker.disk.fail("fdatasync", path="snapshot")
        with pytest.raises(StorageError, match="snapshot"):
            await broker.start()
        broker.disk.repair()
        await broker.start()
        assert broker.master.index is not None
        assert (await broker.master.index.query("T", "K", 9, 0, 1 << 60)).offsets


async def test_a_full_disk_serves_reads_after_a_restart(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        disk = broker.disk
        sent = await filled(broker)
        await broker.create_group("CG")
        await broker.crash()
        disk.room, disk.rewrites = 0, True
        await broker.start()
        await same(broker, sent)
        disk.room = None
        assert await broker.send("B", b"more") == 30


async def test_stop_on_full_disk_is_unclean(tmp_path: Path) -> None:
    broker = StandaloneBroker(tmp_path)
    disk = broker.disk
    await broker.start()
    sent = await filled(broker)
    disk.room = 0
    with pytest.raises(DiskFullError, match="no room"):
        await broker.stop()
    assert broker.app.config.abort_path.exists()
    disk.room = None
    await broker.start()
    assert not broker.master._recovered.was_clean
    await same(broker, sent)
    await broker.__aexit__()


async def test_a_start_misses_what_was_synced_a_moment_before_a_kill(tmp_path: Path) -> None:
    """It was answered with SEND_OK, so a log without it is damaged, and not just torn."""
    async with StandaloneBroker(tmp_path, flush_disk_type="SYNC_FLUSH") as broker:
        await broker.create_topic("T")
        await broker.fill(10)
        end_pos = broker.master.end_pos
        await broker.crash()
        [file, *_] = sorted((broker.folder / "commitlog").iterdir())
        whole = file.read_bytes()
        for lost_bytes in (end_pos // 2, 300):
            file.write_bytes(whole[: end_pos - lost_bytes])
            with pytest.raises(DamagedError, match="the checkpoint says") as refused:
                await broker.start()
        copy = broker.folder.with_name("whole")
        file.write_bytes(whole)
        shutil.copytree(broker.folder, copy)
        file.write_bytes(whole[: end_pos - 300])
        # As the error says.
        (broker.folder / "checkpoint").unlink()
        os.truncate(file, int(str(refused.value).split("truncate -s ")[1].split()[0]))
        await broker.start()
        assert len(await broker.pull_all()) == 9
        await broker.crash()
        shutil.rmtree(broker.folder)
        copy.rename(broker.folder)
        await broker.start()
        assert len(await broker.pull_all()) == 10


async def test_the_store_keeps_its_id_across_starts(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.send("T")
        [first] = broker.folder.glob("store-id-*")
        await broker.restart()
        assert list(broker.folder.glob("store-id-*")) == [first]
