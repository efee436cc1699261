"""After the loss of a node the leader wakes the consumers whose pulls are lost, and no others."""

import asyncio
from unittest.mock import Mock

import pytest

from ledgermq.broker.address import inheritance, wake_up
from ledgermq.broker.address.service import GroupAddress
from ledgermq.dledger.raft.core import RaftCore
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.brokers import service_of
from tests.support.requests import pull_request

from .group import QUEUES, Consumer, with_shared_socket


@pytest.fixture
async def group(tmp_path, monkeypatch):
    monkeypatch.setattr(wake_up, "REPORT_INTERVAL_S", 0.3)
    async with with_shared_socket(tmp_path) as brokers:
        await brokers.create_topic("T", QUEUES)
        await brokers.followers()
        yield brokers


@pytest.fixture
async def join(group):
    """Return a function that starts consumers and waits until their pulls are held."""
    consumers = []

    async def start(*kinds, positions=None):
        own = [app.config.address for app in group.apps.values()]
        for address, language in kinds:
            address = address or group.config("n0").group_address  # noqa: PLW2901
            consumers.append(Consumer(f"client-{len(consumers)}", address, language, positions))
        for consumer in consumers:
            # Rebalances wait, so that the shares are final from the start.
            await consumer._rebalancing.acquire()
            await consumer.heartbeat([consumer.address, *own])
        for consumer in consumers:
            consumer._rebalancing.release()
            await consumer.rebalance()
        await until(lambda: held(group) == QUEUES, what="a held pull for each queue")
        return consumers

    yield start
    for consumer in consumers:
        await consumer.close()


def held(group):
    return sum(len([*app.requests.polling.pulls()]) for app in group.apps.values())


async def kill_leader(group):
    await group.crash((await group.leader()).config.dleger_self_id)
    return await group.leader()


async def end_of_watch(leader):
    work = service_of(leader, GroupAddress)._wake_up
    await until(lambda: not work._watching and not work._waking, what="the end of the watch")


@pytest.mark.thorough
async def test_a_stalled_member_takes_its_queues_again_and_the_others_keep_theirs(group, join):
    await asyncio.gather(*(group.send("T", queue_id=3) for _ in range(7)))
    stalled, throttled, cpp = await join(("", "GO"), ("", "JAVA"), ("", "CPP"), positions={3: 7})
    throttled.is_throttled = True
    stalled.queues[3].commit_offset = 7
    stalled.queues[0].commit_offset = 9  # from a deleted topic of this name
    leader = await kill_leader(group)
    await end_of_watch(leader)
    assert (
        sorted(q for *_, q in leader.requests.polling.pulls()) == sorted(stalled.queues) == [0, 3]
    )
    assert (stalled.dropped, throttled.dropped, cpp.dropped) == (2, 0, 0)
    assert cpp.reports == 0
    assert leader.node.query_offset("CG", "T", 3) == 7
    assert leader.node.query_offset("CG", "T", 0) is None
    assert await stalled.members() == ["client-0", "client-1", "client-2"]


async def test_a_member_is_not_interrupted_while_it_has_messages(group, join):
    (slow,) = await join(("", "GO"))
    slow.queues[1].cached_msg_count = 1
    await kill_leader(group)
    await until(lambda: slow.reports > 3)
    assert slow.dropped == 0
    slow.queues[1].cached_msg_count = 0
    await until(lambda: held(group) == QUEUES, what="new pulls")


async def test_an_empty_report_does_not_end_the_watch(group, join):
    (young,) = await join(("", "GO"))
    young.has_empty_reports = True
    await kill_leader(group)
    await until(lambda: young.reports > 4)
    young.has_empty_reports = False
    await until(lambda: held(group) == QUEUES, what="new pulls")


@pytest.mark.thorough
async def test_behind_a_balancer_only_the_members_of_a_dead_follower_are_woken(group, join):
    leader, (dying, living) = await group.leader(), await group.followers()
    lost, healthy = await join((dying.config.address, "GO"), (living.config.address, "GO"))
    await asyncio.sleep(0.3)  # the leader notes its followers
    await group.crash(dying.config.dleger_self_id)
    lost.address = living.config.address
    await until(lambda: held(group) == QUEUES, what="new pulls")
    await end_of_watch(leader)
    assert (lost.dropped, healthy.dropped) == (2, 0)


@pytest.mark.thorough
async def test_a_member_is_woken_when_a_slow_follower_disconnects_it_late(group, join, monkeypatch):
    leader, (slow, _) = await group.leader(), await group.followers()
    (consumer,) = await join((slow.config.address, "GO"))
    monkeypatch.setattr(RaftCore, "laggards", {slow.config.dleger_self_id: "it stalls"})
    await until(lambda: consumer.reports > 4, what="a watch beyond the first verdict")
    assert consumer.dropped == 0
    consumer.address = leader.config.address
    for connection in list(slow._listener.connections):
        connection.close()
    await until(lambda: len([*leader.requests.polling.pulls()]) == QUEUES, what="new pulls")


async def test_a_node_that_leads_soon_after_its_start_knows_and_wakes_the_consumers(group, join):
    first, second = await join(("", "GO"), ("", "GO"))
    old, (young, _) = await group.leader(), await group.followers()
    name = young.config.dleger_self_id
    await group.crash(name)
    young = await group.start(name)
    await until(lambda: len(young.clients.consumer_ids("CG")) == 2, what="inherited consumers")
    await group.followers()
    await until(lambda: old.log.transfer(name) or young.node.ready, what="the young leader")
    await group.crash(old.config.dleger_self_id)
    await until(lambda: len([*young.requests.polling.pulls()]) == QUEUES, what="new pulls")
    assert young.clients.consumer_group("CG") is None
    assert (sorted(first.queues), sorted(second.queues)) == ([0, 2], [1, 3])
    leaving = {"clientID": "client-1", "consumerGroup": "CG"}
    await second.ask(request(RequestCode.UNREGISTER_CLIENT, leaving))
    assert await first.members() == ["client-0"]


async def test_many_consumers_are_copied_again_only_after_a_change(group, monkeypatch):
    monkeypatch.setattr(inheritance, "_KEEP_MS_PER_MEMBER", 10_000)
    monkeypatch.setattr(inheritance, "_COPY_AGAIN_S", 0.02)
    leader, followers = await group.leader(), await group.followers()

    async def copied(count):
        await until(lambda: all(len(f.clients.consumer_ids("CG")) == count for f in followers))

    source = service_of(leader, inheritance.Inheritance)
    consumers = [Consumer(f"client-{n}", leader.config.address, "GO", None) for n in range(2)]
    for count, consumer in enumerate(consumers, 1):
        await consumer.heartbeat([consumer.address])
        await copied(count)
    monkeypatch.setattr(source, "status", polls := Mock(wraps=source.status))
    monkeypatch.setattr(leader.clients, "export", copies := Mock(wraps=leader.clients.export))
    await until(lambda: polls.call_count > 10)
    assert copies.call_count <= len(followers)
    before = source.status()
    for consumer in consumers:
        await consumer.close()
    await copied(0)
    assert source.status() != before


async def test_a_stopping_node_still_lists_the_members(group, join):
    """The Go client takes an error for an empty list."""
    (consumer,) = await join(("", "GO"))
    (await group.leader()).gate.refuse()
    assert await consumer.members() == ["client-0"]


async def test_a_stopping_node_refuses_pulls(group, join):
    """After any other answer a client pulls again at once, and loses that pull."""
    (consumer,) = await join(("", "CPP"))
    (await group.leader()).gate.refuse()
    assert (await consumer.ask(pull_request("T", 0))).code == ResponseCode.SERVICE_NOT_AVAILABLE


async def test_consumers_stay_at_the_group_address_and_are_listed_once(group, join):
    (consumer,) = await join(("", "JAVA"))
    old, (new, _) = await group.leader(), await group.followers()
    assert len(old.clients.consumer_group("CG").members) == 2
    ext = {"consumerGroup": "CG"}
    listed = await consumer.ask(request(RequestCode.GET_CONSUMER_CONNECTION_LIST, ext))
    assert listed.body.count(b"client-0") == 1
    await until(lambda: old.log.transfer(new.config.dleger_self_id) or new.node.ready)
    await until(lambda: old.node.leader_address)
    assert (await consumer.ask(pull_request("T", 0))).ext["suggestWhichBrokerId"] == "0"
