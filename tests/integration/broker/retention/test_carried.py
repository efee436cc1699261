"""Carried messages stay readable at their offsets and in order, for every kind of request."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.delivery.internal_queues import NotStoredError
from ledgermq.broker.delivery.pop import stalled
from ledgermq.broker.retention.parcels.catalog import PARCEL_QUEUE
from ledgermq.broker.retention.room.admission import Admission
from ledgermq.broker.retention.room.free_room import Room
from ledgermq.broker.retention.room.holds import Scope
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, decode_records, join_properties
from ledgermq.remoting.message.priority import PRIORITY
from ledgermq.remoting.names import PARCEL_TOPIC
from tests.integration.broker.group.test_topic_expiry import Hour
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.pops import ack_request, bodies, pop_request, started
from tests.support.requests import group_request, pull_request, send_request, topic_request
from tests.support.standalone import StandaloneBroker

from .removals import SETTINGS, Broker, ask, end_file, leader_of, limit_disk, remove_files

QUEUE = {"topic": "T", "queueId": "0"}
ALL_TIMES = {"beginTimestamp": "0", "endTimestamp": str(1 << 62), "maxNum": "32"}


@pytest.fixture(params=[Brokers, StandaloneBroker], ids=["group", "master"])
async def broker(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Broker]:
    async with request.param(tmp_path, **SETTINGS, enable_property_filter=True) as broker:
        await ask(broker, topic_request("T", 2))
        await ask(broker, group_request("CG"))
        yield broker


async def send(broker: Broker, numbers: range, size: int = 0) -> None:
    for n in numbers:
        properties = join_properties({"TAGS": f"t{n % 3}", "KEYS": f"k{n} all", "n": str(n)})
        await ask(broker, send_request("T", b"%d" % n + b" " * size, properties=properties))


async def pull(
    broker: Broker, offset: int = 0, topic: str = "T", **more: object
) -> list[MessageExt]:
    found: list[MessageExt] = []
    while (reply := await ask(broker, pull_request(topic, offset, **more), None)).code in (0, 20):
        found += decode_records(reply.body)
        offset = int(reply.ext["nextBeginOffset"])
    assert reply.code == 19, reply.remark
    return found


async def offset_of(broker: Broker, code: Code, **more: str) -> int:
    return int((await ask(broker, request(code, QUEUE | more))).ext["offset"])


def numbers(found: list[MessageExt] | RemotingCommand) -> list[int]:
    return [int(m.body) for m in (found if isinstance(found, list) else decode_records(found.body))]


async def test_pulls_get_the_same_records_after_two_carries_and_a_kill(broker: Broker) -> None:
    await send(broker, range(30), 1000)
    before = await pull(broker)
    await ask(
        broker,
        request(Code.UPDATE_CONSUMER_OFFSET, QUEUE | {"consumerGroup": "CG", "commitOffset": "4"}),
    )
    await remove_files(broker)
    await send(broker, range(30, 35))
    before += await pull(broker, 30)
    await remove_files(broker)
    await broker.crash()
    await broker.start()
    await send(broker, range(35, 37))
    assert (await leader_of(broker)).reader.queue("T", 0).min_offset == 35
    found = await pull(broker, 4)
    assert (found[:-2], numbers(found)) == (before[4:], list(range(4, 37)))
    assert await offset_of(broker, Code.GET_MIN_OFFSET) == 4
    assert (await ask(broker, pull_request("T", 3), 21)).ext["nextBeginOffset"] == "4"


async def test_a_first_worker_with_javas_default_start_gets_them(broker: Broker) -> None:
    await send(broker, range(3))
    await remove_files(broker)
    assert await offset_of(broker, Code.QUERY_CONSUMER_OFFSET, consumerGroup="CG") == 0
    assert numbers(await ask(broker, pop_request(initMode=1))) == [0, 1, 2]


async def test_a_python_group_without_a_start_gets_them(broker: Broker) -> None:
    await send(broker, range(3))
    await remove_files(broker)
    await send(broker, range(3, 5))
    fields = {"orLatest": "true", "orFirst": "true", "setZeroIfNotFound": "false"}
    for _ in "before its moment is stored", "afterwards":
        assert (
            await offset_of(broker, Code.QUERY_CONSUMER_OFFSET, consumerGroup="CG", **fields) == 0
        )


async def test_filters_select_among_carried_messages(broker: Broker) -> None:
    await send(broker, range(9))
    await remove_files(broker)
    await send(broker, range(9, 12))
    assert numbers(await pull(broker, subscription="t1")) == [1, 4, 7, 10]
    by_sql = await pull(broker, subscription="n > 6 AND n < 10", expression_type="SQL92")
    assert numbers(by_sql) == [7, 8, 9]
    assert numbers(await ask(broker, pop_request(exp="t2", expType="TAG")))[:3] == [2, 5, 8]


async def test_queries_find_carried_messages(broker: Broker) -> None:
    for n in range(5):
        await send(broker, range(n, n + 1))
        sent_ms = wall_ms()
        await until(lambda ms=sent_ms: wall_ms() > ms, what="the next millisecond")
    before = await pull(broker)
    await remove_files(broker)
    await send(broker, range(5, 6))
    for n, message in enumerate(before):
        at = str(message.store_timestamp_ms)
        assert await offset_of(broker, Code.SEARCH_OFFSET_BY_TIMESTAMP, timestamp=at) == n
        by_id = request(Code.VIEW_MESSAGE_BY_ID, {"offset": str(message.physical_offset)})
        by_key = request(Code.QUERY_MESSAGE, {"topic": "T", "key": f"k{n}", **ALL_TIMES})
        for command in by_id, by_key:
            assert decode_records((await ask(broker, command)).body) == [message]
    of_all = request(Code.QUERY_MESSAGE, {"topic": "T", "key": "all", **ALL_TIMES})
    assert sorted(numbers(await ask(broker, of_all))) == list(range(6))
    earliest = await ask(broker, request(Code.GET_EARLIEST_MSG_STORETIME, QUEUE))
    assert int(earliest.ext["timestamp"]) == before[0].store_timestamp_ms


@pytest.mark.parametrize("order", ["false", "true"])
async def test_pops_get_carried_messages_in_order(broker: Broker, order: str) -> None:
    await send(broker, range(7))
    await remove_files(broker)
    await send(broker, range(7, 10))
    found = []
    while (reply := await ask(broker, pop_request(order=order, maxMsgNums=3), None)).code == 0:
        found += numbers(reply)
        for message in decode_records(reply.body):
            await ask(broker, ack_request(reply, message))
    assert found == list(range(10))


async def test_a_long_pop_is_not_redelivered(broker: Broker) -> None:
    await send(broker, range(2))
    reply = await ask(broker, pop_request())
    first, second = decode_records(reply.body)
    await remove_files(broker)
    await broker.stop()
    await broker.start()
    await ask(broker, pop_request(), 210)
    assert "%RETRY%CG_T" not in (await leader_of(broker)).metadata.topics
    await ask(broker, ack_request(reply, first))
    await ask(broker, ack_request(reply, second, invisibleTime=0))
    assert numbers(await ask(broker, pop_request(pollTime=20_000))) == [1]


async def test_a_carried_message_can_be_sent_back(broker: Broker) -> None:
    await send(broker, range(3))
    offset = str((await pull(broker))[1].physical_offset)
    await remove_files(broker)
    fields = {"offset": offset, "group": "CG", "delayLevel": "-1"}
    await ask(broker, request(Code.CONSUMER_SEND_MSG_BACK, fields))
    await remove_files(broker)
    assert numbers(await pull(broker, topic="%DLQ%CG")) == [1]


async def test_carried_messages_keep_their_priority(broker: Broker) -> None:
    await ask(broker, topic_request("P", 3, attributes="+message.type=PRIORITY"))
    for levels in [0, 2, 1], [1, 2]:
        await remove_files(broker)
        for level in levels:
            properties = join_properties({PRIORITY: str(level)})
            await ask(broker, send_request("P", b"%d" % level, properties=properties))
    popped = [await ask(broker, pop_request(topic="P", maxMsgNums=1)) for _ in range(5)]
    assert [int(bodies(reply)) for reply in popped] == [2, 2, 1, 1, 0]


async def test_a_new_topic_gets_no_message_of_a_deleted_one(broker: Broker) -> None:
    """The parcel of the deleted topic stays in the log, and has the same offsets."""
    await send(broker, range(100, 106))
    await remove_files(broker)
    old = (await pull(broker))[0]
    await broker.delete_topic("T")
    await ask(broker, topic_request("T", 2))
    await send(broker, range(3))
    for restarts in False, True:
        if restarts:
            await broker.crash()
            await broker.start()
        assert numbers(await pull(broker)) == [0, 1, 2]
        await ask(broker, request(Code.VIEW_MESSAGE_BY_ID, {"offset": str(old.physical_offset)}), 1)
        await ask(
            broker, request(Code.QUERY_MESSAGE, {"topic": "T", "key": "k100", **ALL_TIMES}), 22
        )
    await remove_files(broker)
    assert numbers(await pull(broker)) == [0, 1, 2]


async def test_parcels_are_closed_to_clients(broker: Broker) -> None:
    await send(broker, range(1))
    await remove_files(broker)
    app = await leader_of(broker)
    parcels = app.reader.queue(*PARCEL_QUEUE)
    offset, end = str(parcels.read(parcels.min_offset, 1)[0].physical_offset), parcels.max_offset
    queue = {"topic": PARCEL_TOPIC, "queueId": "0", "consumerGroup": "CG"}
    requests = [
        send_request(PARCEL_TOPIC),
        pull_request(PARCEL_TOPIC, parcels.min_offset),
        pop_request(topic=PARCEL_TOPIC),
        topic_request(PARCEL_TOPIC, 1),
        request(Code.DELETE_TOPIC_IN_BROKER, queue),
        request(Code.QUERY_MESSAGE, queue | ALL_TIMES | {"key": "*"}),
        request(Code.QUERY_CONSUME_QUEUE, queue | {"index": "0", "count": "9"}),
        request(Code.UPDATE_CONSUMER_OFFSET, queue | {"commitOffset": "0"}),
        request(Code.VIEW_MESSAGE_BY_ID, {"offset": offset}),
        request(Code.CONSUMER_SEND_MSG_BACK, {"offset": offset, "group": "CG", "delayLevel": "-1"}),
    ]
    assert [one for one in requests if not (await ask(broker, one, None)).code] == []
    await broker.client.oneway(app.config.address, requests[7])
    assert numbers(await pull(broker)) == [0]
    assert (app.node.query_offset("CG", *PARCEL_QUEUE), parcels.max_offset) == (None, end)


async def test_a_broker_with_room_carries_nothing(broker: Broker) -> None:
    app = await leader_of(broker)
    await send(broker, range(3))
    limit_disk(app, 20)
    for _ in range(4):
        await end_file(broker)
    await asyncio.sleep(0.1)  # five checks
    assert (app.engine.begin_pos, PARCEL_TOPIC in app.metadata.topics) == (0, False)


async def test_pops_by_key_keep_each_key_in_order(tmp_path: Path) -> None:
    async with started(tmp_path, **SETTINGS) as keys:
        await keys.send("a1 b1 a2 b2")
        first = await keys.pop("a1 b1", lmqPerKey=1)
        await remove_files(keys.group)
        await keys.send("a3 c1")
        await keys.group.crash()
        await keys.group.start()
        await keys.ack(first, "a1")
        second = await keys.pop("a2 c1", lmqPerKey=1)
        await keys.ack(second, "a2")
        await keys.pop("a3")
        await keys.ack(first, "b1")
        await keys.pop("b2")


async def test_reserve_time_ends_carried_messages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hour = Hour(monkeypatch)
    async with Brokers(tmp_path, **SETTINGS) as group:
        await ask(group, topic_request("T", 1))
        await send(group, range(3))
        await hour.passes()
        await send(group, range(3, 5))
        await remove_files(group)
        await ask(group, topic_request("T", 1, attributes="+reserve.time=1"))
        await hour.whole_round()
        assert await offset_of(group, Code.GET_MIN_OFFSET) == 3
        await remove_files(group)
        assert numbers(await pull(group, 3)) == [3, 4]
        await ask(group, request(Code.QUERY_MESSAGE, {"topic": "T", "key": "k0", **ALL_TIMES}), 22)


async def test_retries_without_room_get_their_copies_when_their_file_goes(
    broker: Broker, monkeypatch
) -> None:
    leader = await leader_of(broker)
    monkeypatch.setattr(Admission, "_of_retries", lambda *_: "the disk is full")
    await send(broker, range(5))
    assert numbers(await ask(broker, pop_request(maxMsgNums=3, invisibleTime=1))) == [0, 1, 2]

    async def is_overdue() -> bool:
        return (await leader._find_unread(Scope())).overdue == {("T", 0): 3}

    await until(is_overdue)
    await remove_files(broker)
    assert numbers(await pull(broker, 3)) == [3, 4]
    assert sorted(numbers(await ask(broker, pop_request()))) == [0, 1, 2, 3, 4]


async def test_a_retry_without_room_is_popped_again_in_place(broker: Broker, monkeypatch) -> None:
    monkeypatch.setattr(stalled, "_STALLED_MS", 0)
    await leader_of(broker)
    monkeypatch.setattr(Admission, "_of_retries", lambda *_: "the disk is full")
    await send(broker, range(5))
    assert numbers(await ask(broker, pop_request(invisibleTime=1))) == [0, 1, 2, 3, 4]
    for wanted in ([0], [1, 2, 3, 4]):  # one trial, and four for its ack
        reply = await ask(broker, pop_request(pollTime=20_000))
        assert numbers(reply) == wanted
        assert {(m.topic, m.reconsume_times) for m in decode_records(reply.body)} == {("T", 0)}
        await ask(broker, ack_request(reply, decode_records(reply.body)[0]))
    await broker.crash()
    await broker.start()
    popped = (await leader_of(broker)).delivery.popped
    await popped.ready()
    assert [one.note.offsets for one in popped.invisible()] == [[2, 3, 4]]


@pytest.mark.parametrize(
    ("of_topic", "of_group", "holds"),
    [
        ("+hold.unread=true", "true", True),
        ("+hold.unread=false", "true", False),
        ("+hold.unread=true", "false", False),
        ("+keep.unread.for=CG", "false", True),
    ],
)
async def test_only_exempt_pops_are_given_up_if_their_copies_do_not_fit(
    broker, monkeypatch, of_topic, of_group, holds
) -> None:
    await ask(broker, topic_request("T", 2, attributes=of_topic))
    await ask(broker, group_request("CG", f"+hold.unread={of_group}"))
    await send(broker, range(3))
    await ask(broker, pop_request())
    leader = await leader_of(broker)
    monkeypatch.setattr(Room, "for_copies", lambda *_: 0)
    popped = leader.delivery.popped
    with pytest.raises(NotStoredError) if holds else nullcontext():
        await popped.store_again(leader.engine.end_pos)
    assert len(popped.invisible()) == holds
