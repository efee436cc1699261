"""A group starts on the store of a Java DLedger group."""

import fcntl
import hashlib
import json
import shutil
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.queues.consume_queue import pack_unit
from ledgermq.broker.state.hidden_rows import REQUEST_MODE_ID
from ledgermq.broker.store_tools.backup import stopped
from ledgermq.broker.store_tools.import_store import import_java_store
from ledgermq.dledger.errors import CallerError, DamagedError
from ledgermq.dledger.store import entry
from ledgermq.remoting.bodies.group import ConsumerOffsetTable, SubscriptionGroupTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import encode_record
from tests.golden.captured import messages, rebuild
from tests.support import until
from tests.support.brokers import Brokers, pull_all

pytestmark = pytest.mark.thorough

SIZE = {"mapped_file_size_commit_log": 65536}
CLEAN, KILLED = "dledger-4.9.5/clean", "dledger-4.9.5/kill9"


def quiet(_: str) -> None:
    pass


def java_store(folder: Path, name: str = CLEAN) -> Path:
    """Restore the store of a Java node, without its large index."""
    rebuild(name, folder)
    for path in folder.glob("dledger-*/index"):
        shutil.rmtree(path)
    return folder


def content(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@contextmanager
def edited(path: Path) -> Iterator[dict[str, Any]]:
    """Change a JSON file of Java."""
    tree = ConsumerOffsetTable.decode(path.read_bytes())
    table = {"offsetTable": {key: dict(queues) for key, queues in tree.offset_table.items()}}
    yield table
    path.write_text(json.dumps(table))


@pytest.mark.parametrize("name", [CLEAN, KILLED])
async def test_every_message_is_there(
    tmp_path: Path, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    java = java_store(tmp_path / "java", name)
    before = content(java)
    group = Brokers(tmp_path / "ours", nodes=3, **SIZE)
    for member in group.peers:
        await import_java_store(group.config(member), [java], quiet)
    assert content(java) == before
    async with group:
        leader = await group.leader()
        assert "rebuilt" not in caplog.text, "the import has written queues and entry index"
        wanted: dict[tuple[str, int], list[tuple[int, str]]] = {}
        for message in messages(name):
            if message["topic"].startswith(("Gold", "%RETRY%")):
                queue = wanted.setdefault((message["topic"], message["queueId"]), [])
                queue.append((message["queueOffset"], message["body_sha256"]))
        assert wanted
        for (topic, queue_id), expected in wanted.items():
            found = await pull_all(group, topic, queue_id)
            assert [(m.queue_offset, sha(m.body)) for m in found] == expected
            assert await group.send(topic, queue_id=queue_id) == len(expected)
        table = ConsumerOffsetTable.decode((java / "config/consumerOffset.json").read_bytes())
        for queue_id, offset in table.offset_table["GoldA@CG_Store"].items():
            assert leader.node.query_offset("CG_Store", "GoldA", queue_id) == offset
        reply = await group.ask(leader, request(RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG))
        assert "CG_Store" in SubscriptionGroupTable.decode(reply.body).subscription_group_table
        await group.same_metadata()
        # Its delayed messages are delivered, its transactions have ended.
        await until(lambda: not leader.delivery.undelivered, what="nothing to deliver")


async def test_delayed_messages_come(tmp_path: Path) -> None:
    java = java_store(tmp_path / "java")
    (waiting,) = [
        m
        for m in messages(CLEAN)
        if m["topic"] == "SCHEDULE_TOPIC_XXXX" and m["properties"]["REAL_TOPIC"] == "GoldB"
    ][:1]
    offsets = {waiting["queueId"] + 1: waiting["queueOffset"]}
    (java / "config" / "delayOffset.json").write_text(json.dumps({"offsetTable": offsets}))
    group = Brokers(tmp_path, **SIZE)
    await import_java_store(group.config("n0"), [java], quiet)
    async with group:
        leader = await group.leader()
        await until(lambda: not leader.delivery.undelivered, what="nothing to deliver")
        queue_id = int(waiting["properties"]["REAL_QID"])
        found = [sha(m.body) for m in await pull_all(group, "GoldB", queue_id)]
        assert found.count(waiting["body_sha256"]) == 2  # once by Java


def sha(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()


def write_java_log(store: Path, messages: list[tuple[str, int, bytes, str]]) -> list[int]:
    """Write a log of (topic, queue offset, body, properties); return the records' positions."""
    data, places = b"", []
    for topic, offset, body, properties in messages:
        places.append(len(data) + entry.HEADER_BYTES)
        record = encode_record(
            topic=topic.encode(), queue_id=0, flag=0, queue_offset=offset,
            physical_offset=places[-1], sys_flag=0, born_timestamp_ms=0, born_host=bytes(8),
            store_timestamp_ms=0, store_host=bytes(8), reconsume_times=0,
            prepared_transaction_offset=0, body=body, properties=properties.encode(),
        )  # fmt: skip
        data += entry.encode(len(places) - 1, 1, len(data), record, 0)[0] + record
    node = store / "dledger-n0"
    (node / "data").mkdir(parents=True)
    (node / "data" / f"{0:020d}").write_bytes(data.ljust(65536, b"\0"))
    (node / "currterm").write_text("currTerm=1\nvoteLeader=\n")
    return places


async def test_what_java_5_and_deletions_leave_in_the_log(tmp_path: Path) -> None:
    """Topic T was deleted and created again, topic Gone was deleted."""
    java, revive = tmp_path / "java", "rmq_sys_REVIVE_LOG_RaftCluster"
    out = "REAL_TOPIC\x01T\x02REAL_QID\x010\x02TIMER_OUT_MS\x01{}\x02"
    pop = {"so": 0, "pt": 1, "it": 1, "c": "CG", "t": "T", "q": 0, "n": 2, "bm": 1, "ro": 0}
    log = [("T", n, b"older", "") for n in range(5)]
    log += [("Gone", 0, b"?", ""), ("T", 0, b"0", ""), ("T", 1, b"1", "")]
    log += [("rmq_sys_wheel_timer", n, b"t%d" % n, out.format(n * 1000)) for n in (0, 1)]
    log += [(revive, 0, json.dumps(pop | {"n": 1}).encode(), "")]  # Java has handled this one
    log += [(revive, 1, json.dumps(pop).encode(), "")]
    places = write_java_log(java, log)
    for topic, first in (("T", 6), ("rmq_sys_wheel_timer", 8), (revive, 10)):
        (java / "consumequeue" / topic / "0").mkdir(parents=True)
        units = [pack_unit(pos, 100, 0) for pos in places[first : first + 2]]
        (java / "consumequeue" / topic / "0" / f"{0:020d}").write_bytes(b"".join(units))
    (java / "config").mkdir()
    (java / "config" / "topics.json").write_text("{}")
    (java / "config" / "timercheck").write_bytes(struct.pack(">4q", 1000, 0, 2, 2))
    offsets = {f"{revive}@CID_RMQ_SYS_REVIVE_GROUP": {"0": 0}}
    (java / "config" / "consumerOffset.json").write_text(json.dumps({"offsetTable": offsets}))
    groups = {"subscriptionGroupTable": {"CG": {"groupName": "CG"}}}
    (java / "config" / "subscriptionGroup.json").write_text(json.dumps(groups))
    modes = {"T": {"CG": {"mode": "POP", "popShareQueueNum": 2}, "other": {"mode": "PULL"}}}
    text = json.dumps({"messageRequestModeMap": modes})
    (java / "config" / "messageRequestMode.json").write_text(text)
    group, lines = Brokers(tmp_path, **SIZE), list[str]()
    await import_java_store(group.config("n0"), [java], lines.append)
    assert "left out, as these topics were deleted: Gone" in lines
    async with group:
        leader = await group.leader()
        assert "Gone" not in leader.metadata.topics
        stored = [leader.node.query_offset(name, "T", REQUEST_MODE_ID) for name in modes["T"]]
        assert stored == [3, None]
        await until(lambda: leader.reader.max_offset("%RETRY%CG_T", 0) == 1, 20, "the popped one")
        assert [m.body for m in await pull_all(group, "%RETRY%CG_T")] == [b"1"]
        await until(lambda: not leader.delivery.undelivered, what="nothing to deliver")
        assert [m.body for m in await pull_all(group, "T")] == [b"0", b"1", b"t1"]


async def test_nodes_with_different_logs_are_no_group(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    java = java_store(tmp_path / "java")
    group = Brokers(tmp_path, nodes=2, **SIZE)
    await import_java_store(group.config("n0"), [java], quiet)
    with edited(java / "config" / "consumerOffset.json") as table:
        table["offsetTable"]["GoldA@CG_Store"] |= {0: 1}
    await import_java_store(group.config("n1"), [java], quiet)
    async with group:
        await until(lambda: "this node has another log" in caplog.text, what="the refusal")
        assert not any(app.node.ready for app in group.apps.values())


async def test_takes_the_most_advanced_node(tmp_path: Path) -> None:
    killed = java_store(tmp_path / "killed", KILLED)
    clean = java_store(tmp_path / "clean")
    lines: list[str] = []
    await import_java_store(
        Brokers(tmp_path, **SIZE).config("n0"), [killed, clean, killed], lines.append
    )
    assert lines[0].startswith(f"{clean}/dledger-n1: the log ends with entry")


async def test_queues_whose_messages_have_expired_go_on(tmp_path: Path) -> None:
    java = java_store(tmp_path / "java")
    (java / "dledger-n1" / "data" / f"{0:020d}").unlink()
    queue = java / "consumequeue" / "GoldA" / "7"
    queue.mkdir()
    unit = (1 << 20).to_bytes(8) + (100).to_bytes(4) + bytes(8)
    (queue / f"{200:020d}").write_bytes(unit * 3 + bytes(140))
    with edited(java / "config" / "consumerOffset.json") as table:
        table["offsetTable"]["GoldA@CG_Store"] |= {7: 13, 0: 10**6}
    group = Brokers(tmp_path, **SIZE)
    await import_java_store(group.config("n0"), [java], quiet)
    async with group:
        leader = await group.leader()
        assert leader.reader.max_offset("GoldA", 7) == 13
        assert leader.node.query_offset("CG_Store", "GoldA", 7) == 13
        end = leader.reader.max_offset("GoldA", 0)
        assert leader.node.query_offset("CG_Store", "GoldA", 0) == end
        assert await group.send("GoldA", queue_id=7) == 13


async def test_torn_end_is_left_out(tmp_path: Path) -> None:
    java = java_store(tmp_path / "java")
    config = Brokers(tmp_path, **SIZE).config("n0")
    await import_java_store(config, [java], quiet)
    whole = content(config.dledger_data_dir)
    shutil.rmtree(config.store_path_root_dir)
    last = max((java / "dledger-n1" / "data").iterdir())
    data = last.read_bytes()
    end = len(data.rstrip(b"\0"))
    last.write_bytes(data[:end] + bytes(16) + b"torn" + data[end + 20 :])
    await import_java_store(config, [java], quiet)
    assert content(config.dledger_data_dir) == whole


async def test_refusals(tmp_path: Path) -> None:
    java = java_store(tmp_path / "java")
    group = Brokers(tmp_path, **SIZE)
    config = group.config("n0")

    async def refusal(error: type[Exception] = CallerError, **more: Any) -> str:
        group._more |= more
        with pytest.raises(error) as found:
            await import_java_store(group.config("n0"), [java], quiet)
        assert not config.dledger_dir.exists()
        return str(found.value)

    with (java / "lock").open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1)  # as Java does
        assert "a broker uses" in await refusal()
    assert "Set mappedFileSizeCommitLog=65536" in await refusal(mapped_file_size_commit_log=1 << 20)
    group._more |= SIZE

    first = min((java / "dledger-n1" / "data").iterdir())
    data = bytearray(first.read_bytes())
    data[messages(CLEAN)[0]["commitLogOffset"] + 88] ^= 1  # in the body
    first.write_bytes(data)
    assert str(first) in await refusal(DamagedError)
    first.write_bytes((2).to_bytes(4) + bytes(data[4:]))
    assert "DLedger 0.4" in await refusal()
    (java / "commitlog").mkdir()
    (java / "commitlog" / f"{0:020d}").touch()
    assert "standalone commitlog" in await refusal()
    shutil.rmtree(java / "dledger-n1")
    assert "has the logs of 0 nodes" in await refusal()

    config.dledger_data_dir.mkdir(parents=True)
    with pytest.raises(CallerError, match="a store is in"):
        await import_java_store(config, [java], quiet)


async def test_a_node_with_an_empty_store_gets_javas_topics(tmp_path: Path) -> None:
    """They are only in the snapshot, so the leader must send it although it has the whole log."""
    java = java_store(tmp_path / "java")
    group = Brokers(tmp_path, nodes=3, **SIZE)
    for member in ("n0", "n1"):
        await import_java_store(group.config(member), [java], quiet)
    async with group:
        end = await group.send("GoldA") + 1
        new = group.apps["n2"]
        await until(lambda: new.reader.max_offset("GoldA", 0) == end, what="all at the new node")
        await group.same_metadata()


async def test_javas_folder_is_no_place_for_the_new_store(tmp_path: Path) -> None:
    """The log of n0 would be beside that of Java's n1, but the queues in place of Java's."""
    java = java_store(tmp_path / "n0")
    before = content(java)
    with pytest.raises(CallerError, match="Choose another storePathRootDir"):
        await import_java_store(Brokers(tmp_path, **SIZE).config("n0"), [java], quiet)
    assert content(java) == before


async def test_nodes_import_one_folder_side_by_side(tmp_path: Path) -> None:
    java = java_store(tmp_path / "java")
    (java / "lock").touch()
    config = Brokers(tmp_path, **SIZE).config("n0")
    with stopped(java):  # as another import does
        await import_java_store(config, [java], quiet)
        with (java / "lock").open("r+b") as file, pytest.raises(BlockingIOError):
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1)  # a Java broker cannot start
    assert config.dledger_dir.exists()
