"""Heartbeats, unregistration, background failures, and calls in a wrong state, loop or process."""

import asyncio
import os
import re

import pytest

from ledgermq.client.consumer.pull_consumer import PullConsumer
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import (
    BackgroundFailure,
    ClientClosed,
    ClientError,
    ForkedClient,
    WrongLoop,
)
from ledgermq.client.producer.producer import Producer
from ledgermq.client.producer.transaction_producer import TransactionProducer
from ledgermq.client.routing import instance as instance_module
from ledgermq.client.routing import silence
from ledgermq.client.routing.instance import Instance
from ledgermq.remoting.bodies.heartbeat import HeartbeatData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.names import DEFAULT_TOPIC, SELF_TEST_TOPIC
from tests.support import until

from .fake import FakeCluster

BEAT, BYE = RequestCode.HEART_BEAT, RequestCode.UNREGISTER_CLIENT
ROUTE = RequestCode.GET_ROUTEINFO_BY_TOPIC


def beats(node) -> list[HeartbeatData]:
    return [HeartbeatData.decode(c.body) for c in node.requests(BEAT)]


class TestHeartbeats:
    async def test_producer_sends_heartbeats_to_leaders_only(self, trio):
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await until(lambda: trio.broker.count(BEAT))
        assert [n.count(BEAT) > 0 for n in trio.nodes["RaftNode00"]] == [True, False, False]
        (beat, *_) = beats(trio.broker)
        assert [g.group_name for g in beat.producer_data_set] == ["pg"]
        assert beat.consumer_data_set == []

    async def test_client_id_has_ip_process_and_time(self, trio):
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await until(lambda: trio.broker.count(BEAT))
        client_id = beats(trio.broker)[0].client_id
        assert re.fullmatch(rf"127\.0\.0\.1@{os.getpid()}#\d{{14,}}", client_id)

    async def test_consumer_sends_its_subscriptions_to_every_node(self, trio):
        async with Consumer("cg", {"T": "A || B"}, trio.nameserver, start="earliest"):
            nodes = trio.nodes["RaftNode00"]
            await until(lambda: all(n.count(BEAT) for n in nodes))
        beat = beats(nodes[2])[0]
        (consumer,) = beat.consumer_data_set
        assert consumer.group_name == "cg"
        assert consumer.consume_type == "CONSUME_PASSIVELY"
        assert consumer.consume_from_where == "CONSUME_FROM_FIRST_OFFSET"
        subscriptions = {s.topic: s for s in consumer.subscription_data_set}
        assert set(subscriptions) == {"T", "%RETRY%cg"}
        assert subscriptions["T"].tags_set == ("A", "B")
        assert subscriptions["T"].sub_string == "A || B"

    async def test_pull_consumer_reports_active_consumption(self, trio):
        async with PullConsumer("cg", "T", trio.nameserver):
            await until(lambda: trio.broker.count(BEAT))
        (consumer,) = beats(trio.broker)[0].consumer_data_set
        assert consumer.consume_type == "CONSUME_ACTIVELY"
        assert consumer.consume_from_where == "CONSUME_FROM_LAST_OFFSET"
        assert [s.topic for s in consumer.subscription_data_set] == ["T"]

    async def test_new_leader_gets_a_heartbeat_immediately(self, trio):
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await trio.kill_leader("RaftNode00")
            second = trio.nodes["RaftNode00"][1]
            trio.elect(second)
            await p.send("T", b"y")
            await until(lambda: second.count(BEAT))

    async def test_heartbeats_are_repeated(self, trio, monkeypatch):
        monkeypatch.setattr(instance_module, "HEARTBEAT_S", 0.01)
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await until(lambda: trio.broker.count(BEAT) >= 3)

    async def test_retries_for_one_broker_do_not_postpone_other_heartbeats(self, pair, monkeypatch):
        monkeypatch.setattr(instance_module, "HEARTBEAT_S", 0.3)
        monkeypatch.setattr(instance_module, "_HEARTBEAT_RETRY_S", 0.01)
        pair.nodes["a"][0].refuse(BEAT, 1, "not now")
        async with Producer("pg", pair.nameserver) as p:
            await p.queues("T")
            await until(lambda: pair.nodes["b"][0].count(BEAT) >= 2, 10)

    async def test_lost_connection_triggers_a_heartbeat(self, trio):
        async with Consumer("cg", "T", trio.nameserver):
            third = trio.nodes["RaftNode00"][2]
            await until(lambda: third.count(BEAT) == 1 and third.members["cg"])
            for connection in list(third.connections):
                connection.close()
            await until(lambda: third.count(BEAT) == 2)

    async def test_heartbeat_is_repeated_if_its_connection_ends_with_the_response(
        self, cluster, monkeypatch
    ):
        monkeypatch.setattr(instance_module, "_HEARTBEAT_RETRY_S", 0.01)
        call = instance_module.Instance.call

        async def call_and_lose(instance, what, address, *more):
            reply = await call(instance, what, address, *more)
            if cluster.broker.count(BEAT) == 1:
                connection = instance.transport.peek(address)
                connection.abort()
                await connection.lost.wait()
            return reply

        monkeypatch.setattr(instance_module.Instance, "call", call_and_lose)
        async with Producer("pg", cluster.nameserver) as p:
            await p.queues("T")
            await until(lambda: cluster.broker.count(BEAT) == 2, 10)

    async def test_refused_heartbeat_is_retried_soon(self, trio, monkeypatch):
        monkeypatch.setattr(instance_module, "_HEARTBEAT_RETRY_S", 0.01)
        trio.broker.refuse(BEAT, 1, "not yet", times=2)
        async with Consumer("cg", "T", trio.nameserver):
            await until(lambda: trio.broker.members["cg"])
        assert trio.broker.count(BEAT) >= 3

    async def test_a_silent_broker_holds_a_request_no_longer_than_its_timeout(
        self, cluster, monkeypatch
    ):
        monkeypatch.setattr(instance_module, "_HEARTBEAT_TIMEOUT_MS", 60_000)
        monkeypatch.setattr(silence, "SILENT_MS", 60_000)
        cluster.broker.silent.add(BEAT)
        async with Producer("pg", cluster.nameserver) as p, asyncio.timeout(20):
            with pytest.raises(ClientError, match="T"):
                await p.request("T", b"?", timeout=0.1)


class TestUnregister:
    async def test_producer_unregisters(self, trio):
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await until(lambda: trio.broker.producers)
            client_id = p._instance.client_id
            await until(lambda: p._instance._heartbeat_sent)
        (bye,) = trio.broker.requests(BYE)
        assert bye.ext == {"clientID": client_id, "producerGroup": "pg"}

    async def test_consumer_unregisters_at_every_node(self, trio):
        nodes = trio.nodes["RaftNode00"]
        async with Consumer("cg", "T", trio.nameserver) as c:
            await until(lambda: len(c._member.instance._heartbeat_sent) == 3)
        assert [n.count(BYE) for n in nodes] == [1, 1, 1]
        assert nodes[1].requests(BYE)[0].ext["consumerGroup"] == "cg"
        assert not nodes[1].members["cg"]

    async def test_close_twice_has_no_effect(self, trio):
        producer = await Producer("pg", trio.nameserver).start()
        await producer.close()
        await producer.close()

    async def test_silent_broker_does_not_delay_close(self, trio, monkeypatch):
        monkeypatch.setattr(instance_module, "_UNREGISTER_TIMEOUT_MS", 50)
        trio.broker.silent.add(BYE)
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await until(lambda: p._instance._heartbeat_sent)
        assert trio.broker.count(BYE) == 1

    @pytest.mark.parametrize("kind", [Consumer, PullConsumer, SimpleConsumer])
    async def test_a_cancelled_start_leaves_no_member(self, kind, cluster):
        """Its heartbeats would keep queues that no consumer reads."""
        before = asyncio.all_tasks()
        broker = cluster.broker
        broker.silent.add(RequestCode.GET_MAX_OFFSET)
        starting = asyncio.create_task(kind("cg", "T", cluster.nameserver).start())
        await until(lambda: broker.members["cg"] and broker.count(RequestCode.GET_MAX_OFFSET))
        starting.cancel()
        await asyncio.wait([starting])
        await until(lambda: not broker.members["cg"] and not broker.connections)
        await until(lambda: asyncio.all_tasks() == before)

    async def test_a_cancelled_close_closes_the_connections(self, cluster):
        cluster.broker.silent.add(BYE)
        producer = await Producer("pg", cluster.nameserver).start()
        await producer.send("T", b"x")
        await until(lambda: producer._instance._heartbeat_sent)
        closing = asyncio.create_task(producer.close())
        await until(lambda: cluster.broker.count(BYE))
        closing.cancel()
        await asyncio.wait([closing])
        await until(lambda: not cluster.broker.connections)

    async def test_close_ends_all_tasks_and_connections(self, trio):
        before = asyncio.all_tasks()
        async with Producer("pg", trio.nameserver) as p, Consumer("cg", "T", trio.nameserver):
            await p.send("T", b"x")
        await until(lambda: asyncio.all_tasks() == before)
        await until(lambda: not trio.broker.connections)


class TestRoutesOverTime:
    async def test_known_routes_are_refreshed(self, trio, monkeypatch):
        monkeypatch.setattr(instance_module, "MISSING_REFRESH_S", 0.01)
        monkeypatch.setattr(instance_module, "ROUTE_REFRESH_S", 0.02)
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            trio.topics["T"] = 5
            await until(lambda: len(p._instance.routes.cached("T").write_queues) == 5)

    async def test_transaction_producer_registers_beyond_its_routes(self, pair, monkeypatch):
        """Only broker group "a" creates topics automatically."""
        monkeypatch.setattr(instance_module, "MISSING_REFRESH_S", 0.01)
        pair.topics |= {DEFAULT_TOPIC: 8, SELF_TEST_TOPIC: 1}
        routes = {topic: pair.route(topic) for topic in pair.topics}
        del routes[DEFAULT_TOPIC].broker_datas[1], routes[DEFAULT_TOPIC].queue_datas[1]
        monkeypatch.setattr(pair, "route", routes.get)
        async with TransactionProducer("pg", pair.nameserver, check=bool):
            await until(lambda: "pg" in pair.nodes["b"][0].producers)

    async def test_dead_name_server_is_logged(self, trio, monkeypatch, caplog):
        monkeypatch.setattr(instance_module, "MISSING_REFRESH_S", 0.01)
        monkeypatch.setattr(instance_module, "ROUTE_REFRESH_S", 0.01)
        async with Producer("pg", trio.nameserver) as p:
            await p.send("T", b"x")
            await trio.name_servers[0].stop()
            await until(lambda: "routes not refreshed" in caplog.text)
            await p.send("T", b"y")


@pytest.mark.parametrize("kind", [Producer, Consumer, PullConsumer, SimpleConsumer])
async def test_async_with_does_not_start_a_client_again(kind, cluster):
    arguments = ("g",) if kind is Producer else ("g", "T")
    client = await kind(*arguments, cluster.nameserver).start()

    def jobs() -> list[str]:
        names = [task.get_name() for task in asyncio.all_tasks()]
        return [name for name in names if name.endswith((": heartbeats", ": rebalance"))]

    before = jobs()
    starts = cluster.broker.count(RequestCode.GET_MAX_OFFSET)
    async with client:
        assert jobs() == before
        assert cluster.broker.count(RequestCode.GET_MAX_OFFSET) == starts
        assert len(before) == len(set(before))


class TestBackgroundFailures:
    @pytest.mark.traceback("KeyError: 'bug'")
    async def test_next_call_raises_the_background_failure(self, trio, caplog):
        async with Producer("pg", trio.nameserver) as p:

            async def job() -> None:
                raise KeyError("bug")

            p._instance.spawn("some job", job())
            await until(lambda: p._instance._failure)
            with pytest.raises(BackgroundFailure, match=r"some job.*KeyError") as caught:
                await p.send("T", b"x")
            assert isinstance(caught.value.__cause__, KeyError)
        assert "some job" in caplog.text

    @pytest.mark.traceback("KeyError: 'bug'")
    async def test_waiting_consumer_raises_the_background_failure(self, trio):
        async with Consumer("cg", "T", trio.nameserver) as c:
            waiting = asyncio.create_task(anext(aiter(c)))
            await asyncio.sleep(0)

            async def job() -> None:
                raise KeyError("bug")

            c._member.instance.spawn("some job", job())
            with pytest.raises(BackgroundFailure, match="some job"):
                await waiting

    @pytest.mark.traceback("ValueError: (first|second)")
    async def test_first_background_failure_is_kept(self, trio):
        instance = Instance("x", trio.nameserver)
        await instance.start()

        async def job(text: str) -> None:
            raise ValueError(text)

        instance.spawn("one", job("first"))
        instance.spawn("two", job("second"))
        await until(lambda: len(instance._jobs) == 3)
        with pytest.raises(BackgroundFailure, match="first"):
            instance.check()
        await instance.close()


class TestWrongUse:
    @pytest.mark.parametrize("kind", [Producer, Consumer, PullConsumer])
    async def test_call_before_the_start_raises(self, kind, trio):
        made = kind("g", trio.nameserver) if kind is Producer else kind("g", "T", trio.nameserver)
        with pytest.raises(ClientClosed, match=r"not started.*async with"):
            await use(made)

    @pytest.mark.parametrize("kind", [Producer, Consumer, PullConsumer])
    async def test_call_after_close_raises(self, kind, trio):
        made = kind("g", trio.nameserver) if kind is Producer else kind("g", "T", trio.nameserver)
        async with made:
            pass
        with pytest.raises(ClientClosed, match="is closed"):
            await use(made)
        with pytest.raises(ClientClosed, match="is closed"):
            await made.start()

    async def test_call_from_another_loop_raises(self, trio):
        async with Producer("pg", trio.nameserver) as p:
            with pytest.raises(WrongLoop, match=r"another.*ledgermq\.sync"):
                await asyncio.to_thread(asyncio.run, p.send("T", b"x"))

    def test_call_after_its_loop_was_closed_raises(self):
        async def begin():
            cluster = await FakeCluster.open()
            cluster.topics["T"] = 1
            producer = await Producer("pg", cluster.nameserver).start()
            for job in list(producer._instance._jobs):
                job.cancel()
            await producer._instance.transport.drop_connections()
            await cluster.close()
            return producer

        producer = asyncio.run(begin())
        with pytest.raises(WrongLoop, match="which is closed"):
            asyncio.run(producer.send("T", b"x"))

    async def test_call_in_a_forked_child_raises(self, trio, monkeypatch):
        async with Producer("pg", trio.nameserver) as p:
            real = os.getpid()
            monkeypatch.setattr(os, "getpid", lambda: real + 1)
            with pytest.raises(ForkedClient, match=f"process {real}.*after the fork"):
                await p.send("T", b"x")
            monkeypatch.undo()


async def use(made):
    if isinstance(made, Producer):
        await made.send("T", b"x")
    elif isinstance(made, Consumer):
        await anext(aiter(made))
    else:
        await made.poll()
