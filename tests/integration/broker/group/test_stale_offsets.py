"""A consumer's offset beyond the end of its queue is not stored, however it reaches the leader.

It is from before a restore, or from a deleted topic of the same name. If it were stored, the
consumer would continue at the end of the queue, and skip the messages before it.
"""

import asyncio

import pytest

from ledgermq import PullConsumer
from ledgermq.broker.state.service import Event
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.brokers import LONG_LEASE, Brokers, behind_its_commits
from tests.support.requests import pull_request

COMMIT, SUSPEND, SUBSCRIPTION = 1, 2, 4
END, STALE = 5, 9


async def fill(group):
    await group.create_topic("T")
    await asyncio.gather(*(group.send("T") for _ in range(END)))
    leader = await group.leader()
    await group.ask(leader, pull_request("T", 0))  # creates the consumer group
    return leader


def commit(offset):
    return pull_request("T", 0, sys_flag=COMMIT | SUBSCRIPTION, commit_offset=offset)


async def continues_at(group, leader):
    await until(lambda: leader.node.leads_surely)
    reply = await group.ask(leader, pull_request("T", STALE, sys_flag=SUSPEND | SUBSCRIPTION))
    assert reply.code == 21
    return int(reply.ext["nextBeginOffset"])


# A follower may have delivered the message that the leader has not applied yet.
@pytest.mark.parametrize(("offset", "following"), [(STALE, 0), (END + 2, 0), (END + 1, END + 1)])
async def test_at_a_leader_behind_its_commits(tmp_path, offset, following):
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        leader = await fill(group)
        with behind_its_commits(leader):
            sending = asyncio.create_task(group.send("T"))
            await until(lambda: leader.log.core.commit > leader.node.dispatcher.applied)
            await group.ask(leader, commit(offset))
        await sending
        assert await continues_at(group, leader) == following


async def test_at_a_leader_without_its_lease(tmp_path, monkeypatch):
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        leader = await fill(group)
        with monkeypatch.context() as patch:
            patch.setattr(type(leader.log), "has_lease", lambda _: False)
            await group.ask(leader, commit(STALE))
        assert await continues_at(group, leader) == 0


async def test_after_it_has_waited_for_a_leader(tmp_path):
    async with Brokers(tmp_path, **LONG_LEASE) as group:
        leader = await fill(group)
        leader.node.service.on(Event.HANDS_OVER)
        leader.gate.commit_offsets("CG", "T", {0: STALE})  # as a pull does before the election
        leader.replica._on_transfer_ended("")
        await until(lambda: not leader.gate.holding)
        assert await continues_at(group, leader) == 0


async def test_from_a_follower_before_the_first_heartbeat(tmp_path):
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await fill(group)
        follower = (await group.followers())[0]
        await group.ask(follower, commit(STALE))
        await until(lambda: not follower.gate.holding, what="the leader's response")
        assert leader.node.query_offset("CG", "T", 0) is None


@pytest.mark.parametrize(("language", "stored"), [("JAVA", STALE), ("GO", None)])
async def test_only_a_tool_sets_it_for_a_group_without_members(tmp_path, language, stored):
    """Go's consumers commit with the request that Java's tools send."""
    async with Brokers(tmp_path, nodes=3) as group:
        leader = await fill(group)
        follower = (await group.followers())[0]
        fields = {"consumerGroup": "CG", "topic": "T", "queueId": "0", "commitOffset": str(STALE)}
        command = request(RequestCode.UPDATE_CONSUMER_OFFSET, fields)
        command.language = language
        reply = await group.ask(follower, command)
        assert (reply.code, leader.node.query_offset("CG", "T", 0)) == (0, stored)


async def test_from_a_python_consumer_before_its_heartbeat(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.name_server()
        leader = await fill(group)
        address = await group.name_server()
        async with PullConsumer("CG", "T", start="earliest", nameserver=address) as consumer:
            await until(lambda: leader.clients.subscription("CG", "T"))
            (queue,) = [queue for queue in consumer._member.assignments if queue.topic == "T"]
            before = leader.node.query_offset("CG", "T", 0)
            leader.clients.consumer_group("CG").subscriptions.clear()
            await consumer._member.calls.commit(queue, STALE, 10_000)
            assert leader.node.query_offset("CG", "T", 0) == before
