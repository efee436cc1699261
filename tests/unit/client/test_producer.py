"""The producer with working brokers."""

import asyncio
import zlib

import pytest

from ledgermq.client.admin.admin import Admin
from ledgermq.client.consumer.pull_consumer import PullConsumer
from ledgermq.client.errors import (
    BrokerRefused,
    InvalidArgument,
    NameServerUnreachable,
    NoLeader,
    SendManyFailed,
    TopicNotFound,
)
from ledgermq.client.outgoing import prepare
from ledgermq.client.producer.producer import Producer
from ledgermq.client.producer.send_request import send_request
from ledgermq.client.result import MessageQueue, SendStatus
from ledgermq.remoting.bodies.route import ClusterInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response
from ledgermq.remoting.frame import decode, json_frame
from ledgermq.remoting.message import Message, decode_record, parse_offset_msg_id
from tests.support import free_ports, until

SEND, BATCH = RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE
ROUTE = RequestCode.GET_ROUTEINFO_BY_TOPIC


@pytest.fixture
async def producer(cluster):
    async with Producer("pg", cluster.nameserver) as made:
        yield made


def record(cluster, result):
    """The stored record of a send result."""
    return decode_record(cluster.group.log[parse_offset_msg_id(result.offset_msg_id).offset])


class TestSend:
    async def test_result_names_queue_and_offset(self, producer, cluster):
        result = await producer.send("T", b"hi", tag="TagA", keys=["k1", "k2"])
        stored = record(cluster, result)
        assert stored.body == b"hi"
        assert (stored.tag, stored.keys) == ("TagA", ["k1", "k2"])
        assert (stored.topic, stored.queue_id) == ("T", result.queue.queue_id)
        assert stored.queue_offset == result.queue_offset == 0
        assert stored.msg_id == result.msg_id
        assert result.status is SendStatus.SEND_OK
        assert result.queue.broker_name == "RaftNode00"

    async def test_confirmations_between_other_replies_reach_their_sends(self, producer, cluster):
        await producer.send("T", b"first")
        (address,) = producer._instance.routes.cached("T").all_masters
        connection = producer._instance.transport.peek(address)

        async def send(number):
            if number % 5 == 0:  # its reply is like those of the producer's sends
                out = prepare(Message("T", b"other"), "id")
                frame = send_request("pg", out, MessageQueue("T", "RaftNode00", 0))
                reply = await connection.request(decode(frame.data[4:]), 3000)
                assert reply.ext["queueId"] == "0"
            return await producer.send("T", str(number))

        results = await asyncio.gather(*map(send, range(40)))
        assert [int(record(cluster, result).body) for result in results] == [*range(40)]

    async def test_queues_take_turns(self, producer):
        results = [await producer.send("T", b"x") for _ in range(6)]
        ids = [r.queue.queue_id for r in results]
        assert ids in ([0, 1] * 3, [1, 0] * 3)

    async def test_the_first_queue_is_random(self, cluster):
        first = set()
        for _ in range(40):
            async with Producer("pg", cluster.nameserver) as p:
                first.add((await p.send("T", b"x")).queue.queue_id)
            if len(first) == 2:
                return
        pytest.fail(f"40 producers began at {first}")

    @pytest.mark.parametrize("place", [{"key": "k"}, {"queue": MessageQueue("T", "RaftNode00", 1)}])
    async def test_no_send_overtakes_one_that_awaits_the_first_connection(self, producer, place):
        # As when a thread compresses some bodies: one send starts in each iteration of the loop.
        sends = []
        while len(sends) < 1000 and not (sends and sends[0].done()):
            sends.append(asyncio.create_task(producer.send("T", b"x", timeout=30, **place)))
            await asyncio.sleep(0)
        offsets = [result.queue_offset for result in await asyncio.gather(*sends)]
        assert offsets == list(range(len(sends)))

    async def test_sends_to_a_given_queue(self, producer):
        wanted = MessageQueue("T", "RaftNode00", 1)
        results = [await producer.send("T", b"x", queue=wanted) for _ in range(3)]
        assert {r.queue for r in results} == {wanted}
        assert [r.queue_offset for r in results] == [0, 1, 2]

    async def test_sends_text_properties_and_delay_level(self, producer, cluster):
        result = await producer.send("T", "héllo", properties={"a": "b"}, delay_level=3)
        stored = record(cluster, result)
        assert stored.body == "héllo".encode()
        assert stored.properties["a"] == "b"
        assert stored.properties["DELAY"] == "3"

    async def test_sends_a_message_object(self, producer, cluster):
        result = await producer.send(Message("T", b"whole", tag="X"))
        assert record(cluster, result).tag == "X"

    async def test_ids_are_unique(self, producer):
        results = await asyncio.gather(*(producer.send("T", b"x") for _ in range(200)))
        assert len({r.msg_id for r in results}) == 200
        assert all(len(r.msg_id) == 32 for r in results)

    async def test_two_producers_of_a_process_use_different_ids(self, cluster):
        async with Producer("a", cluster.nameserver) as a, Producer("b", cluster.nameserver) as b:
            sent = [await p.send("T", b"x") for p in (a, b) for _ in range(50)]
        assert len({r.msg_id for r in sent}) == 100

    async def test_sends_large_bodies_compressed(self, producer, cluster):
        body = b"abc" * 10_000
        result = await producer.send("T", body)
        (sent,) = cluster.broker.requests(SEND)
        assert sent.body != body
        assert zlib.decompress(sent.body) == body
        assert int(sent.ext["f"]) == 0x301
        assert record(cluster, result).body == body

    async def test_compression_can_be_disabled(self, cluster):
        body = b"abc" * 10_000
        async with Producer("pg", cluster.nameserver, compress=False) as p:
            await p.send("T", body)
        assert cluster.broker.requests(SEND)[0].body == body

    async def test_uses_upstreams_short_header(self, producer, cluster):
        await producer.send("T", b"x")
        (sent,) = cluster.broker.requests(SEND)
        assert sent.language == "PYTHON"
        assert {k: sent.ext[k] for k in "abcdfhjkmn"} == {
            "a": "pg",
            "b": "T",
            "c": "TBW102",
            "d": "4",
            "f": "0",
            "h": "0",
            "j": "0",
            "k": "false",
            "m": "false",
            "n": "RaftNode00",
        }
        assert all(isinstance(v, str) for v in sent.ext.values())

    async def test_concurrent_sends_share_one_connection_per_broker(self, producer, cluster):
        await asyncio.gather(*(producer.send("T", b"x") for _ in range(100)))
        assert len(cluster.broker.connections) == 1

    async def test_producer_works_after_a_cancelled_send(self, producer, cluster):
        cluster.broker.silent.add(SEND)
        task = asyncio.create_task(producer.send("T", b"x"))
        await until(lambda: cluster.broker.count(SEND) == 1)
        task.cancel()
        await until(task.done)
        assert task.cancelled()
        cluster.broker.silent.clear()
        assert (await producer.send("T", b"y")).status is SendStatus.SEND_OK
        assert not producer._sender.in_flight_sends

    @pytest.mark.parametrize("status", SendStatus)
    async def test_less_durable_statuses_are_results(self, producer, cluster, status):
        ext = {"msgId": "AB", "queueId": "1", "queueOffset": "5"}
        cluster.broker.hooks[SEND] = lambda _c, _r: response(int(status), "slow", ext)
        result = await producer.send("T", b"x")
        assert (result.status, result.queue_offset, result.queue.queue_id) == (status, 5, 1)

    async def test_unreadable_reply_raises_broker_refused(self, producer, cluster):
        cluster.broker.hooks[SEND] = lambda _c, _r: response(0, ext={"msgId": "AB"})
        with pytest.raises(BrokerRefused, match="unreadable reply") as caught:
            await producer.send("T", b"x")
        assert caught.value.maybe_stored

    @pytest.mark.parametrize("timeout", [0, -1])
    async def test_rejects_a_timeout_of_zero_or_less(self, producer, timeout):
        with pytest.raises(InvalidArgument, match="timeout"):
            await producer.send("T", b"x", timeout=timeout)

    async def test_invalid_arguments_send_nothing(self, producer, cluster):
        for body in (b"", b"x" * (5 << 20)):
            with pytest.raises(InvalidArgument):
                await producer.send("T", body)
        assert cluster.broker.count(SEND) == 0


class TestTopics:
    async def test_sending_creates_the_topic(self, producer, cluster):
        results = [await producer.send("New", b"x") for _ in range(8)]
        assert {r.queue.queue_id for r in results} == {0, 1, 2, 3}
        assert cluster.topics["New"] == 4

    async def test_missing_topic_is_looked_up_before_its_template(self, cluster):
        async with Producer("pg", cluster.nameserver) as p:
            await p.send("New", b"x")
        asked = [c.ext["topic"] for c in cluster.name_servers[0].requests(ROUTE)]
        assert asked == ["TBW102", "New", "TBW102"]

    async def test_provisional_route_is_replaced_soon(self, producer, cluster, monkeypatch):
        await producer.send("New", b"x")
        assert producer._instance.routes.cached("New").provisional
        await until(lambda: not producer._instance.routes.cached("New").provisional)

    async def test_raises_if_the_topic_cannot_be_created(self, producer, cluster):
        del cluster.topics["TBW102"]
        with pytest.raises(TopicNotFound, match="updateTopic") as caught:
            await producer.send("New", b"x")
        assert caught.value.topic == "New"

    async def test_raises_if_the_broker_does_not_create_topics(self, producer, cluster):
        cluster.broker.refuse(SEND, 17, "topic[New] not exist")
        with pytest.raises(TopicNotFound, match="not exist"):
            await producer.send("New", b"x")
        assert cluster.broker.count(SEND) == 3

    async def test_a_topic_without_queues_to_write_to_is_no_missing_leader(self, producer, cluster):
        cluster.topics["T"] = 0
        with pytest.raises(BrokerRefused, match="no broker takes messages for topic T") as caught:
            await producer.send("T", b"x", timeout=0.1)
        assert "mqadmin updateTopic -p" in caught.value.next_step

    async def test_refreshes_the_route_of_a_changed_topic(self, producer, cluster):
        await producer.send("T", b"x")
        cluster.topics["T"] = 1
        cluster.broker.refuse(SEND, 17, "topic not exist", times=1)
        result = await producer.send("T", b"x")
        assert result.queue.queue_id == 0
        assert len(producer._instance.routes.cached("T").write_queues) == 1

    async def test_returns_the_queues(self, producer):
        assert await producer.queues("T") == [MessageQueue("T", "RaftNode00", i) for i in (0, 1)]
        with pytest.raises(TopicNotFound):
            await producer.queues("Nope")

    async def test_unreadable_route_raises_broker_refused(self, producer, cluster):
        def garble(connection, command):
            header = b'{"code":0,"flag":1,"opaque":%d,"extFields":[1]}' % command.opaque
            connection.send_bytes(json_frame(header, b""))

        cluster.broker.hooks[SEND] = garble
        with pytest.raises(BrokerRefused, match="unreadable reply") as caught:
            await producer.send("T", b"x")
        assert caught.value.maybe_stored


class TestSendMany:
    async def test_results_are_in_order(self, producer, cluster):
        bodies = [b"%d" % i for i in range(3000)]
        results = await producer.send_many("T", bodies, tag="A")
        assert [record(cluster, r).body for r in results] == bodies
        assert record(cluster, results[5]).tag == "A"

    async def test_requests_are_pipelined(self, producer, cluster):
        await producer.send("T", b"first")
        release = asyncio.Event()

        async def slow(connection, command):
            await release.wait()
            return cluster.broker._handlers[command.code](connection, command)

        cluster.broker.hooks |= {SEND: slow, BATCH: slow}
        task = asyncio.create_task(producer.send_many("T", [b"x"] * 100))
        await until(lambda: len(cluster.broker.bodies()) == 101, what="all are on their way")
        release.set()
        assert len(await task) == 100

    async def test_creates_no_task_per_message(self, producer, cluster):
        await producer.send("T", b"first")
        cluster.broker.silent |= {SEND, BATCH}
        task = asyncio.create_task(producer.send_many("T", [b"x"] * 500))
        await until(lambda: len(cluster.broker.bodies()) == 501)
        assert not [t for t in asyncio.all_tasks() if t.get_name().endswith(": send")]
        task.cancel()
        await until(task.done)

    async def test_limits_messages_in_flight(self, producer, cluster):
        await producer.send("T", b"first")
        cluster.broker.silent.add(SEND)
        taken: list[int] = []

        def bodies():
            for number in range(100):
                taken.append(number)
                yield b"x"

        task = asyncio.create_task(producer.send_many("T", bodies(), in_flight=7))
        await until(lambda: cluster.broker.count(SEND) == 1 + 7)
        # The next message is prepared and waits for room.
        assert len(taken) == 8
        for command in cluster.broker.requests(SEND)[1:4]:
            (connection,) = cluster.broker.connections
            connection.reply(command, cluster.broker._handlers[SEND](connection, command))
        await until(lambda: cluster.broker.count(SEND) == 1 + 7 + 3)
        assert len(taken) == 11
        task.cancel()
        await until(task.done)

    async def test_rejects_in_flight_of_zero(self, producer):
        with pytest.raises(InvalidArgument, match="in_flight=0"):
            await producer.send_many("T", [b"x"], in_flight=0)

    async def test_accepts_an_iterator_of_mixed_bodies(self, producer, cluster):
        mixed = iter([b"a", "b", Message("T", b"c", tag="own")])
        results = await producer.send_many("T", mixed, tag="A", keys="k")
        assert [record(cluster, r).tag for r in results] == ["A", "A", "own"]

    async def test_invalid_body_in_an_iterator_stops_sending(self, producer, cluster):
        with pytest.raises(InvalidArgument, match="empty body") as caught:
            await producer.send_many("T", iter([b"", b"a"]))
        assert not caught.value.maybe_stored
        with pytest.raises(InvalidArgument, match="empty body") as caught:
            await producer.send_many("T", iter([b"a", b""]))
        assert caught.value.maybe_stored

    @pytest.mark.parametrize("bad", [{"x": 1}, 5, b"", Message("T", b"x", keys=[""])], ids=repr)
    async def test_list_with_an_invalid_body_is_not_sent(self, producer, cluster, bad):
        before = cluster.broker.bodies()
        with pytest.raises(InvalidArgument) as caught:
            await producer.send_many("T", ["a", "b", bad])
        assert not caught.value.maybe_stored
        assert cluster.broker.bodies() == before

    async def test_empty_list_has_no_results(self, producer):
        assert await producer.send_many("T", []) == []

    async def test_failure_reports_the_results_of_all_messages(self, producer, cluster):
        handler = cluster.broker._handlers[SEND]

        def pick(connection, command):
            if command.body == b"bad":
                return response(13, "message illegal")
            return handler(connection, command)

        cluster.broker.hooks[SEND] = pick
        with pytest.raises(SendManyFailed, match="1 of 3") as caught:
            await producer.send_many("T", [b"a", b"bad", b"c"])
        first, second, third = caught.value.results
        assert record(cluster, first).body == b"a"
        assert isinstance(second, BrokerRefused)
        assert record(cluster, third).body == b"c"


class TestSendBatch:
    async def test_batch_is_one_request_with_consecutive_offsets(self, producer, cluster):
        results = await producer.send_batch("T", [b"a", "b", Message("T", b"c", tag="X")], tag="A")
        assert cluster.broker.count(BATCH) == 1
        assert len({r.queue for r in results}) == 1
        assert [r.queue_offset for r in results] == [0, 1, 2]
        stored = [record(cluster, r) for r in results]
        assert [m.body for m in stored] == [b"a", b"b", b"c"]
        assert [m.tag for m in stored] == ["A", "A", "X"]
        assert [m.msg_id for m in stored] == [r.msg_id for r in results]

    async def test_header_has_the_batch_flag_and_no_id(self, producer, cluster):
        await producer.send_batch("T", [b"a"])
        (sent,) = cluster.broker.requests(BATCH)
        assert sent.ext["m"] == "true"
        assert "UNIQ_KEY" not in sent.ext["i"]

    async def test_does_not_compress_inside_a_batch(self, producer, cluster):
        body = b"x" * 10_000
        (result,) = await producer.send_batch("T", [body])
        assert record(cluster, result).body == body
        assert cluster.broker.requests(BATCH)[0].ext["f"] == "0"

    async def test_accepts_a_reply_with_a_single_id(self, producer, cluster):
        ext = {"msgId": "AB", "queueId": "1", "queueOffset": "5"}
        cluster.broker.hooks[BATCH] = lambda _c, _r: response(0, ext=ext)
        results = await producer.send_batch("T", [b"a", b"b"])
        assert [(r.offset_msg_id, r.queue_offset) for r in results] == [("AB", 5), ("", 6)]

    @pytest.mark.parametrize(
        ("bodies", "words"),
        [
            pytest.param([], "empty batch", id="nothing"),
            pytest.param([Message("U", b"x")], "one topic", id="another topic"),
            pytest.param([Message("T", b"x", delay_level=1)], "delay", id="a delay"),
            pytest.param([b"x" * (3 << 20)] * 2, "over the limit", id="too large"),
        ],
    )
    async def test_rejects_invalid_batches(self, producer, bodies, words):
        with pytest.raises(InvalidArgument, match=words):
            await producer.send_batch("T", bodies)


class TestOneway:
    async def test_oneway_message_arrives(self, producer, cluster):
        await producer.send_oneway("T", b"x", tag="A")
        await until(lambda: cluster.bodies("T") == [b"x"])
        (sent,) = cluster.broker.requests(SEND)
        assert sent.is_oneway

    async def test_oneway_sends_yield_and_are_written_before_close(self, cluster):
        turns = 0

        async def work() -> None:
            nonlocal turns
            while True:
                turns += 1
                await asyncio.sleep(0)

        worker = asyncio.create_task(work())
        async with Producer("pg", cluster.nameserver) as producer:
            for _ in range(3000):
                await producer.send_oneway("T", b"x" * 2000)
            assert turns >= 3000
            connection = producer._instance.transport.peek(cluster.broker.address)
        assert connection.backlog_bytes == 0
        worker.cancel()
        await until(lambda: len(cluster.bodies("T")) == 3000)

    async def test_oneway_waits_for_a_leader_that_does_not_read(self, cluster, monkeypatch):
        monkeypatch.setattr("ledgermq.remoting.client.UNACKNOWLEDGED_MS", 600_000)
        async with Producer("pg", cluster.nameserver, compress=False) as producer:
            await self.fill(producer, cluster)

    async def fill(self, producer, cluster):
        await producer.send("T", b"first")
        for connection in cluster.broker.connections:
            connection._transport.pause_reading()
        connection = producer._instance.transport.peek(cluster.broker.address)
        while connection.has_room:
            await producer.send_oneway("T", bytes(4_000_000), timeout=0.05)
        backlog_bytes = connection.backlog_bytes
        with pytest.raises(NoLeader, match="has not read earlier requests"):
            await producer.send_oneway("T", bytes(4_000_000), timeout=0.05)
        assert connection.backlog_bytes <= backlog_bytes
        task = asyncio.create_task(producer.send_oneway("T", b"last", timeout=60))
        await until(lambda: connection.backlog_bytes > 0)
        for _ in range(10):
            await asyncio.sleep(0)
        assert not task.done()
        for reader in cluster.broker.connections:
            reader._transport.resume_reading()
        await task
        await until(lambda: b"last" in cluster.bodies("T"))

    async def test_oneway_does_not_wait_for_a_reply(self, producer, cluster):
        cluster.broker.silent.add(SEND)
        await producer.send_oneway("T", b"x")


async def test_start_raises_without_a_name_server():
    (port,) = free_ports(1)
    with pytest.raises(NameServerUnreachable, match=str(port)):
        async with Producer("pg", f"127.0.0.1:{port}", timeout=0.1):
            pytest.fail("entered")


async def find_topics(address):
    async with Admin(address, timeout=20) as admin:
        await admin.topics()


@pytest.mark.parametrize(
    "use",
    [
        pytest.param(lambda address: Producer("pg", address, timeout=20).start(), id="producer"),
        pytest.param(lambda address: PullConsumer("cg", "T", address).start(), id="consumer"),
        pytest.param(find_topics, id="admin"),
    ],
)
async def test_a_client_waits_for_a_name_server_that_starts_later(cluster, use):
    (server,) = cluster.name_servers
    server.hooks[RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER] = lambda *_: response(
        0, body=b"{}"
    )
    await server.stop()
    starting = asyncio.create_task(use(cluster.nameserver))
    await asyncio.sleep(0.2)
    assert not starting.done()
    await server.start()
    if client := await starting:
        await client.close()


async def test_a_send_waits_while_no_broker_is_registered(cluster):
    """Then the name server knows no topic: the cluster is starting."""
    topics, cluster.topics = cluster.topics, {}
    hooks = cluster.name_servers[0].hooks
    hooks[RequestCode.GET_BROKER_CLUSTER_INFO] = lambda *_: response(0, body=ClusterInfo().encode())
    async with Producer("pg", cluster.nameserver, timeout=20) as producer:
        sending = asyncio.create_task(producer.send("T", b"x"))
        await asyncio.sleep(0.4)
        assert not sending.done()
        cluster.topics = topics
        await sending


async def test_start_can_be_repeated_after_a_failure(cluster):
    producer = Producer("pg", cluster.nameserver, timeout=0.5)
    await cluster.name_servers[0].stop()
    with pytest.raises(NameServerUnreachable):
        await producer.start()
    await cluster.name_servers[0].start()
    async with producer:
        await producer.send("T", b"x")


def test_rejects_an_invalid_group_name():
    with pytest.raises(InvalidArgument, match="group name"):
        Producer("a b")
