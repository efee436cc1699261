"""A lite topic on two broker groups: each leader gets a client's current names."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ledgermq import Admin, Producer, SimpleConsumer
from ledgermq.errors import AdminError, BrokerRefused
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigList
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.integration.admin.conftest import mqadmin
from tests.support import until
from tests.support.brokers import CLUSTER, Brokers
from tests.support.pops import Keys
from tests.support.requests import group_request, topic_request

from .test_lite_topics import Chat, opened, takes

pytestmark = pytest.mark.thorough
EXCLUSIVE = "+lite.sub.model=Exclusive"
# Broker names before and after that of the first group.
ORDERS = pytest.mark.parametrize("name", ["A", "Z"])


@asynccontextmanager
async def second_group(chat: Chat, name: str, *, has_topic: bool = True) -> AsyncIterator[Keys]:
    folder = chat.group.folder / name
    async with Brokers(folder, broker_name=name, namesrv_addr=(chat.where,)) as group:
        other = Keys(group)
        await other.ask(group_request("CG", f"+lite.bind.topic=T,{EXCLUSIVE}"))
        if has_topic:
            await other.ask(topic_request("T", 2, attributes="+message.type=LITE"))
        await routed(chat, topic="T" if has_topic else CLUSTER)
        yield other


async def routed(chat: Chat, *consumers: SimpleConsumer, count: int = 2, topic: str = "T") -> None:
    """Wait until the route has so many leaders, and give it to consumers."""
    table = chat.group.name_servers[0].server.table
    await until(lambda: sum(bool(b.leader) for b in table.route(topic).broker_datas) == count)
    for consumer in consumers:
        await consumer._instance._refresh_routes({"T": False})


@ORDERS
@pytest.mark.parametrize("is_in_route", [False, True])
async def test_a_group_catches_up_after_an_outage(tmp_path: Path, name, is_in_route) -> None:
    async with (
        opened(tmp_path, EXCLUSIVE) as chat,
        second_group(chat, name) as other,
        SimpleConsumer("CG", "T", chat.where, keys=[*"abz"], timeout=2) as old,
        SimpleConsumer("CG", "T", chat.where, keys=[], timeout=2) as new,
    ):
        await other.group.stop()
        await routed(chat, *(() if is_in_route else (old, new)), count=1)
        await asyncio.gather(old.unsubscribe("a"), old.subscribe("c"), old.subscribe("d"))
        await asyncio.gather(new.subscribe("b"), new.subscribe("d"))
        await other.group.start()
        await routed(chat, old, new)
        await other.send("a1 b1 c1 d1 z1")
        await takes(new, "b1 d1")
        await other.send("b2 d2")
        await takes(old, "c1 z1")
        await takes(new, "b2 d2")
        assert (old.subscribed(), new.subscribed()) == ({*"cz"}, {*"bd"})


@ORDERS
async def test_a_new_group_gives_a_name_to_its_latest_subscriber(tmp_path: Path, name) -> None:
    async with (
        opened(tmp_path, EXCLUSIVE) as chat,
        chat.consumer("a", "z") as old,
        chat.consumer("a") as new,
        second_group(chat, name) as other,
    ):
        await routed(chat, old, new)
        await other.send("a1 z1")
        await takes(old, "z1")
        await takes(new, "a1")


async def test_the_first_group_decides_between_adds_that_cross(tmp_path: Path) -> None:
    async with (
        opened(tmp_path, EXCLUSIVE) as chat,
        second_group(chat, "Z") as other,
        chat.consumer("z") as slow,
        chat.consumer("y") as fast,
    ):
        async with slow._pops.names._copies["Z"].lock:
            adding = asyncio.create_task(slow.subscribe("a"))
            await until(lambda: "a" in slow.subscribed())
            await fast.subscribe("a")
        await adding
        await other.send("a1")
        await takes(fast, "a1")
        await other.send("a2 z1")
        await takes(slow, "z1")
        assert (slow.subscribed(), fast.subscribed()) == ({"z"}, {*"ay"})


async def test_an_add_that_one_group_refuses_is_undone_at_the_other(tmp_path: Path) -> None:
    async with (
        opened(tmp_path, EXCLUSIVE) as chat,
        second_group(chat, "Z") as other,
        chat.consumer("z") as consumer,
    ):
        await other.send("a1")
        with pytest.raises(BrokerRefused, match="no offset 5"):
            await consumer.subscribe("a", offset=5)
        await chat.send("a2 z1")
        await takes(consumer, "z1")
        assert consumer.subscribed() == {"z"}


async def test_queues_change_only_when_all_messages_are_finished(tmp_path: Path) -> None:
    async with (
        opened(tmp_path) as chat,
        second_group(chat, "Z", has_topic=False) as other,
        Admin(chat.where) as admin,
    ):
        await chat.send("a1 b1")
        assert "overtake unread ones" in (await chat.ask(topic_request("T", 4), 29)).remark
        async with chat.consumer("a") as consumer:
            await takes(consumer, "a1")
        await chat.ask(topic_request("T", 2))
        with pytest.raises(AdminError, match="that CG has not finished"):
            await admin.create_topic("T", queues=2)
        address = (await other.group.leader()).config.address
        refused = await mqadmin("updateTopic", "-n", chat.where, "-b", address, "-t", "T")
        assert "skipAccumulatedMessage" in refused.err
        assert "T" not in (await other.group.leader()).metadata.topics
        await mqadmin("skipAccumulatedMessage", "-n", chat.where, "-g", "CG", "-t", "T")
        await admin.create_topic("T", queues=4)
        assert (await other.group.leader()).metadata.topics["T"].is_lite


async def test_leaders_refuse_a_new_group_from_any_tool(tmp_path: Path) -> None:
    async with opened(tmp_path) as chat, second_group(chat, "Z", has_topic=False) as other:
        await chat.send("a1")
        for attributes in (None, "+message.type=LITE"):
            refused = await other.ask(topic_request("T", 2, attributes=attributes), 29)
            assert "would overtake" in refused.remark
        both = TopicConfigList(topic_config_list=[TopicConfig(topic_name=name) for name in "TU"])
        listed = request(RequestCode.UPDATE_AND_CREATE_TOPIC_LIST, body=both.encode())
        assert "The other 1 are stored" in (await other.ask(listed, 29)).remark
        assert (await other.group.leader()).metadata.topics.keys() & {*"TU"} == {"U"}
        announced = topic_request("T", 2)
        announced.ext["layout"] = "RaftNode00:2;Z:2"
        await chat.ask(announced, 29)
        for perm in (4, 6):
            await chat.ask(topic_request("T", 2, perm))


async def test_each_leader_checks_all_groups(tmp_path: Path) -> None:
    async with opened(tmp_path) as chat, second_group(chat, "Z") as other:
        await other.send("a1")
        for group in (chat, other):
            await group.ask(topic_request("T", 4), 29)
            await group.ask(topic_request("T", 2, perm=4), 29)
            await group.ask(topic_request("T", 2, attributes="+message.type=LITE"))
        async with Admin(chat.where) as admin:
            await admin.create_topic("T", queues=2)
        await other.group.stop()
        assert "Z may have unfinished" in (await chat.ask(topic_request("T", 4), 29)).remark
        await chat.ask(topic_request("T", 2))


@pytest.mark.parametrize("is_spread", [False, True])
async def test_a_producer_cannot_use_its_route_from_before_a_change(tmp_path, is_spread) -> None:
    async def queues_of(producer: Producer) -> list[object]:
        return [(await producer.send("T", "x", key=f"session-{n}")).queue for n in range(20)]

    async with (
        opened(tmp_path) as chat,
        second_group(chat, "Z", has_topic=False),
        Producer("old", chat.where) as old,
        chat.consumer(*(f"session-{n}" for n in range(20))),
    ):
        address = (await chat.group.leader()).config.address
        target = ("-c", CLUSTER) if is_spread else ("-b", address)
        before, topic = await queues_of(old), ("-n", chat.where, "-t", "T")
        for count in ("4", "8"):
            await mqadmin("skipAccumulatedMessage", *topic, "-g", "CG")
            changed = await mqadmin("updateTopic", *topic, *target, "-r", count, "-w", count)
            assert changed.code == 0, changed.err
            after = await queues_of(old)
            await old._instance._refresh_routes({"T": False})
            assert before != after == await queues_of(old)
            before = after


async def test_a_consumer_soon_reads_a_group_that_has_returned(tmp_path: Path) -> None:
    async with (
        opened(tmp_path, EXCLUSIVE) as chat,
        second_group(chat, "Z") as other,
        chat.consumer("a") as consumer,
    ):
        await other.group.stop()
        await routed(chat, consumer, count=1)
        await other.group.start()
        await other.send("a1")
        assert [message.body for message in await consumer.receive(timeout=10)] == [b"a1"]
