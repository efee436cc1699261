"""Options of sends: keys, serializers, back-pressure, hooks and counters."""

import asyncio
import json
import pickle
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.errors import ClientError, NoLeader, SendManyFailed, SendTimeout, WrongType
from ledgermq.client.hooks import Hooks
from ledgermq.client.producer.producer import Producer
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response
from ledgermq.remoting.message import Message
from ledgermq.remoting.message.recall_handle import RecallHandle
from tests.support import until

from .builders import message as made

SEND, RECALL = RequestCode.SEND_MESSAGE_V2, RequestCode.RECALL_MESSAGE


def producer(cluster, **kwargs):
    return Producer("pg", cluster.nameserver, **kwargs)


async def test_recall_also_reaches_the_group_of_a_failed_attempt(pair):
    brokers = [pair.nodes[name][0] for name in "ab"]

    def send(_connection, _command):
        if sum(broker.count(SEND) for broker in brokers) == 1:
            return response(1, "the message may be stored")
        if not all(broker.count(SEND) for broker in brokers):
            return response(16, "no longer writable")  # otherwise the retry stays in its group
        handle = RecallHandle("T", "other", "1", "id").text()
        ext = {"msgId": "0", "queueId": "0", "queueOffset": "0", "recallHandle": handle}
        return response(0, ext=ext)

    for broker in brokers:
        broker.hooks[SEND] = send
        broker.hooks[RECALL] = lambda _connection, _command: response(0)
    async with producer(pair) as p:
        sent = await p.send("T", "1", delay=60)
        # The manual lets another process recall it from a stored result.
        await p.recall(pickle.loads(pickle.dumps(sent)))
    assert [broker.count(RECALL) for broker in brokers] == [1, 1]
    handle = RecallHandle.parse(
        brokers[sent.queue.broker_name == "a"].requests(RECALL)[0].ext["recallHandle"]
    )
    assert {handle.broker_name, sent.queue.broker_name} == {"a", "b"}


class TestKey:
    async def test_one_key_goes_to_one_queue(self, pair):
        pair.topics["T"] = 8
        async with producer(pair) as p:
            single = [await p.send("T", "1", key="k") for _ in range(4)]
            whole = [await p.send(Message("T", b"2", key="k"))]
            many = await p.send_many("T", ["3"] * 100, key="k")
            batch = await p.send_batch("T", ["4", "5"], key="k")
            queues = {r.queue for r in single + whole + many + batch}
            others = {(await p.send("T", "x", key=str(i))).queue for i in range(100)}
        assert len(queues) == 1
        assert len(others) > 10

    async def test_a_key_waits_for_the_leader_of_its_queue(self, pair):
        async with producer(pair) as p:
            queue = (await p.send("T", "1", key="k")).queue
            killed = await pair.kill_leader(queue.broker_name)
            with pytest.raises(ClientError):
                await p.send("T", "2", key="k", timeout=0.2)
            sending = asyncio.create_task(p.send("T", "3", key="k"))
            await until(lambda: p.stats.retries > 1)
            await killed.start()
            pair.down.discard(killed)
            pair.elect(killed)
            assert (await sending).queue == queue

    async def test_a_key_follows_a_topic_that_has_fewer_queues(self, cluster):
        cluster.topics["T"] = 1
        async with producer(cluster) as p:
            await p._instance.routes.get("T")
            cluster.broker.refuse(SEND, 29, "queueId is out of range", times=1)
            await p.send("T", "1", key="k")

    async def test_a_batch_has_one_key(self, cluster):
        async with producer(cluster) as p:
            with pytest.raises(ClientError, match="several keys"):
                await p.send_batch("T", [Message("T", b"1", key="a"), Message("T", b"2", key="b")])
            with pytest.raises(WrongType, match="a key of type int"):
                await p.send("T", "1", key=7)
        assert not cluster.broker.count(SEND)


class TestTypes:
    @pytest.mark.parametrize("body", [5, {1: 2}, 1.5, ["a"], {"x": 1}])
    @pytest.mark.parametrize("how", ["send", "send_many", "send_batch", "send_oneway", "request"])
    async def test_other_types_are_refused_before_anything_is_sent(self, cluster, how, body):
        async with producer(cluster) as p:
            with pytest.raises(WrongType) as refused:
                await getattr(p, how)("T", ["a", "b", body] if how[5:] in "many batch" else body)
        assert isinstance(refused.value, TypeError)
        assert isinstance(refused.value, ClientError)
        assert cluster.broker.bodies() == []

    async def test_serializer_and_deserializer(self, cluster):
        cluster.topics["T"] = 1
        values = [{"id": 1}, ["2"], "3", 4]
        async with producer(cluster, serializer=json.dumps) as p:
            await p.send("T", values[0])
            await p.send_many("T", values[1:3])
            await p.send_batch("T", [values[3]])
            await p.send(Message("T", {"id": 5}))
            await p.send("T", b"6")
            for how, body in ((p.send, {1, 2}), (p.send_many, ["a", {1, 2}])):
                with pytest.raises(WrongType, match="the serializer refuses a body of type set"):
                    await how("T", body)
        assert len(cluster.bodies("T")) == 6
        got = []
        async with Consumer(
            "cg", "T", cluster.nameserver, start="earliest", deserializer=json.loads
        ) as c:
            async for message in c:
                got.append(message.value)
                assert message.value is message.value
                if len(got) == 6:
                    break
        assert got == [*values, {"id": 5}, 6]

    async def test_a_body_that_cannot_be_read_fails_in_the_handler(self, cluster, caplog):
        cluster.put("T", 0, b"{")
        async with Consumer(
            "cg", "T", cluster.nameserver, start="earliest", max_retries=0, deserializer=json.loads
        ) as c:
            running = asyncio.create_task(c.run(lambda message: message.value))
            await until(lambda: c.stats.dead_lettered)
            await c.close()
            await running
        assert "JSONDecodeError" in caplog.text


class TestBackPressure:
    async def test_sends_wait_for_room(self, cluster):
        go_on, store = asyncio.Event(), cluster.broker._handlers[SEND]

        async def answer_later(connection, command):
            await go_on.wait()
            return store(connection, command)

        async with producer(cluster, in_flight=10, timeout=30) as p:
            await p.send("T", "first")
            cluster.broker.hooks[SEND] = answer_later
            sending = [asyncio.create_task(p.send("T", str(i))) for i in range(50)]
            await until(lambda: cluster.broker.count(SEND) == 11)
            assert p.stats.in_flight == 10
            go_on.set()
            assert len(await asyncio.gather(*sending)) == 50
            assert (p.stats.sent, p.stats.failed, p.stats.in_flight) == (51, 0, 0)

    async def test_a_send_without_room_in_time_is_not_stored(self, cluster):
        async with producer(cluster, in_flight=1) as p:
            cluster.broker.silent.add(SEND)
            first = asyncio.create_task(p.send("T", "1", timeout=30))
            await until(lambda: cluster.broker.count(SEND))
            with pytest.raises(SendTimeout, match="1 earlier sends wait") as late:
                await p.send("T", "2", timeout=0.05)
            assert not late.value.maybe_stored
            waiting = asyncio.create_task(p.send("T", "3"))
            await asyncio.sleep(0)
            for task in (waiting, first):
                task.cancel()
            await asyncio.wait([waiting, first])
            cluster.broker.silent.clear()
            await p.send("T", "4")
        assert cluster.bodies("T") == [b"4"]

    @pytest.mark.parametrize("in_flight", [0, -1])
    async def test_refuses_a_window_of_zero(self, cluster, in_flight):
        with pytest.raises(ClientError, match=f"in_flight={in_flight}"):
            producer(cluster, in_flight=in_flight)


class Recorder(Hooks):
    def __init__(self):
        self.seen = []

    @contextmanager
    def sending(self, topic, properties, count):
        properties["trace"] = str(len(self.seen))
        self.seen.append((topic, count))
        try:
            yield
        except ClientError as e:
            self.seen.append(type(e))
            raise

    @contextmanager
    def handling(self, group, message):
        self.seen.append((group, message.properties["trace"]))
        yield
        self.seen.append("done")


class TestHooks:
    async def test_run_around_each_send(self, cluster):
        hooks = Recorder()
        message = Message("T", b"1")
        async with producer(cluster, hooks=[Hooks(), hooks]) as p:
            await p.send(message)
            await p.send_many("T", ["2", "3"])
            await p.send_batch("T", ["4"])
            await p.send_oneway("T", "5")
            cluster.broker.refuse(SEND, 13, "no")
            for send, error in ((p.send, ClientError), (p.send_many, SendManyFailed)):
                with pytest.raises(error):
                    await send("T", ["6"] if send == p.send_many else "6")
        assert message.properties == {}
        assert [s[1] for s in hooks.seen if isinstance(s, tuple)] == [1, 2, 1, 1, 1, 1]
        assert hooks.seen[-1] is SendManyFailed
        assert (p.stats.sent, p.stats.failed) == (5, 2)

    async def test_run_around_each_handler(self, cluster):
        hooks = Recorder()
        cluster.put("T", 0, b"x", trace="7")
        async with Consumer("cg", "T", cluster.nameserver, start="earliest", hooks=[hooks]) as c:
            running = asyncio.create_task(c.run(lambda message: hooks.seen.append("handler")))
            await until(lambda: c.stats.acknowledged)
            await c.close()
            await running
        assert hooks.seen == [("cg", "7"), "handler", "done"]


async def test_a_reply_counts_although_the_store_is_not_confirmed(cluster, monkeypatch):
    async with producer(cluster) as p:

        async def store_unconfirmed(*_args, **_kwargs):
            for reply in p._requests._waiting.values():
                reply.set_result(made(1, b"yes"))
            raise SendTimeout("T", 1, "the connection is lost", maybe_stored=True)

        monkeypatch.setattr(p, "_deliver", store_unconfirmed)
        assert (await p.request("T", "?")).body == b"yes"


async def test_opentelemetry_continues_a_trace(cluster):
    pytest.importorskip("opentelemetry.sdk")
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import InMemoryMetricReader
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    from ledgermq.otel import OpenTelemetry

    spans, reader = InMemorySpanExporter(), InMemoryMetricReader()
    tracing = TracerProvider()
    tracing.add_span_processor(SimpleSpanProcessor(spans))
    telemetry = OpenTelemetry(tracing, MeterProvider([reader]))

    async def handler(message):
        if not message.reconsume_times:
            raise ValueError

    async with (
        producer(cluster, hooks=[telemetry]) as p,
        Consumer(
            "cg", "T", cluster.nameserver, start="earliest", retry_delay=0, hooks=[telemetry]
        ) as c,
    ):
        running = asyncio.create_task(c.run(handler))
        await p.send("T", "x")
        await until(lambda: c.stats.acknowledged)
        await c.close()
        await running
    sent, failed, handled = spans.get_finished_spans()
    assert [s.name for s in (sent, failed, handled)] == ["send T", "process T", "process T"]
    assert {s.context.trace_id for s in (failed, handled)} == {sent.context.trace_id}
    assert failed.parent.span_id == sent.context.span_id
    metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    durations = [m.data.data_points[0] for m in metrics if "duration" in m.name]
    assert [{0.01, 1} < set(point.explicit_bounds) for point in durations] == [True, True]
    counts = {
        m.name: [p.value for p in m.data.data_points] for m in metrics if "messages" in m.name
    }
    assert counts == {
        "messaging.client.sent.messages": [1],
        "messaging.client.consumed.messages": [1, 1],
    }


@pytest.mark.parametrize(("version", "advises"), [("1.31.1", False), ("1.32.0.dev0", True)])
def test_opentelemetry_gets_bounds_only_where_they_stay_our_own(monkeypatch, version, advises):
    otel, meters = pytest.importorskip("ledgermq.otel"), Mock()
    monkeypatch.setattr(otel.version, "__version__", version)
    otel.OpenTelemetry(meter_provider=meters)
    calls = meters.get_meter().create_histogram.call_args_list
    assert ["explicit_bucket_boundaries_advisory" in call.kwargs for call in calls] == [advises] * 2


async def test_no_leader_counts_as_failed(trio):
    async with producer(trio) as p:
        await trio.kill_leader("RaftNode00")
        with pytest.raises(NoLeader):
            await p.send("T", "x", timeout=0.1)
        assert p.stats.failed == 1
