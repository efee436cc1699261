"""The store that `exportStore` writes, read as a Java broker reads it."""

import json
import struct
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.queues.consume_queue import pack_unit
from ledgermq.broker.store_tools.export_store import write_java_store
from ledgermq.broker.store_tools.import_store import import_java_store
from ledgermq.broker.store_tools.log_files import LogFiles
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.store import entry
from ledgermq.remoting.bodies.pop import RequestMode
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import MessageExt, decode_records
from tests.integration.broker.delivery.test_delivery import delays
from tests.integration.broker.store_tools.test_import_store import (
    CLEAN,
    KILLED,
    SIZE,
    content,
    edited,
    java_store,
    quiet,
    write_java_log,
)
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.pops import ack_request, pop_request
from tests.support.requests import send_request

pytestmark = pytest.mark.thorough

HOUR_MS = 3_600_000
Queues = dict[tuple[str, int], list[MessageExt]]


def java_queues(store: Path) -> Queues:
    """Build the queues as upstream does: from each message that was not rolled back."""
    queues: Queues = defaultdict(list)
    (node,) = store.glob("dledger-*")
    log = LogFiles(node / "data")
    for path in log.files:
        for batch in log.batches(path):
            for at, header in batch:
                record = batch.data[at + entry.HEADER_BYTES : at + header.size]
                (message,) = decode_records(record)
                assert message.physical_offset == header.pos + entry.HEADER_BYTES
                if message.sys_flag & 0xC in (0, 0x8):
                    queue = queues[message.topic, message.queue_id]
                    first = queue[0].queue_offset if queue else message.queue_offset
                    assert message.queue_offset == first + len(queue), message
                    queue.append(message)
    return queues


def tables(store: Path) -> dict[str, Any]:
    return {path.stem: json.loads(path.read_text()) for path in store.glob("config/*.json")}


def bodies(queue: list[MessageExt]) -> list[tuple[int, bytes]]:
    return [(message.queue_offset, message.body) for message in queue]


async def test_java_finds_what_the_group_had(tmp_path: Path) -> None:
    due_ms = int(time.time() * 1000) + HOUR_MS
    async with Brokers(tmp_path, **SIZE) as group:
        await group.create_topic("Deleted")
        await group.send("Deleted")
        await group.delete_topic("Deleted")
        await group.create_topic("T", queues=2)
        for _ in range(5):
            await group.send("T", b"older")
        await group.delete_topic("T")
        await group.create_topic("T", queues=2)
        for n in range(3):
            await group.send("T", b"%d" % n)
        leader = await group.leader()
        waiting = (
            delays(DELAY=3),
            delays(TIMER_DELIVER_MS=due_ms),
            delays(TIMER_DELAY_SEC=9999, UNIQ_KEY="id"),
        )
        replies = [
            await group.ask(leader, send_request("T", b"w%d" % n, 1, properties=text))
            for n, text in enumerate(waiting)
        ]
        recall = {
            "topic": "T",
            "producerGroup": "PG",
            "recallHandle": replies[2].ext["recallHandle"],
        }
        assert (await group.ask(leader, request(RequestCode.RECALL_MESSAGE, recall))).code == 0
        popped = await group.ask(leader, pop_request(queueId=0, invisibleTime=HOUR_MS))
        first, *_ = decode_records(popped.body)
        assert (await group.ask(leader, ack_request(popped, first))).code == 0
        mode = RequestMode(topic="T", consumer_group="CG", mode="POP", pop_share_queue_num=2)
        command = request(RequestCode.SET_MESSAGE_REQUEST_MODE, body=mode.encode())
        assert (await group.ask(leader, command)).code == 0
        await group.stop()
        before = content(tmp_path / "n0")
        node = write_java_store([group.config("n0")], tmp_path / "java", quiet)
        assert content(tmp_path / "n0") == before
    queues, files = java_queues(tmp_path / "java"), tables(tmp_path / "java")
    assert bodies(queues["T", 0]) == [(0, b"0"), (1, b"1"), (2, b"2")]
    assert bodies(queues["%RETRY%CG_T", 0]) == [(0, b"1"), (1, b"2")]
    assert bodies(queues["SCHEDULE_TOPIC_XXXX", 2]) == [(0, b"w0")]
    (timer,) = queues["rmq_sys_wheel_timer", 0]
    out_ms = int(timer.properties["TIMER_OUT_MS"])
    assert (timer.body, timer.properties["REAL_TOPIC"]) == (b"w1", "T")
    assert (out_ms % 1000, out_ms < due_ms <= out_ms + 1000) == (0, True)
    known = files["topics"]["topicConfigTable"].keys()
    assert {topic for topic, _ in queues} <= known
    assert not {name for name in known if name.startswith(("RMQ_SYS_LEDGERMQ", "Deleted"))}
    assert files["consumerOffset"]["offsetTable"]["T@CG"] == {"0": 3}
    modes = files["messageRequestMode"]["messageRequestModeMap"]
    assert modes == {"T": {"CG": json.loads(mode.encode())}}
    assert files["delayOffset"]["offsetTable"].get("3", 0) == 0
    assert struct.unpack(">4q", (tmp_path / "java/config/timercheck").read_bytes())[1:] == (0, 0, 0)
    last = LogFiles(node / "data").end
    assert f"committedIndex={last.index}" in (node / "checkpoint").read_text()
    assert f"currTerm={last.term}" in (node / "currterm").read_text()


async def test_what_the_offsets_do_not_include_yet_comes_once(tmp_path: Path) -> None:
    """A leader whose followers have stopped cannot store its last offsets."""
    async with Brokers(tmp_path, **SIZE) as group:
        await group.create_topic("T")
        leader = await group.leader()
        for text in (delays(DELAY=1), delays(TIMER_DELAY_MS=300)):
            assert (await group.ask(leader, send_request("T", properties=text))).code == 0
        await until(lambda: leader.reader.max_offset("T", 0) == 2, what="both deliveries")
        popped = await group.ask(leader, pop_request(queueId=0, invisibleTime=HOUR_MS))
        assert len(decode_records(popped.body)) == 2
        await group.crash()
    write_java_store([group.config("n0")], tmp_path / "java", quiet)
    files = tables(tmp_path / "java")
    assert ("rmq_sys_wheel_timer", 0) not in java_queues(tmp_path / "java")
    assert files["delayOffset"]["offsetTable"] == {"1": 1}
    assert files["consumerOffset"]["offsetTable"]["T@CG"] == {"0": 2}


async def test_java_goes_on_with_its_pops_where_it_was(tmp_path: Path) -> None:
    """Its offset is that of the last pop that it has processed; the second queue has expired."""
    java, revive = tmp_path / "java", "rmq_sys_REVIVE_LOG_RaftCluster"
    places = write_java_log(java, [(revive, n, b"{}", "") for n in range(2)])
    (java / "consumequeue" / revive / "0").mkdir(parents=True)
    units = b"".join(pack_unit(pos, 100, 0) for pos in places)
    (java / "consumequeue" / revive / "0" / f"{0:020d}").write_bytes(units)
    (java / "config").mkdir()
    (java / "config" / "topics.json").write_text("{}")
    key = f"{revive}@CID_RMQ_SYS_REVIVE_GROUP"
    text = json.dumps({"offsetTable": {key: {"0": 0, "1": 5}}})
    (java / "config" / "consumerOffset.json").write_text(text)
    config = Brokers(tmp_path, **SIZE).config("n0")
    await import_java_store(config, [java], quiet)
    write_java_store([config], tmp_path / "back", quiet)
    assert tables(tmp_path / "back")["consumerOffset"]["offsetTable"] == {key: {"0": 0}}


async def test_groups_begin_at_0_in_queues_without_messages(tmp_path: Path) -> None:
    """Java builds the queues from the log, and a queue whose messages have expired begins at 0."""
    java = java_store(tmp_path / "java")
    (java / "dledger-n1" / "data" / f"{0:020d}").unlink()
    (java / "consumequeue" / "GoldA" / "7").mkdir()
    unit = struct.pack(">qiq", 1 << 20, 100, 0)
    (java / "consumequeue" / "GoldA" / "7" / f"{200:020d}").write_bytes(unit * 3 + bytes(140))
    with edited(java / "config" / "consumerOffset.json") as table:
        table["offsetTable"]["GoldA@CG_Store"] |= {7: 13}
    config = Brokers(tmp_path, **SIZE).config("n0")
    await import_java_store(config, [java], quiet)
    write_java_store([config], tmp_path / "back", quiet)
    offsets = tables(tmp_path / "back")["consumerOffset"]["offsetTable"]["GoldA@CG_Store"]
    queues = java_queues(tmp_path / "back")
    assert offsets == {"0": 11, "1": 0, "7": 0}
    assert ("GoldA", 1) not in queues
    assert bodies(queues["GoldA", 0]) == bodies(java_queues(java)["GoldA", 0])


async def test_takes_the_most_advanced_node(tmp_path: Path) -> None:
    group = Brokers(tmp_path, nodes=3, **SIZE)
    configs = [group.config(name) for name in group.peers]
    for config, name in zip(configs, (KILLED, CLEAN, KILLED), strict=True):
        java = java_store(tmp_path / "java" / config.dleger_self_id, name)
        await import_java_store(config, [java], quiet)
    assert write_java_store(configs, tmp_path / "back", quiet) == tmp_path / "back" / "dledger-n1"


async def test_refusals(tmp_path: Path) -> None:
    full = tmp_path / "full"
    (full / "config").mkdir(parents=True)
    async with Brokers(tmp_path / "group", **SIZE) as group:
        await group.leader()
        config = group.config("n0")
        for folder, says in ((full, "is not empty"), (tmp_path / "new", "a broker uses")):
            with pytest.raises(CallerError, match=says):
                write_java_store([config], folder, quiet)
    assert not (tmp_path / "new").exists()
