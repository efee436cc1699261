"""Exports, backups and admin requests of a broker group that has carried unread messages."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ledgermq.broker.store_tools.backup import back_up, restore
from ledgermq.broker.store_tools.export_store import write_java_store
from ledgermq.broker.store_tools.import_store import import_java_store
from ledgermq.broker.store_tools.log_files import LogFiles
from ledgermq.broker.store_tools.sent_messages import records_of
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from ledgermq.remoting.names import PARCEL_TOPIC
from tests.integration.broker.store_tools.test_export_store import (
    HOUR_MS,
    bodies,
    java_queues,
    tables,
)
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.parcels import CARRYING, FILE_BYTES, read_from, small_disks, turn_over
from tests.support.pops import pop_request
from tests.support.requests import group_request, pull_request, send_request, topic_request

BODIES = [(b"%d" % n).ljust(1000) for n in range(100)]


@pytest.fixture(autouse=True)
def disks() -> Iterator[dict[str, int]]:
    with small_disks() as sizes:
        yield sizes


async def backlog(group: Brokers, topic: str = "T", count: int = len(BODIES)) -> None:
    leader = await group.leader()
    await group.create_topic(topic)
    assert (await group.ask(leader, group_request("CG"))).code == 0
    for body in BODIES[:count]:
        await group.send(topic, body)
    await leader.node.put_offsets({("CG", topic, 0): 0})


async def carry(group: Brokers) -> None:
    leader = await group.leader()
    await turn_over(partial(group.ask, leader), leader)


async def served(group: Brokers, topic: str = "T", offset: int = 0) -> list[bytes]:
    found = await read_from(partial(group.ask, await group.leader()), topic, offset)
    return [message.body for message in found]


@pytest.mark.thorough
async def test_an_export_unpacks_the_parcels_and_can_be_imported(tmp_path: Path) -> None:
    async with Brokers(tmp_path / "old", **CARRYING) as group:
        leader = await group.leader()
        for topic, count in ("T", 100), ("Quiet", 10), ("Popped", 3), ("Again", 5):
            await backlog(group, topic, count)
        await leader.node.put_offsets({("CG", "T", 0): 7})
        popped = await group.ask(leader, pop_request(topic="Popped", invisibleTime=HOUR_MS))
        assert len(decode_records(popped.body)) == 3
        await carry(group)
        await carry(group)
        await group.send("T", b"local")
        await group.delete_topic("Again")
        await backlog(group, "Again", 1)
        originals = await read_from(partial(group.ask, leader), "T", 7)
        await group.stop()
    java = tmp_path / "java"
    node = write_java_store([group.config("n0")], java, print)
    queues, files = java_queues(java), tables(java)
    assert bodies(queues["T", 0]) == [*enumerate([*BODIES, b"local"])][7:]
    assert [m.store_timestamp_ms for m in queues["T", 0]] == [
        m.store_timestamp_ms for m in originals
    ]
    assert bodies(queues["Quiet", 0]) == [*enumerate(BODIES[:10])]
    assert bodies(queues["%RETRY%CG_Popped", 0]) == [*enumerate(BODIES[:3])]
    assert bodies(queues["Again", 0]) == [(0, BODIES[0])]
    offsets = files["consumerOffset"]["offsetTable"]
    assert [offsets[f"{topic}@CG"] for topic in ("T", "Quiet")] == [{"0": 7}, {"0": 0}]
    assert PARCEL_TOPIC not in {topic for topic, _ in queues}
    assert PARCEL_TOPIC not in str(files)
    log = LogFiles(node / "data")
    stored = [decode_records(r)[0] for path in log.files for _, r in records_of(log, path)]
    assert log.first.log_index == log.end.index + 1 - len(stored) >= 0
    ends = {m.physical_offset + m.store_size for m in stored}
    assert log.first.pos + 2 * FILE_BYTES - 8 in ends, "the last unpacked file is filled up"
    assert {any(m.body) for m in stored if m.topic == PARCEL_TOPIC} == {False}

    (java / "consumequeue").mkdir()
    new = Brokers(tmp_path / "new", **CARRYING)
    await import_java_store(new.config("n0"), [java], print)
    async with new:
        assert await served(new, "T", 7) == [*BODIES[7:], b"local"]
        assert await served(new, "Quiet") == BODIES[:10]


@pytest.mark.thorough
async def test_a_backup_has_the_carried_messages(tmp_path: Path) -> None:
    async with Brokers(tmp_path / "old", **CARRYING) as group:
        await backlog(group)
        await carry(group)
        back_up(group.config("n0"), tmp_path / "backup", print)
    new = Brokers(tmp_path / "new", **CARRYING)
    restore(new.config("n0"), tmp_path / "backup", print)
    async with new:
        assert await served(new) == BODIES
        assert await new.send("T") == len(BODIES)


async def test_no_request_shows_or_changes_the_topic_of_the_parcels(tmp_path: Path) -> None:
    fields = {"topic": PARCEL_TOPIC, "consumerGroup": "CG", "group": "CG", "queueId": "0"}
    fields |= {"timestamp": "0", "isForce": "true", "index": "0", "count": "9", "key": "*"}
    fields |= {"maxNum": "9", "beginTimestamp": "0", "endTimestamp": str(1 << 62)}
    named = [
        request(RequestCode[name], fields)
        for name in """DELETE_TOPIC_IN_BROKER GET_TOPIC_CONFIG GET_TOPIC_STATS_INFO GET_MAX_OFFSET
        GET_MIN_OFFSET SEARCH_OFFSET_BY_TIMESTAMP GET_EARLIEST_MSG_STORETIME QUERY_MESSAGE
        QUERY_CONSUME_QUEUE INVOKE_BROKER_TO_RESET_OFFSET QUERY_CONSUMER_OFFSET""".split()  # noqa: SIM905
    ]
    named += [topic_request(PARCEL_TOPIC, 1), send_request(PARCEL_TOPIC)]
    named += [pull_request(PARCEL_TOPIC, 0), pop_request(topic=PARCEL_TOPIC)]
    lists = [
        RequestCode.GET_ALL_TOPIC_CONFIG,
        RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_BROKER,
        RequestCode.GET_ALL_CONSUMER_OFFSET,
        RequestCode.GET_BROKER_RUNTIME_INFO,
        RequestCode.GET_CONSUME_STATS,
    ]
    async with Brokers(tmp_path, name_servers=1, **CARRYING) as group:
        leader = await group.leader()
        await backlog(group, count=5)
        assert (await group.ask(leader, topic_request(PARCEL_TOPIC, 1))).code
        await carry(group)
        pos = leader.engine.parcels.catalog.pieces(("T", 0))[0].parcel.pos
        named.append(request(RequestCode.VIEW_MESSAGE_BY_ID, {"offset": str(pos)}))
        assert [c.code for c in named if not (await group.ask(leader, c)).code] == []
        for code in lists:
            reply = await group.ask(leader, request(code, fields))
            assert (reply.code, PARCEL_TOPIC.encode() in reply.body) == (0, False)
        await group.create_topic("Later")
        table = group.name_servers[0].server.table
        await until(lambda: table.route("Later"), what="a later registration")
        assert table.route(PARCEL_TOPIC) is None
        assert PARCEL_TOPIC not in leader.engine.stats.topic_puts.totals()
        assert await served(group) == BODIES[:5]
        await group.stop()
    exported = tables(tmp_path / "n0")
    assert "T" in exported["topics"]["topicConfigTable"]
    assert PARCEL_TOPIC not in str(exported)
