"""Requests about single queues, and their errors."""

import asyncio

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.client.consumer.queue_calls import QueueCalls
from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import BrokerRefused, NoLeader, RequestFailed, TopicNotFound
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing import routes
from ledgermq.client.routing.instance import Instance
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response
from ledgermq.remoting.headers.pop import PopMessageRequest
from tests.support import until

from .builders import message

Q = MessageQueue("T", "RaftNode00", 0)
ALL = Subscription("T", "*", 1)
PULL, COMMIT = RequestCode.PULL_MESSAGE, RequestCode.UPDATE_CONSUMER_OFFSET
QUERY, BACK = RequestCode.QUERY_CONSUMER_OFFSET, RequestCode.CONSUMER_SEND_MSG_BACK


@pytest.fixture
async def instance(trio):
    made = Instance("test", trio.nameserver)
    await made.start(["T"])
    yield made
    await made.close()


@pytest.fixture
def calls(instance):
    return QueueCalls(instance, "cg")


async def lose_leader(trio, instance):
    """Kill the leader once the client is connected, and wait until the client has noticed it."""
    leader = trio.leaders["RaftNode00"].address
    await until(lambda: instance.transport.peek(leader) is not None)
    node = await trio.kill_leader("RaftNode00")
    await until(lambda: instance.transport.peek(node.address) is None)
    return node


class TestLeaderCalls:
    async def test_returns_the_offset(self, calls):
        assert await calls.max_offset(Q, 1000) == 0

    async def test_asks_the_leader(self, calls, trio):
        trio.elect(trio.nodes["RaftNode00"][1])
        await calls._instance.routes.refresh("T")
        await calls.max_offset(Q, 1000)
        counts = [n.count(RequestCode.GET_MAX_OFFSET) for n in trio.nodes["RaftNode00"]]
        assert counts == [0, 1, 0]

    async def test_follows_a_new_leader(self, calls, instance, trio):
        await calls.max_offset(Q, 1000)
        await lose_leader(trio, instance)
        task = asyncio.create_task(calls.max_offset(Q, 10_000))
        await until(lambda: instance.routes._polls)
        trio.elect(trio.nodes["RaftNode00"][2])
        assert await task == 0

    @pytest.mark.parametrize(
        ("code", "remark"), [(14, "service not available"), (2, "busy"), (1, "not the leader")]
    )
    async def test_leaves_a_node_that_is_no_longer_leader(self, calls, trio, code, remark):
        trio.broker.refuse(RequestCode.GET_MAX_OFFSET, code, remark)
        trio.elect(trio.nodes["RaftNode00"][1])
        assert await calls.max_offset(Q, 5000) == 0
        assert trio.broker.count(RequestCode.GET_MAX_OFFSET) == 1

    async def test_timeout_names_the_request_and_the_last_route(self, calls, instance, trio):
        await lose_leader(trio, instance)
        await instance.routes.refresh("T")
        with pytest.raises(NoLeader) as caught:
            await calls.max_offset(Q, 150)
        text = str(caught.value)
        assert "query queue offset" in text
        assert "no leader of RaftNode00" in text

    @pytest.mark.parametrize(
        ("code", "remark"), [(1, "broken"), (17, "no topic"), (29, "queue id")]
    )
    async def test_raises_other_refusals_immediately(self, calls, trio, code, remark):
        trio.broker.refuse(RequestCode.GET_MIN_OFFSET, code, remark)
        with pytest.raises(BrokerRefused, match=remark) as caught:
            await calls.min_offset(Q, 1000)
        assert caught.value.code == code
        assert trio.broker.count(RequestCode.GET_MIN_OFFSET) == 1

    async def test_raises_if_the_leader_is_silent(self, calls, trio):
        await calls.search_offset(Q, 0, 60_000)  # opens the connection
        trio.broker.silent.add(RequestCode.SEARCH_OFFSET_BY_TIMESTAMP)
        with pytest.raises(RequestFailed, match="search offset at 127"):
            await calls.search_offset(Q, 0, 120)

    async def test_raises_for_an_unknown_topic(self, calls):
        with pytest.raises(TopicNotFound, match="Nope"):
            await calls.max_offset(Q._replace(topic="Nope"), 1000)


class TestOffsets:
    async def test_committed_is_none_without_an_offset(self, calls):
        assert await calls.committed(Q, 1000) is None

    async def test_returns_the_committed_offset(self, calls):
        await calls.commit(Q, 7, 1000)
        assert await calls.committed(Q, 1000) == 7

    async def test_refusal_is_not_taken_for_a_missing_offset(self, calls, trio):
        trio.broker.refuse(QUERY, 26, "group not exist")
        with pytest.raises(BrokerRefused, match="group not exist"):
            await calls.committed(Q, 1000)

    async def test_commits_oneway(self, calls, trio):
        assert await calls.commit_oneway(Q, 9)
        await until(lambda: trio.group.offsets.get(("cg", "T", 0)) == 9)
        assert trio.broker.requests(COMMIT)[0].is_oneway

    async def test_oneway_commit_without_leader_returns_false(self, calls, instance, trio):
        await lose_leader(trio, instance)
        await instance.routes.refresh("T")
        assert not await calls.commit_oneway(Q, 9)

    async def test_oneway_commit_without_leader_refreshes_the_route(self, calls, instance, trio):
        await lose_leader(trio, instance)
        await instance.routes.refresh("T")
        trio.elect(trio.nodes["RaftNode00"][1])
        assert not await calls.commit_oneway(Q, 9)
        await until(lambda: instance.routes.cached("T").master(Q.broker_name))
        assert await calls.commit_oneway(Q, 9)

    async def test_oneway_commit_to_a_dead_leader_returns_false(self, calls, instance, trio):
        await lose_leader(trio, instance)
        assert not await calls.commit_oneway(Q, 9)

    async def test_oneway_commit_for_an_unknown_topic_returns_false(self, calls):
        assert not await calls.commit_oneway(Q._replace(topic="Nope"), 9)


class TestPull:
    async def pull(self, calls, **kwargs):
        arguments = {"max_messages": 10, "suspend_ms": 0} | kwargs
        answer = await calls.pull(
            arguments.pop("queue", Q), arguments.pop("offset", 0), ALL, **arguments
        )
        return answer.result()

    async def test_pull_without_suspension_has_no_suspend_flag(self, calls, trio):
        await self.pull(calls)
        assert trio.broker.requests(PULL)[0].ext["sysFlag"] == "4"

    async def test_pull_with_a_commit_sets_its_flag(self, calls, trio):
        await self.pull(calls, commit=3)
        asked = trio.broker.requests(PULL)[0].ext
        assert (asked["sysFlag"], asked["commitOffset"]) == ("5", "3")

    async def test_pull_can_commit_offset_zero(self, calls, trio):
        await self.pull(calls, commit=0)
        assert trio.broker.requests(PULL)[0].ext["sysFlag"] == "5"

    async def test_pull_from_a_replica_commits_nothing(self, calls, trio):
        await self.pull(calls, commit=3, broker_id=2)
        assert trio.broker.count(PULL) == 0
        asked = trio.nodes["RaftNode00"][1].requests(PULL)[0].ext
        assert (asked["sysFlag"], asked["commitOffset"]) == ("4", "0")

    async def test_redelivered_message_has_its_original_topic(self, calls, trio):
        queue = MessageQueue("%RETRY%cg", "RaftNode00", 0)
        trio.topics[queue.topic] = 1
        trio.put(queue.topic, 0, b"x", RETRY_TOPIC="Orders")
        (got,) = (await self.pull(calls, queue=queue)).messages
        assert (got.topic, got.broker_name) == ("Orders", "RaftNode00")

    async def test_dead_letter_keeps_the_dead_letter_topic(self, calls, trio):
        """As with the Java client."""
        queue = MessageQueue("%DLQ%cg", "RaftNode00", 0)
        trio.topics[queue.topic] = 1
        trio.put(queue.topic, 0, b"x", RETRY_TOPIC="Orders")
        (got,) = (await self.pull(calls, queue=queue)).messages
        assert got.topic == "%DLQ%cg"

    @pytest.mark.parametrize("code", [1, 2, 16, 24, 26])
    async def test_raises_refusals(self, calls, trio, code):
        trio.broker.refuse(PULL, code, "no")
        with pytest.raises(BrokerRefused) as caught:
            await self.pull(calls)
        assert caught.value.code == code

    async def test_next_pull_avoids_a_dead_node(self, calls, instance, trio, monkeypatch):
        # A failed heartbeat would avoid the node already, and a slow machine forget it too soon.
        monkeypatch.setattr(instance, "_look_for_successor", lambda _address: None)
        monkeypatch.setattr(routes, "_SUSPECT_MS", 60_000)
        dead = await lose_leader(trio, instance)
        with pytest.raises(RequestFailed, match=r"pull at 127\.0\.0\.1"):
            await self.pull(calls)
        assert instance.routes.is_suspect(dead.address)
        await self.pull(calls)
        assert sum(n.count(PULL) for n in trio.nodes["RaftNode00"][1:]) == 1

    async def test_raises_for_a_reply_without_required_fields(self, calls, trio):
        trio.broker.hooks[PULL] = lambda _c, _r: response(0, ext={"minOffset": "0"})
        with pytest.raises(BrokerRefused, match=r"unreadable reply.*suggestWhichBrokerId"):
            await self.pull(calls)

    async def test_error_of_a_damaged_record_names_the_queue(self, calls, trio):
        trio.put("T", 0, b"x")
        usual = trio.broker._handlers[PULL]

        async def damage(connection, command):
            reply = await usual(connection, command)
            reply.body = reply.body[:-1]
            return reply

        trio.broker.hooks[PULL] = damage
        with pytest.raises(PeerError, match=r"queueId=0.*cannot be decoded"):
            await self.pull(calls)


class TestSendBack:
    async def test_send_back_request_fields(self, calls, trio):
        trio.put("T", 0, b"x")
        answer = await calls.pull(Q, 0, ALL, max_messages=1, suspend_ms=0)
        (got,) = answer.decode()
        await calls.send_back(got, 5, 1000, delay_level=2)
        (back,) = trio.broker.requests(BACK)
        assert back.ext == {
            "offset": str(got.physical_offset),
            "group": "cg",
            "delayLevel": "2",
            "originMsgId": got.msg_id,
            "originTopic": "T",
            "unitMode": "false",
            "maxReconsumeTimes": "5",
        }

    async def test_send_back_without_leader_raises(self, calls):
        lost = message(0)
        lost.broker_name = "nowhere"
        with pytest.raises(NoLeader, match="nowhere"):
            await calls.send_back(lost, 5, 120)


async def test_call_ends_at_its_deadline_while_every_poll_finds_a_leader(
    instance, trio, monkeypatch
):
    monkeypatch.setattr(instance.routes, "wait_for_leader", lambda *_: asyncio.sleep(0))
    await trio.broker.stop()  # the route still names it
    with pytest.raises(NoLeader):
        await asyncio.wait_for(QueueCalls(instance, "g").max_offset(Q, 100), 10)


async def test_repeated_pop_waits_only_for_the_rest_of_its_poll_time(calls, trio):
    pop = RequestCode.POP_MESSAGE
    replies = iter([response(14, "not the leader"), response(0)])
    trio.broker.hooks[pop] = lambda _c, _r: next(replies)
    header = PopMessageRequest(
        consumer_group="cg", topic="T", queue_id=0, max_msg_nums=1, invisible_time=1,
        poll_time=60_000, born_time=1000,
    )  # fmt: skip
    await calls.ask("receive", Q, pop, header, 63_000)
    first, second = map(PopMessageRequest.of, trio.broker.requests(pop))
    assert second.poll_time < first.poll_time == 60_000
    assert second.born_time + second.poll_time == 61_000


async def test_broker_that_cannot_hold_a_pop_is_not_asked_in_a_hot_loop(cluster):
    cluster.broker.refuse(RequestCode.POP_MESSAGE, ResponseCode.POLLING_FULL, "too many wait")
    async with SimpleConsumer("cg", "T", cluster.nameserver, start="earliest") as consumer:
        assert await consumer.receive(timeout=0.2) == []
    assert cluster.broker.count(RequestCode.POP_MESSAGE) <= 3
