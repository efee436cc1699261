"""A reset reaches Java's lite pull consumers after a failover, and at a follower."""

import pytest

from ledgermq.broker.state.hidden_rows import RESET_OFFSET_IDS
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.deploys import Deploy, heartbeat, of_java

from .test_group_events import java_pull

QUEUE = GroupQueue("G", "T", 0)


@pytest.fixture
async def three(tmp_path):
    async with Deploy() as deploy:
        await deploy.open(tmp_path, nodes=3)
        await deploy.send("a a a")
        yield deploy


async def join(client, app, name="one", **fields):
    beat = of_java(heartbeat(client_id=name, consume_type="CONSUME_ACTIVELY", **fields))
    assert not (await client.request(app.config.address, beat, 20_000)).code


async def moved_to(client, app, offset):
    """Pull; return the offset to which the broker moves the consumer, or None with messages."""
    reply = await client.request(app.config.address, java_pull(offset), 20_000)
    if reply.code == ResponseCode.PULL_OFFSET_MOVED:
        return int(reply.ext["nextBeginOffset"])
    assert reply.body
    return None


async def fail_over(brokers):
    await brokers.crash((await brokers.leader()).config.dleger_self_id)
    return await brokers.leader()


@pytest.mark.parametrize(
    ("to", "offset"), [("earliest", 0), pytest.param("latest", 3, marks=pytest.mark.thorough)]
)
async def test_a_reset_survives_a_failover(three, to, offset):
    async def commit():
        ext = {"consumerGroup": "G", "topic": "T", "queueId": "0", "commitOffset": "2"}
        await three.ask(of_java(request(RequestCode.UPDATE_CONSUMER_OFFSET, ext)))
        return leader.node.query_offset(*QUEUE)

    client = three.brokers.client
    await join(client, await three.brokers.leader())
    await three.admin.reset("G", "T", to)
    leader = await fail_over(three.brokers)
    await join(client, leader)
    assert await commit() == offset
    assert [await moved_to(client, leader, at) for at in (2, 1)] == [offset, None]
    assert await commit() == 2


async def test_a_follower_moves_a_pull_once_and_tells_the_leader(three):
    client, leader = three.brokers.client, await three.brokers.leader()
    await join(client, leader)
    await three.admin.reset("G", "T", "earliest")
    follower, other = await three.brokers.followers()
    assert [await moved_to(client, follower, at) for at in (2, 1)] == [0, None]
    await until(lambda: not leader.requests.groups.resets.is_pending(QUEUE))
    assert await moved_to(client, leader, 2) is None
    # The leader ends the reset in its buffer first, so all nodes may still have equal, old rows.
    await until(lambda: not leader.metadata.offset("G", "T", RESET_OFFSET_IDS[0]))
    await three.brokers.same_metadata()
    assert await moved_to(client, other, 2) is None


@pytest.mark.thorough
async def test_each_member_that_broadcasts_is_moved_once(three):
    leader, clients = await three.brokers.leader(), {name: RemotingClient() for name in "ab"}
    for name, client in clients.items():
        three.push_async_callback(client.close)
        await join(client, leader, name, message_model="BROADCASTING")
    await three.admin.reset("G", "T", "earliest")
    assert await moved_to(clients["a"], leader, 2) == 0
    await three.send("a")
    leader = await fail_over(three.brokers)
    for name, client in clients.items():
        await join(client, leader, name, message_model="BROADCASTING")
    assert [await moved_to(clients[name], leader, 2) for name in "abb"] == [None, 0, None]


@pytest.mark.thorough
async def test_a_reset_for_unknown_members_survives_a_failover(three):
    await three.admin.create_group("G")
    await three.admin.reset("G", "T", "earliest")
    client, leader = three.brokers.client, await fail_over(three.brokers)
    assert [await moved_to(client, leader, at) for at in (2, 1)] == [0, None]


@pytest.mark.parametrize("model", ["BROADCASTING", "CLUSTERING"])
async def test_each_unknown_member_is_moved_unless_it_takes_over_a_moved_queue(deploy, model):
    await deploy.send("a a a")
    await deploy.admin.create_group("G")
    await deploy.admin.reset("G", "T", "earliest")
    leader, first, second = await deploy.brokers.leader(), deploy.brokers.client, RemotingClient()
    deploy.push_async_callback(second.close)
    assert await moved_to(first, leader, 2) == 0
    await join(second, leader, "two", message_model=model)
    assert await moved_to(second, leader, 2) == (0 if model == "BROADCASTING" else None)
    await join(first, leader, "one", message_model=model)
    assert [await moved_to(client, leader, 1) for client in (first, second)] == [None, None]
