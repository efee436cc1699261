"""The delayed messages that wait when their topic is deleted."""

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.delivery import delay_rules
from ledgermq.broker.delivery.delay_rules import DelayRules
from ledgermq.remoting.bodies.registration import RESTORING
from ledgermq.remoting.message import encode_properties
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.requests import send_request, topic_request
from tests.support.standalone import StandaloneBroker

thorough = pytest.mark.thorough


def delayed(body, delay_ms, topic="T"):
    return send_request(
        topic, body, properties=encode_properties({"TIMER_DELAY_MS": str(delay_ms)})
    )


@pytest.fixture(autouse=True)
def short_spans(monkeypatch):
    """Let a message with a delay of a second move through the wheel before it is due."""
    monkeypatch.setattr(delay_rules, "_SPAN_MS", (1, 4, 200))


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("delete create", "new"),
        ("delete create move delete restore", "old new"),
        pytest.param("delete move create", "new", marks=thorough),
        pytest.param("delete create restart", "new", marks=thorough),
        pytest.param("delete restore", "old new", marks=thorough),
        pytest.param("delete create move restore", "old new", marks=thorough),
        pytest.param("delete restore delete create", "new", marks=thorough),
        pytest.param("other", "old new", marks=thorough),
    ],
)
async def test_a_master_delivers_them_only_to_a_restored_topic(tmp_path, steps, expected):
    async with StandaloneBroker(tmp_path) as broker:

        async def ask(command):
            reply = await broker.ask(command)
            assert not reply.code, reply.remark

        await broker.create_topic("T")
        await ask(delayed(b"old", 1500))
        for step in steps.split():
            if step == "delete":
                await broker.delete_topic("T")
            elif step == "create":
                await broker.create_topic("T")
            elif step == "other":
                await broker.create_topic("U")
                await broker.delete_topic("U")
            elif step == "restart":
                await broker.restart(kill=True)
            elif step == "move":
                assert await broker.app.delivery.store_again(broker.master.end_pos)
            else:
                await ask(topic_request("T", 1, perm=0, attributes=f"+{RESTORING}={wall_ms()}"))
                await ask(topic_request("T", 1, attributes=f"-{RESTORING}"))
        await ask(delayed(b"new", 1500))
        await until(lambda: broker.master.reader.max_offset("T", 0) >= len(expected.split()))
        found = await broker.pull_all()
        assert [message.body.decode() for message in found] == expected.split()
        assert not any("__TOPIC_ENDED" in message.properties for message in found)


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=thorough)])
async def test_a_broker_group_drops_them_also_after_a_failover(tmp_path, nodes):
    async with Brokers(tmp_path, nodes=nodes) as group:
        await group.create_topic("T")
        leader = await group.leader()
        assert not (await group.ask(leader, delayed(b"old", 1000 * nodes))).code
        await group.delete_topic("T")
        await group.create_topic("T")
        if nodes > 1:
            leader = await group.hand_over(leader)
        assert not (await group.ask(leader, delayed(b"new", 1000 * nodes))).code
        await until(lambda: leader.engine.reader.max_offset("T", 0))
        assert [message.body for message in await pull_all(group, "T")] == [b"new"]


async def test_a_deletion_is_stored_only_while_a_message_may_wait(tmp_path, monkeypatch):
    async with StandaloneBroker(tmp_path) as broker:

        async def stored_after_deleting(topic):
            await broker.create_topic(topic)
            await broker.delete_topic(topic)
            deleted_ms = wall_ms()
            await until(lambda: wall_ms() > deleted_ms)
            return [name for name in broker.app.metadata.offsets if name.startswith("%DELETED%")]

        assert await stored_after_deleting("A") == []
        await broker.create_topic("T")
        assert not (await broker.ask(delayed(b"waits", 60_000))).code
        assert await stored_after_deleting("A") == ["%DELETED%A"]
        assert await stored_after_deleting("B") == ["%DELETED%A", "%DELETED%B"]
        monkeypatch.setattr(DelayRules, "longest_delay_ms", 0)
        assert await stored_after_deleting("C") == ["%DELETED%C"]
