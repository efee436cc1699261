"""A producer that starts while the name servers lack its topic.

An outage may hide a topic while no broker is registered, while a broker group has not registered
its topics, and while the topic's broker groups are down. A send then waits.
"""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ledgermq import NoLeader, Producer, TopicNotFound
from ledgermq.remoting.codes import RequestCode
from tests.support import until
from tests.support.brokers import HOST, Brokers, start_name_server

NO_NEW_TOPICS = {"auto_create_topic_enable": False}


def table(group):
    return group.name_servers[0].server.table


def where(group):
    return f"{HOST}:{group.name_servers[0].port}"


def registered(host, name):
    found = table(host).member_group(name)
    return len(found.broker_addrs) if found else 0


async def crash(group, host, *, keep):
    """Crash all nodes but `keep` followers, and return their names; `host` has the name server."""
    leader, followers = await group.leader(), await group.followers()
    name = leader.config.broker_name
    await until(lambda: registered(host, name) == 3)
    nodes = [app.config.dleger_self_id for app in [*followers[keep:], leader]]
    for node in nodes:
        await group.crash(node)
    await until(lambda: registered(host, name) == keep)
    return nodes


async def restart_name_server(group, tmp_path):
    old = group.name_servers[0]
    port = old.port
    await old.stop()
    group.name_servers[0] = await start_name_server(tmp_path / "restarted", port=port)


async def fails_at_once(producer):
    async with asyncio.timeout(2.5):
        with pytest.raises(TopicNotFound):
            await producer.send("Missing", b"x", timeout=120)


@pytest.fixture
async def two(tmp_path):
    """A group of one, and a group of three that has the topic T."""
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        first = await enter(Brokers(tmp_path / "a", name_servers=1, **NO_NEW_TOPICS))
        options = NO_NEW_TOPICS | {"broker_name": "b", "namesrv_addr": (where(first),)}
        second = await enter(Brokers(tmp_path / "b", nodes=3, **options))
        await first.create_topic("Other")
        await second.create_topic("T")
        await until(lambda: table(first).route("T") and table(first).route("Other"))
        yield first, second


@pytest.mark.thorough
@pytest.mark.parametrize("keep", [0, 1], ids=["no node runs", "a follower runs"])
async def test_a_send_waits_for_the_election_after_a_name_servers_restart(tmp_path, keep):
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("T")
        await until(lambda: table(group).route("T"))
        down = await crash(group, group, keep=keep)
        await restart_name_server(group, tmp_path)
        await until(lambda: registered(group, "RaftNode00") == keep)
        async with Producer("pg", where(group)) as producer:
            sending = asyncio.create_task(producer.send("T", b"x", timeout=60))
            with pytest.raises(NoLeader, match="no leader of Raft" if keep else "no broker is"):
                await producer.send("T", b"y", timeout=0.7)
            for node in down:
                await group.start(node)
            await sending


@pytest.mark.thorough
@pytest.mark.parametrize("forgets", [False, True], ids=["group is down", "group elects"])
async def test_a_send_waits_for_its_group_while_another_one_leads(two, tmp_path, forgets):
    first, second = two
    down = await crash(second, first, keep=int(forgets))
    if forgets:
        await restart_name_server(first, tmp_path)
        await until(lambda: table(first).member_group("b") and table(first).route("Other"))
    async with Producer("pg", where(first)) as producer:
        sending = asyncio.create_task(producer.send("T", b"x", timeout=60))
        with pytest.raises(NoLeader, match=r"down: b\.|no leader of b "):
            await producer.send("T", b"y", timeout=0.7)
        if not forgets:
            await fails_at_once(producer)
        for node in down:
            await second.start(node)
        await sending


@pytest.mark.thorough
async def test_a_missing_topic_fails_at_once_beside_a_group_without_a_majority(two):
    first, second = two
    await crash(second, first, keep=1)
    async with Producer("pg", where(first)) as producer:
        await fails_at_once(producer)


async def test_a_missing_topic_fails_at_once_beside_an_empty_name_server(tmp_path):
    empty = await start_name_server(tmp_path / "empty")
    async with Brokers(tmp_path, name_servers=1, **NO_NEW_TOPICS) as group:
        await group.create_topic("T")
        await until(lambda: table(group).route("T"))
        async with Producer("pg", [f"{HOST}:{empty.port}", where(group)]) as producer:
            await fails_at_once(producer)
    await empty.stop()


async def test_a_leader_that_registers_between_two_requests_is_noticed(tmp_path, monkeypatch):
    async with Brokers(tmp_path, name_servers=1, **NO_NEW_TOPICS) as group:
        await group.create_topic("Other")
        async with Producer("pg", where(group)) as producer:
            transport = producer._instance.transport
            request = transport.request

            async def register_first(address, command, *more, **named):
                if command.code == RequestCode.GET_BROKER_CLUSTER_INFO:
                    await group.create_topic("T")
                    await until(lambda: table(group).route("T"))
                return await request(address, command, *more, **named)

            monkeypatch.setattr("ledgermq.client.routing.routes._NEW_TOPIC_WAIT_MS", 0)
            monkeypatch.setattr(transport, "request", register_first)
            await producer.send("T", b"x")
