"""Requests 11 and 361: each status, long polling, filters, followers, offsets."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from ledgermq.base.errors import ConnectionLostError
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.group.rebuild import Rebuild
from ledgermq.broker.log.reader import MessageReader
from ledgermq.dledger.disk import OsDisk, gather_cached
from ledgermq.remoting import frame
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.stats import ConsumeStats
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import decode_records
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.support import until
from tests.support.brokers import LONG_LEASE, Brokers, behind_its_commits
from tests.support.pops import pop_request
from tests.support.requests import pull_request, send_request
from tests.support.standalone import StandaloneBroker

COMMIT, SUSPEND, SUBSCRIPTION = 1, 2, 4
WAIT = SUSPEND | SUBSCRIPTION


async def send(
    group: Brokers, body: bytes, tag: str = "", topic: str = "T", **properties: str
) -> None:
    named = {"TAGS": tag, **properties}
    text = "".join(f"{name}\x01{value}\x02" for name, value in named.items() if value)
    reply = await group.ask(await group.leader(), send_request(topic, body, properties=text))
    assert reply.code == 0


async def heartbeat(
    group: Brokers,
    app: BrokerApp,
    version: int,
    expression: str,
    model: str = "CLUSTERING",
    kind: str = "TAG",
    language: str = "GO",
) -> None:
    body = (
        '{"clientID":"c","consumerDataSet":[{"groupName":"CG","consumeType":"CONSUME_PASSIVELY",'
        f'"messageModel":"{model}","consumeFromWhere":"CONSUME_FROM_FIRST_OFFSET",'
        f'"subscriptionDataSet":[{{"topic":"T","subString":"{expression}","subVersion":{version},'
        f'"expressionType":"{kind}"}}]}}]}}'
    )
    command = request(RequestCode.HEART_BEAT, {}, body.encode())
    command.language = language
    assert (await group.ask(app, command)).code == 0


async def filled(group: Brokers, count: int = 5, queues: int = 1) -> BrokerApp:
    await group.create_topic("T", queues)
    for i in range(count):
        await send(group, b"m%d" % i, f"Tag{i % 2}")
    return await group.leader()


# --- statuses ---------------------------------------------------------------------------------


@pytest.mark.parametrize("code", [11, 361])
async def test_found(tmp_path: Path, code: int) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        command = pull_request("T", 1, max_msg_nums=3)
        command.code = code
        reply = await group.ask(app, command)
        assert (reply.code, reply.remark) == (0, "FOUND")
        assert reply.ext == {
            "suggestWhichBrokerId": "0",
            "nextBeginOffset": "4",
            "minOffset": "0",
            "maxOffset": "5",
            "topicSysFlag": "0",
            "groupSysFlag": "0",
        }
        units = app.dispatcher.queues.get("T", 0).read(1, 3)
        stored = [await app.log.read_at(u.physical_offset, u.size) for u in units]
        assert reply.body == b"".join(stored)


@pytest.mark.parametrize(
    ("messages", "offset", "code", "remark", "following"),
    [
        pytest.param(5, 5, 19, "OFFSET_OVERFLOW_ONE", 5, id="at the end"),
        pytest.param(5, 6, 21, "OFFSET_OVERFLOW_BADLY", 5, id="past the end"),
        pytest.param(5, -1, 21, "OFFSET_TOO_SMALL", 0, id="before the begin"),
        pytest.param(0, 0, 19, "NO_MESSAGE_IN_QUEUE", 0, id="empty queue"),
        pytest.param(0, 3, 21, "NO_MESSAGE_IN_QUEUE", 0, id="past an empty queue"),
    ],
)
async def test_nothing_found(
    tmp_path: Path, messages: int, offset: int, code: int, remark: str, following: int
) -> None:
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        app = await filled(group, messages)
        reply = await group.ask(app, pull_request("T", offset))
        assert (reply.code, reply.remark) == (code, remark)
        assert reply.ext["nextBeginOffset"] == str(following)
        assert reply.ext["maxOffset"] == str(messages)
        assert reply.body == b""


async def test_without_a_match_the_next_offset_is_after_the_checked_messages(
    tmp_path: Path,
) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        reply = await group.ask(app, pull_request("T", 0, subscription="Other"))
        assert (reply.code, reply.remark) == (20, "NO_MATCHED_MESSAGE")
        assert reply.ext["nextBeginOffset"] == "5"
        # The pull is not held: more messages can be checked.
        waiting = pull_request("T", 0, subscription="Other", sys_flag=WAIT)
        assert (await group.ask(app, waiting)).code == 20


@pytest.mark.parametrize(
    ("expression", "bodies"),
    [
        ("*", [b"m0", b"m1", b"m2", b"m3", b"m4"]),
        ("", [b"m0", b"m1", b"m2", b"m3", b"m4"]),
        ("Tag1", [b"m1", b"m3"]),
        (" Tag1 || Nothing ", [b"m1", b"m3"]),
        ("Tag0||Tag1", [b"m0", b"m1", b"m2", b"m3", b"m4"]),
    ],
)
async def test_tag_filter(tmp_path: Path, expression: str, bodies: list[bytes]) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        reply = await group.ask(app, pull_request("T", 0, subscription=expression))
        assert [m.body for m in decode_records(reply.body)] == bodies
        assert int(reply.ext["nextBeginOffset"]) == 5


async def test_answer_is_limited_in_count_and_bytes(tmp_path: Path) -> None:
    async with Brokers(
        tmp_path, max_transfer_count_in_memory=4, max_transfer_bytes_in_memory=1000
    ) as group:
        await group.create_topic("T")
        for size in (1, 1, 1, 1, 1, 2000, 400, 400, 400):
            await send(group, b"x" * size)
        app = await group.leader()
        taken = []
        at = 0
        while at < 9:
            reply = await group.ask(app, pull_request("T", at, max_msg_nums=32))
            taken.append(len(decode_records(reply.body)))
            at = int(reply.ext["nextBeginOffset"])
        assert taken == [4, 1, 1, 1, 1, 1]  # at least one message, however large
        reply = await group.ask(app, pull_request("T", 0, max_msg_nums=0))
        assert len(decode_records(reply.body)) == 1


# --- refusals ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("more", "code"),
    [
        pytest.param({"topic": INTERNAL_TOPIC}, 16, id="internal topic"),
        pytest.param({"topic": "Unknown"}, 17, id="unknown topic"),
        pytest.param({"topic": "WriteOnly"}, 16, id="not readable"),
        pytest.param({"queue_id": 1}, 29, id="queue id"),
        pytest.param({"queue_id": -1}, 29, id="queue id below zero"),
        pytest.param({"consumer_group": "no group!"}, 26, id="bad group name"),
        pytest.param({"consumer_group": "Off"}, 16, id="group may not consume"),
        pytest.param({"expression_type": "SQL92", "subscription": "a >"}, 23, id="SQL"),
        pytest.param({"expression_type": "SQL99"}, 1, id="unknown kind of filter"),
        pytest.param({"sys_flag": 0}, 24, id="no heartbeat"),
    ],
)
async def test_refuses_invalid_pulls(tmp_path: Path, more: dict[str, Any], code: int) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group, 1)
        await group.create_topic("WriteOnly", perm=2)
        body = b'{"groupName":"Off","consumeEnable":false}'
        create = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, body)
        assert (await group.ask(app, create)).code == 0
        fields = {"topic": "T", "offset": 0, **more}
        reply = await group.ask(app, pull_request(**fields))
        assert reply.code == code, reply.remark
        assert reply.remark


async def test_lite_pulls_that_the_configuration_forbids(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, lite_pull_message_enable=False) as broker:
        await broker.create_topic("T")
        command = pull_request("T", 0)
        assert (await broker.ask(command)).code == 19
        command = pull_request("T", 0)
        command.code = 361
        assert (await broker.ask(command)).code == 16


async def test_broker_without_read_permission_refuses(tmp_path: Path) -> None:
    async with Brokers(tmp_path, broker_permission=2) as group:
        app = await filled(group, 1)
        assert (await group.ask(app, pull_request("Unknown", 0))).code == 16


async def test_unknown_group_without_automatic_creation(tmp_path: Path) -> None:
    async with Brokers(tmp_path, auto_create_subscription_group=False) as group:
        app = await filled(group, 1)
        assert (await group.ask(app, pull_request("T", 0))).code == 26
        reply = await group.ask(app, pull_request("T", 0, consumer_group="TOOLS_CONSUMER"))
        assert reply.code == 0


async def test_pull_without_a_subscription_uses_that_of_the_heartbeat(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        await heartbeat(group, app, 7, "Tag1")
        await group.create_topic("Other")
        reply = await group.ask(app, pull_request("T", 0, sys_flag=0, sub_version=7))
        assert [m.body for m in decode_records(reply.body)] == [b"m1", b"m3"]
        assert (await group.ask(app, pull_request("T", 0, sys_flag=0, sub_version=8))).code == 25
        assert (await group.ask(app, pull_request("Other", 0, sys_flag=0))).code == 24


async def test_java_gets_all_tags_until_its_next_heartbeat(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)

        async def pull(kind: str) -> tuple[int, int]:
            command = pull_request("T", 0, sys_flag=0, sub_version=8, expression_type=kind)
            reply = await group.ask(app, command)
            return reply.code, len(decode_records(reply.body))

        await heartbeat(group, app, 7, "Tag1", language="JAVA")
        assert [await pull("TAG"), await pull("SQL92")] == [(0, 5), (25, 0)]
        await heartbeat(group, app, 8, "Tag1", language="JAVA")
        assert await pull("TAG") == (0, 2)


async def test_consume_stats_show_pulled_messages_as_in_flight(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        await heartbeat(group, app, 7, "*")
        await group.ask(app, pull_request("T", 0, max_msg_nums=3))
        command = request(RequestCode.GET_CONSUME_STATS, {"consumerGroup": "CG", "topic": "T"})
        [queue] = ConsumeStats.decode((await group.ask(app, command)).body).offset_table.values()
        assert (queue.consumer_offset, queue.pull_offset, queue.broker_offset) == (0, 3, 5)


async def with_numbers(group: Brokers, count: int) -> BrokerApp:
    """Send m0, m1, … with the property a=0, 1, …"""
    await group.create_topic("T", 1)
    for i in range(count):
        await send(group, b"m%d" % i, a=str(i))
    return await group.leader()


def sql(expression: str, offset: int = 0, **more: Any) -> RemotingCommand:
    return pull_request("T", offset, subscription=expression, expression_type="SQL92", **more)


async def test_sql_filter(tmp_path: Path) -> None:
    async with Brokers(tmp_path, max_transfer_count_in_memory=3) as group:
        app = await with_numbers(group, 8)
        found = []
        at = 0
        while at < 8:
            reply = await group.ask(app, sql("a > 2 AND a <> 4", at))
            found.append([m.body for m in decode_records(reply.body)])
            at = int(reply.ext["nextBeginOffset"])
        assert found == [[b"m3", b"m5", b"m6"], [b"m7"]]
        reply = await group.ask(app, sql("a > 7"))
        assert (reply.code, reply.remark) == (20, "NO_MATCHED_MESSAGE")
        assert reply.ext["nextBeginOffset"] == "8"


@pytest.mark.parametrize(("expression", "following"), [("a IN ('3', '99')", 150), ("a < 20", 64)])
async def test_only_a_sparse_sql_filter_scans_further(tmp_path: Path, expression, following):
    async with Brokers(tmp_path) as group:
        app = await with_numbers(group, 150)
        reply = await group.ask(app, sql(expression))
        wanted = [3, 99] if following == 150 else range(20)
        assert [m.body for m in decode_records(reply.body)] == [b"m%d" % n for n in wanted]
        assert reply.ext["nextBeginOffset"] == str(following)
        fields = {"exp": expression, "expType": "SQL92", "maxMsgNums": 32, "consumerGroup": "P"}
        reply = await group.ask(app, pop_request(**fields))
        assert [m.body for m in decode_records(reply.body)] == [b"m%d" % n for n in wanted]


async def test_sql_filter_of_a_broker_without_a_group(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        for i in range(5):
            await broker.send("T", b"m%d" % i, properties=f"a\x01{i}\x02")
        reply = await broker.ask(sql("a > 2"))
        assert [m.body for m in decode_records(reply.body)] == [b"m3", b"m4"]


async def test_sql_filter_of_messages_that_are_not_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Brokers(tmp_path, max_transfer_count_in_disk=2) as group:
        app = await with_numbers(group, 8)
        monkeypatch.setattr(app.log.ledger.data, "read_nowait", lambda *_: None)
        monkeypatch.setattr(app.reader, "is_recent", lambda _: False)
        reply = await group.ask(app, sql("a > 4"))
        assert [m.body for m in decode_records(reply.body)] == [b"m5", b"m6"]
        assert reply.ext["nextBeginOffset"] == "7"


async def test_only_a_match_answers_a_held_pull_with_a_sql_filter(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await with_numbers(group, 3)
        asking = asyncio.create_task(group.ask(app, sql("a > 5", 3, sys_flag=WAIT)))
        await held(app)
        for i in (3, 4, 6):
            await held(app)  # again, when it has checked the message before
            assert not asking.done()
            await send(group, b"m%d" % i, a=str(i))
        reply = await asking
        assert [m.body for m in decode_records(reply.body)] == [b"m6"]
        assert reply.ext["nextBeginOffset"] == "6"


async def test_held_pull_without_a_match_is_answered_with_the_next_offset(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await with_numbers(group, 3)
        command = sql("a > 5", 3, sys_flag=WAIT, suspend_timeout_millis=700)
        asking = asyncio.create_task(group.ask(app, command))
        await held(app)
        await send(group, b"m3", a="3")
        reply = await asking
        assert (reply.code, reply.ext["nextBeginOffset"]) == (19, "4")


async def test_sql_filters_can_be_switched_off(tmp_path: Path) -> None:
    async with Brokers(tmp_path, enable_property_filter=False) as group:
        app = await filled(group, 1)
        reply = await group.ask(app, sql("a > 5"))
        assert reply.code == 1
        assert reply.remark == "The broker does not support consumer to filter message by SQL92"


async def test_pull_cannot_replace_a_sql_subscription_by_tags(tmp_path: Path) -> None:
    """The Go client sends TAG in its pulls, and would commit the offsets of skipped messages."""
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        await heartbeat(group, app, 6, "TAGS = 'Tag1'", kind="SQL92")
        flags = {"sys_flag": COMMIT, "commit_offset": 3, "expression_type": "TAG"}
        reply = await group.ask(app, pull_request("T", 0, **flags))
        assert [m.body for m in decode_records(reply.body)] == [b"m1", b"m3"]
        await heartbeat(group, app, 7, "a >", kind="SQL92")
        flags["commit_offset"] = 4
        reply = await group.ask(app, pull_request("T", 0, **flags))
        assert reply.code == 27
        assert "at its end" in reply.remark
        assert app.node.query_offset("CG", "T", 0) == 3
        await heartbeat(group, app, 8, "Tag1")
        reply = await group.ask(app, pull_request("T", 0, sys_flag=0, expression_type="SQL92"))
        assert [m.body for m in decode_records(reply.body)] == [b"m1", b"m3"]


async def test_group_without_permission_to_broadcast(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group, 1)
        settings = SubscriptionGroupConfig(group_name="CG", consume_broadcast_enable=False)
        command = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, settings.encode())
        assert (await group.ask(app, command)).code == 0
        codes = []
        for model in ("BROADCASTING", "CLUSTERING"):
            await heartbeat(group, app, 7, "*", model)
            codes.append((await group.ask(app, pull_request("T", 0, sys_flag=0))).code)
        assert codes == [16, 0]


# --- long polling -----------------------------------------------------------------------------


def waiting(offset: int, **more: Any) -> RemotingCommand:
    return pull_request("T", offset, **{"sys_flag": WAIT, **more})


async def held(app: BrokerApp, count: int = 1) -> None:
    await until(lambda: len(app.requests.polling) == count, what=f"{count} held pulls")


async def test_arrival_answers_a_held_pull(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        asking = asyncio.create_task(group.ask(app, waiting(5)))
        await held(app)
        await send(group, b"new")
        reply = await asking
        assert [m.body for m in decode_records(reply.body)] == [b"new"]
        assert len(app.requests.polling) == 0


async def test_end_of_the_queue_rebuild_answers_held_pulls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node serves clients before its queues are complete."""
    async with Brokers(tmp_path) as group:
        await filled(group)
        await group.stop("n0")
        go_on, whole = Rebuild.advance, asyncio.Event()

        async def wait_and_go_on(self: Rebuild, commit: int) -> bool:
            await whole.wait()
            return await go_on(self, commit)

        monkeypatch.setattr(Rebuild, "advance", wait_and_go_on)
        app = await group.start("n0")
        asking = asyncio.create_task(group.ask(app, waiting(0)))
        await held(app)
        whole.set()
        assert len(decode_records((await asking).body)) == 5


async def test_only_a_matching_tag_answers_a_held_pull(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        asking = asyncio.create_task(group.ask(app, waiting(5, subscription="Wanted")))
        await held(app)
        await send(group, b"other", "Other")
        assert not asking.done()
        assert len(app.requests.polling) == 1
        await send(group, b"wanted", "Wanted")
        reply = await asking
        assert [m.body for m in decode_records(reply.body)] == [b"wanted"]
        assert reply.ext["nextBeginOffset"] == "7"


@pytest.mark.parametrize(
    ("messages", "remark"), [(0, "NO_MESSAGE_IN_QUEUE"), (5, "OFFSET_OVERFLOW_ONE")]
)
async def test_held_pull_is_answered_at_its_deadline(
    tmp_path: Path, messages: int, remark: str
) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group, messages)
        reply = await group.ask(app, waiting(messages, suspend_timeout_millis=30))
        assert (reply.code, reply.remark) == (19, remark)
        assert reply.ext["nextBeginOffset"] == str(messages)


async def test_without_long_polling_the_configured_time_is_the_limit(tmp_path: Path) -> None:
    async with Brokers(tmp_path, long_polling_enable=False, short_polling_time_ms=30) as group:
        app = await filled(group)
        reply = await group.ask(app, waiting(5, suspend_timeout_millis=60_000))
        assert reply.code == 19


async def test_pull_without_the_suspend_flag_is_not_held(tmp_path: Path) -> None:
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        app = await filled(group)
        assert (await group.ask(app, waiting(5, sys_flag=SUBSCRIPTION))).code == 19
        assert (await group.ask(app, waiting(9))).code == 21  # nor one with a wrong offset


async def test_held_pulls_of_a_closed_connection_are_removed(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        client = RemotingClient()
        tasks = [
            asyncio.create_task(client.request(app.config.address, c, 9000))
            for c in [waiting(5, suspend_timeout_millis=200) for _ in range(3)]
        ]
        await held(app, 3)
        await client.close()
        await asyncio.gather(*tasks, return_exceptions=True)
        await held(app, 0)
        await send(group, b"new")
        assert not app.failed.done()


async def test_pull_over_the_limit_of_held_pulls_is_answered_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.broker.consumers.long_polling.MAX_HELD", 2)
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        tasks = [asyncio.create_task(group.ask(app, waiting(5))) for _ in range(2)]
        await held(app, 2)
        assert (await group.ask(app, waiting(5))).code == 19
        await send(group, b"new")
        assert [r.code for r in await asyncio.gather(*tasks)] == [0, 0]


async def test_pull_with_large_unknown_fields_is_not_held(tmp_path: Path) -> None:
    """100,000 held pulls of that size would fill the memory."""
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        command = waiting(5)
        command.ext["own"] = "v" * 400_000
        assert (await group.ask(app, command)).code == 19


async def test_topic_deleted_while_a_pull_is_held(tmp_path: Path) -> None:
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        app = await filled(group)
        asking = asyncio.create_task(group.ask(app, waiting(5)))
        await held(app)
        await group.delete_topic("T")
        await until(lambda: not app.requests.polling, 5)
        reply = await asking
        assert (reply.code, reply.ext["nextBeginOffset"]) == (21, "0")
        assert not app.failed.done()


@pytest.mark.parametrize("stored", [None, 2])
async def test_consumer_beyond_the_end_continues_at_the_stored_offset(
    tmp_path: Path, stored: int | None
) -> None:
    """As after a restore, or in a topic that was deleted and created again."""
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        app = await filled(group)
        if stored is not None:
            app.node.commit_offset("CG", "T", 0, stored)
        stale = pull_request("T", 9, sys_flag=WAIT | COMMIT, commit_offset=9)
        reply = await group.ask(app, stale)
        assert (reply.code, reply.ext["nextBeginOffset"]) == (21, str(stored or 0))
        assert app.node.query_offset("CG", "T", 0) == stored


async def test_stop_answers_held_pulls(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        asking = asyncio.create_task(group.ask(app, waiting(5)))
        await held(app)
        await group.stop()
        assert (await asking).code == 19


# --- followers --------------------------------------------------------------------------------


async def test_follower_serves_committed_messages(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await filled(group)
        assert (await group.ask(leader, pull_request("T", 0))).code == 0  # creates the group
        await group.same_metadata()
        asking = []
        for follower in await group.followers():
            await until(lambda f=follower: f.reader.max_offset("T", 0) == 5)
            ours = await group.ask(follower, pull_request("T", 0))
            assert ours.body == (await group.ask(leader, pull_request("T", 0))).body
            filtered = await group.ask(follower, sql("TAGS = 'Tag1'"))
            assert [m.body for m in decode_records(filtered.body)] == [b"m1", b"m3"]
            asking.append(asyncio.create_task(group.ask(follower, waiting(5))))
            await held(follower)
        await send(group, b"new")
        for reply in await asyncio.gather(*asking):
            assert [m.body for m in decode_records(reply.body)] == [b"new"]


@pytest.mark.parametrize("messages", [0, 5], ids=["empty", "shorter"])
async def test_follower_does_not_correct_an_offset_after_its_end(
    tmp_path: Path, messages: int
) -> None:
    """The leader may have more messages. After 21 or a lower offset a client reads again."""
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await filled(group, messages)
        await group.ask(leader, pull_request("T", 0))
        await group.same_metadata()
        follower = (await group.followers())[0]
        reply = await group.ask(follower, waiting(50, suspend_timeout_millis=30))
        assert reply.code == 20
        assert reply.ext["nextBeginOffset"] == "50"
        reply = await group.ask(follower, pull_request("T", 50))
        assert (reply.code, reply.ext["nextBeginOffset"]) == (20, "50")


async def test_leader_without_its_lease_does_not_correct_an_offset(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        await group.ask(app, pull_request("T", 0))
        app.log.has_lease = lambda: False  # type: ignore[method-assign]
        reply = await group.ask(app, waiting(50, suspend_timeout_millis=30))
        assert (reply.code, reply.ext["nextBeginOffset"]) == (20, "50")


async def test_leader_behind_its_commits_does_not_correct_an_offset(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        await group.ask(app, pull_request("T", 0))
        with behind_its_commits(app):
            sending = asyncio.create_task(group.send("T"))
            await until(lambda: app.log.core.commit > app.node.dispatcher.applied)
            # The consumer has read one more message from a follower.
            reply = await group.ask(app, waiting(6, suspend_timeout_millis=30))
        assert (reply.code, reply.ext["nextBeginOffset"]) == (20, "6")
        assert await sending == 5


# --- consumer offsets in pulls ----------------------------------------------------------------


async def test_leader_stores_the_offset_in_a_pull(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        flags = COMMIT | SUBSCRIPTION
        await group.ask(app, pull_request("T", 3, sys_flag=flags, commit_offset=3))
        assert app.node.query_offset("CG", "T", 0) == 3
        await group.ask(app, pull_request("T", 3, commit_offset=4))  # without the bit
        await group.ask(app, pull_request("T", 3, sys_flag=flags, commit_offset=-1))
        assert app.node.query_offset("CG", "T", 0) == 3


async def test_follower_forwards_the_offset_in_a_pull(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await filled(group)
        await group.ask(leader, pull_request("T", 0))
        await group.same_metadata()
        follower = (await group.followers())[0]
        command = pull_request("T", 3, sys_flag=COMMIT | SUBSCRIPTION, commit_offset=3)

        async def arrived() -> bool:
            await group.ask(follower, command)
            return leader.node.query_offset("CG", "T", 0) == 3

        await until(arrived)
        assert follower.node.query_offset("CG", "T", 0) in (None, 3)


async def test_held_pull_does_not_store_its_offset_again(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await filled(group)
        flags = COMMIT | WAIT
        asking = asyncio.create_task(group.ask(app, waiting(5, sys_flag=flags, commit_offset=5)))
        await held(app)
        app.node.commit_offset("CG", "T", 0, 2)  # an operator resets the offset
        await send(group, b"new")
        await asking
        assert app.node.query_offset("CG", "T", 0) == 2


@asynccontextmanager
async def consumers(
    app: BrokerApp, count: int, pulls: int = 1
) -> AsyncIterator[list[asyncio.StreamReader]]:
    """Consumers that ask for the first messages of a queue and have not read the answers."""
    port = app.config.listen_port
    opened = [await asyncio.open_connection("127.0.0.1", port) for _ in range(count)]
    for _, writer in opened:
        writer.write(b"".join(frame.encode(pull_request("T", 0)) for _ in range(pulls)))
    try:
        yield [reader for reader, _ in opened]
    finally:
        for _, writer in opened:
            writer.transport.abort()


async def test_unread_answers_have_a_total_limit(tmp_path: Path) -> None:
    limit_bytes, body = 40 << 20, bytes(3 << 20)
    limits = {"max_transfer_bytes_in_memory": 5 * len(body), "max_unread_answer_bytes": limit_bytes}
    async with Brokers(tmp_path, **limits) as group:
        await group.create_topic("T", 1)
        for _ in range(4):
            await send(group, body)
        app = await group.leader()
        async with consumers(app, 5):
            answer = None
            while answer is None:
                # Served first, it has waited longest when the others need the memory.
                with suppress(ConnectionLostError):
                    answer = await group.ask(app, pull_request("T", 0))
            assert len(answer.body) > 4 * len(body)
            assert sum(c.backlog_bytes for c in app._listener.connections) <= limit_bytes


async def test_of_large_answers_one_is_read_in_a_turn_of_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A tmpfs does not tell what is in memory, and threads would read.
    monkeypatch.setattr(OsDisk, "pread_cached", staticmethod(os.pread))
    monkeypatch.setattr(OsDisk, "gather_cached", gather_cached)
    async with Brokers(tmp_path, max_transfer_bytes_in_memory=10 << 20) as group:
        await group.create_topic("T", 1)
        for _ in range(3):
            await send(group, bytes(3 << 20))
        app, turn = await group.leader(), 0
        turns: list[int] = []
        reading: list[asyncio.Task[bytes]] = []
        read = MessageReader.read_nowait

        def count(*args: Any) -> bytes | None:
            turns.append(turn)
            return read(*args)

        monkeypatch.setattr(MessageReader, "read_nowait", count)
        async with consumers(app, 4, pulls=3) as readers:
            while len(turns) < 12:
                turn += 1
                await asyncio.sleep(0)
                if len(turns) == 4 and not reading:
                    reading = [asyncio.create_task(reader.read()) for reader in readers]
        await asyncio.gather(*reading)
        assert len(set(turns)) == 12
