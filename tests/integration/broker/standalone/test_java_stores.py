"""Stores that a Java broker has written, opened by a master of ours."""

import json
import shutil
import struct
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.delivery.java_timer import read_java_timer
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.queues.consume_queue import UNIT_BYTES
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.message import decode_records
from tests.golden.captured import files, manifest, messages, rebuild
from tests.support import until
from tests.support.requests import pull_request
from tests.support.standalone import StandaloneBroker
from tests.unit.broker.standalone.standalone_logs import open_standalone, put


@pytest.mark.parametrize("kind", ["clean", "kill9"])
@pytest.mark.parametrize("queues", [True, False])
async def test_a_store_of_java_is_served(tmp_path: Path, kind: str, queues: bool) -> None:
    store = f"plain-4.9.5/{kind}"
    broker = StandaloneBroker(tmp_path)
    description = rebuild(store, broker.folder)
    sizes = {
        "mapped_file_size_commit_log": _size(description, "commitlog/"),
        "mapped_file_size_consume_queue": _size(description, "consumequeue/"),
    }
    if not queues:
        shutil.rmtree(broker.folder / "consumequeue")
    await broker.start(**sizes)
    wanted: dict[tuple[str, int], list[dict[str, Any]]] = {}
    for message in messages(store):
        if message["sysFlag"] & 0xC not in (0x4, 0xC):
            wanted.setdefault((message["topic"], message["queueId"]), []).append(message)
    rows = {(r.topic, r.queue_id): r for r in broker.master.dispatcher.queues.rows()}
    assert rows.keys() == wanted.keys()
    for (topic, queue_id), expected in wanted.items():
        row = rows[topic, queue_id]
        assert (row.min_offset, row.max_offset) == (0, len(expected))
        reader = broker.app.reader
        found = await reader.find_later(
            topic, queue_id, 0, max_count=10_000, max_bytes=1 << 30, codes=None
        )
        data = await reader.read(topic, queue_id, found)
        assert data is not None
        assert [m.physical_offset for m in decode_records(data)] == [
            m["commitLogOffset"] for m in expected
        ]
        assert [m.queue_offset for m in decode_records(data)] == list(range(len(expected)))
    await broker.restart(kill=True)
    assert {(r.topic, r.queue_id): r for r in broker.master.dispatcher.queues.rows()} == rows
    await broker.__aexit__()


@pytest.mark.parametrize("store", ["plain-4.9.5/clean", "plain-4.9.5/kill9"])
async def test_queues_made_from_the_log_are_those_of_java(tmp_path: Path, store: str) -> None:
    """Delayed messages too: Java delivers them when their unit says."""
    broker = StandaloneBroker(tmp_path)
    description = rebuild(store, broker.folder)
    shutil.rmtree(broker.folder / "consumequeue")
    await broker.start(
        mapped_file_size_commit_log=_size(description, "commitlog/"),
        mapped_file_size_consume_queue=_size(description, "consumequeue/"),
    )
    await broker.stop()
    _check_queues(broker.folder, store)
    # Release 0.1.0 had the hash of the tag there.
    delayed = broker.folder / "consumequeue/SCHEDULE_TOPIC_XXXX/0/00000000000000000000"
    units = delayed.read_bytes()
    end = -(-len(units.rstrip(b"\0")) // UNIT_BYTES) * UNIT_BYTES
    delayed.write_bytes(units[: end - 8] + bytes(8) + units[end:])
    await broker.start()
    await broker.stop()
    _check_queues(broker.folder, store)
    await broker.__aexit__()


def _timer_message(body: bytes, properties: bytes) -> OutgoingRecord:
    host = b"\x0a\0\0\x01\0\0\0\x01"
    return OutgoingRecord("rmq_sys_wheel_timer", 0, body, properties, 0, 0, 0, host)


def _check_queues(folder: Path, store: str) -> None:
    for queue in manifest(store)["dirs"]:
        if queue.startswith("consumequeue/"):
            for number, content in files(store, queue):
                path = folder / queue / f"{number:020d}"
                assert path.read_bytes().rstrip(b"\0") == content.rstrip(b"\0"), path


async def test_delayed_messages_that_java_has_left_are_delivered(tmp_path: Path) -> None:
    """Three lie in it, the last one is a retry. Java had delivered the first."""
    broker = StandaloneBroker(tmp_path)
    description = rebuild("plain-4.9.5/clean", broker.folder)
    progress = broker.folder / "config" / "delayOffset.json"
    assert "{1:3" in progress.read_text()
    progress.write_text(progress.read_text().replace("{1:3", "{1:1"))
    found = {("GoldB", 0): 0, ("GoldB", 1): 0, ("%RETRY%CG_Store", 0): 0}
    for message in messages("plain-4.9.5/clean"):
        if (queue := (message["topic"], message["queueId"])) in found:
            found[queue] += 1
    await broker.start(
        mapped_file_size_commit_log=_size(description, "commitlog/"),
        mapped_file_size_consume_queue=_size(description, "consumequeue/"),
    )
    found["GoldB", 1] += 1
    found["%RETRY%CG_Store", 0] += 1
    reader = broker.app.reader
    await until(
        lambda: {queue: reader.max_offset(*queue) for queue in found} == found, what="the other two"
    )
    await broker.__aexit__()


async def test_timer_messages_that_java_has_left_are_delivered(tmp_path: Path) -> None:
    """The file is that of 5.3.3: it had read three messages, and delivered one."""
    broker = StandaloneBroker(tmp_path)
    config = broker.folder / "config"
    config.mkdir(parents=True)
    (config / "timercheck").write_bytes(struct.pack(">4q", 1797902464000, 156, 3, 3).ljust(4096))
    async with broker:
        await broker.create_topic("T")
        await broker.app.node.create_topic(TopicConfig(topic_name="rmq_sys_wheel_timer"))
        for n, out_ms in enumerate((1797902463000, 1797902464000, 1797902465000, 1797902463000)):
            text = f"REAL_TOPIC\x01T\x02REAL_QID\x010\x02TIMER_OUT_MS\x01{out_ms}\x02"
            broker.app.node.append(_timer_message(b"%d" % n, text.encode()), lambda _: None)
        await until(lambda: broker.app.reader.max_offset("T", 0) >= 3, what="three messages")
        assert await broker.bodies("T") == [b"1", b"2", b"3"]


async def test_unreadable_progress_of_java_counts_as_zero(tmp_path: Path) -> None:
    broker = StandaloneBroker(tmp_path)
    config = broker.folder / "config"
    config.mkdir(parents=True)
    (config / "delayOffset.json").write_text("{")
    (config / "timercheck").write_text("short")
    async with broker:
        assert read_java_timer(broker.folder) == (0, 0)


# Of 5.3.3, but for the last field, which a later version may have.
GROUPS: dict[str, Any] = {
    "dataVersion": {"counter": 2, "stateVersion": 0, "timestamp": 1797902449385},
    "forbiddenTable": {"CG": {"T": 4}},
    "subscriptionGroupTable": {
        "CG": {
            "attributes": {},
            "brokerId": 0,
            "consumeBroadcastEnable": True,
            "consumeEnable": True,
            "consumeFromMinEnable": True,
            "consumeMessageOrderly": False,
            "consumeTimeoutMinute": 15,
            "groupName": "CG",
            "groupRetryPolicy": {
                "exponentialRetryPolicy": {"initial": 7000, "max": 70000, "multiplier": 3},
                "type": "EXPONENTIAL",
            },
            "groupSysFlag": 0,
            "notifyConsumerIdsChangedEnable": True,
            "retryMaxTimes": 16,
            "retryQueueNums": 1,
            "subscriptionDataSet": [
                {"expression": "*", "expressionType": "TAG", "topic": "T", "version": 5}
            ],
            "whichBrokerWhenConsumeSlowly": 1,
            "yetToCome": {"a": [1, {"b": None}]},
        }
    },
}


async def test_settings_of_groups_are_kept_and_obeyed(tmp_path: Path) -> None:
    broker = StandaloneBroker(tmp_path)
    path = broker.folder / "config" / "subscriptionGroup.json"
    path.parent.mkdir(parents=True)
    path.write_text(json.dumps(GROUPS))
    async with broker:
        await broker.create_topic("T")
        await broker.send("T")
        reply = await broker.pull("T")
        assert (reply.code, reply.remark) == (
            16,
            "the consumer group[CG] is forbidden for topic[T]",
        )
        assert (await broker.ask(pull_request("T", 0, consumer_group="Other"))).code == 0
        written = json.loads(path.read_text())
        assert written["forbiddenTable"] == GROUPS["forbiddenTable"]
        assert written["subscriptionGroupTable"]["CG"] == GROUPS["subscriptionGroupTable"]["CG"]
        # A group that is deleted takes all of it along.
        await broker.done(207, {"groupName": "CG"})
        await broker.create_group("CG")
        assert (await broker.pull("T")).code == 0
        row = json.loads(path.read_text())["subscriptionGroupTable"]["CG"]
        assert not row.keys() & {"groupRetryPolicy", "subscriptionDataSet", "yetToCome"}


def _size(description: dict[str, Any], folder: str) -> int:
    sizes: set[int] = {f["size"] for f in description["files"] if f["path"].startswith(folder)}
    (size,) = sizes
    return size


async def test_topic_recreated_by_java_starts_at_0(tmp_path: Path) -> None:
    broker = StandaloneBroker(tmp_path)
    broker.folder.mkdir()
    log, _ = open_standalone(broker.folder, segment_bytes=64 << 10)
    for offset in range(5):
        put(log, [b"old%d" % offset], queue_offset=offset, topic=b"T", queue_id=0)
    for offset in range(3):
        put(log, [b"new%d" % offset], queue_offset=offset, topic=b"T", queue_id=0)
    log.sync()
    log.close()
    await broker.start()
    assert await broker.bodies() == [b"new0", b"new1", b"new2"]
    assert await broker.send("T", b"x") == 3
    await broker.restart(kill=True)
    assert len(await broker.bodies()) == 4
    await broker.__aexit__()
