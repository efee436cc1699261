"""Calls of gRPC clients, answered by real brokers."""

import asyncio
import gzip
import time
from copy import replace
from unittest.mock import patch

import pytest

from ledgermq.client.errors import BrokerRefused
from ledgermq.proxy.calls import routes, sends
from ledgermq.proxy.clients.roster import Roster
from ledgermq.proxy.http2.call import GrpcError, GrpcStatus
from ledgermq.proxy.schema import pb
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.bodies.group import GroupRetryPolicy
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import SysFlag, compress_body
from tests.support import until
from tests.support.requests import send_request
from tests.unit.proxy.endpoint import Endpoint, FakeCall, message

FIFO, DELAY, TRANSACTION = 2, 3, 4
OK = 20000
T, G = {"name": "T"}, {"name": "GT"}
CONSUMER = pb.Settings(
    client_type=2,
    subscription={"group": G, "subscriptions": [{"topic": T, "expression": {"expression": "a"}}]},
)


def bodies(messages):
    return [m.body for m in messages]


async def test_a_message_is_sent_received_and_acknowledged(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", queues=2)
        route = await endpoint.ask(
            "QueryRoute", topic={"name": "T"}, endpoints={"addresses": [{"host": "far", "port": 9}]}
        )
        assert [(q.id, q.permission) for q in route.message_queues] == [(0, 4), (1, 4)]
        assert route.message_queues[0].broker.endpoints.addresses[0].host == "far"
        sent = await endpoint.send("T", b"a", tag="t", keys=["k"], properties={"x": "y"})
        (got,) = await endpoint.receive("T", invisible_ms=300)
        system = got.system_properties
        assert (got.body, system.tag, list(system.keys), system.message_id) == (
            b"a", "t", ["k"], sent.message_id,
        )  # fmt: skip
        assert {p.key: p.value for p in got.user_properties} == {"x": "y"}
        assert system.delivery_attempt == 1
        # The broker delivers it again, because it was not acknowledged.
        (again,) = await endpoint.receive("T")
        assert again.system_properties.delivery_attempt == 2
        assert (await endpoint.about("AckMessage", "T", again)).status.code == OK
        assert await endpoint.receive("T", wait_ms=0) == []


async def test_a_large_route_is_not_cached_however_short_its_request(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", queues=100)
        before = routes._encode_route.cache_info()
        assert len((await endpoint.ask("QueryRoute", topic=T)).message_queues) == 100
        assert routes._encode_route.cache_info() == before


async def test_consumers_find_a_topic_as_soon_as_a_first_message_has_created_it(tmp_path):
    async with Endpoint(tmp_path) as endpoint:

        async def permissions():
            route = await endpoint.ask("QueryRoute", topic={"name": "New"})
            return {queue.permission for queue in route.message_queues}

        assert await permissions() == {3}
        await endpoint.send("New")
        while await permissions() != {4}:  # noqa: ASYNC110 - until the name server knows it
            await asyncio.sleep(0.05)
        (got,) = await endpoint.receive("New")
        assert got.body == b"x"


@pytest.mark.parametrize(("suspend", "attempt"), [(False, 2), (True, 1)])
async def test_a_consumer_changes_when_a_message_comes_again(tmp_path, suspend, attempt):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T", b"a")
        (got,) = await endpoint.receive("T")
        changed = await endpoint.about(
            "ChangeInvisibleDuration", "T", got,
            invisible_duration={"nanos": 100_000_000}, suspend=suspend,
        )  # fmt: skip
        assert changed.status.code == OK
        assert changed.receipt_handle != got.system_properties.receipt_handle
        (again,) = await endpoint.receive("T")
        assert (again.body, again.system_properties.delivery_attempt) == (b"a", attempt)


async def test_messages_of_a_group_are_received_in_order_and_buried_at_last(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "FIFO", queues=3, ordered=True)
        for number in range(6):
            await endpoint.send("T", b"%d" % number, kind=FIFO, message_group="g")
        assignment = await endpoint.ask(
            "QueryAssignment", topic={"name": "T"}, group={"name": "GT"}
        )
        queues = [a.message_queue for a in assignment.assignments]
        assert [q.id for q in queues] == [0, 1, 2]
        found = [
            await endpoint.receive("T", message_queue=q, wait_ms=0, auto_renew=True) for q in queues
        ]
        assert sorted(map(bodies, found)) == [[], [], [b"%d" % i for i in range(6)]]
        first, *others = max(found, key=len)
        buried = await endpoint.about("ForwardMessageToDeadLetterQueue", "T", first)
        assert buried.status.code == OK
        for other in others:
            assert (await endpoint.about("AckMessage", "T", other)).status.code == OK
        leader = await endpoint.group.leader()
        await until(lambda: leader.reader.max_offset("%DLQ%GT", 0) == 1, what="the dead letter")


async def test_a_delayed_message_is_recalled(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "DELAY")
        now_ms = int(time.time() * 1000)
        kept = message("T", b"kept", kind=DELAY, due_ms=now_ms + 1500)
        recalled = message("T", b"recalled", kind=DELAY, due_ms=now_ms + 2500)
        handles = []
        for each in (kept, recalled):
            answer = await endpoint.ask("SendMessage", messages=[each])
            handles.append(answer.entries[0].recall_handle)
        answer = await endpoint.ask("RecallMessage", topic={"name": "T"}, recall_handle=handles[1])
        assert (answer.status.code, answer.message_id) == (OK, "id-recalled")
        assert bodies(await endpoint.receive("T", wait_ms=9000)) == [b"kept"]


@pytest.mark.thorough
async def test_a_recall_needs_each_group_that_may_have_a_copy(tmp_path, monkeypatch):
    add_result = sends._add_result
    monkeypatch.setattr(
        sends, "_add_result", lambda *a: add_result(*a[:2], replace(a[2], maybe_at=("down",)))
    )
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "DELAY")
        timer = message("T", b"x", kind=DELAY, due_ms=int(time.time() * 1000) + 600_000)
        handle = (await endpoint.ask("SendMessage", messages=[timer])).entries[0].recall_handle
        recall = pb.RecallMessageRequest(topic=T, recall_handle=handle)
        call = FakeCall("RecallMessage", recall, timeout_ms=2000)
        await endpoint.serve(call)
        assert pb.RecallMessageResponse.FromString(call.answers.get_nowait()).status.code != OK


async def test_an_open_transaction_is_asked_for(tmp_path):
    more = {"transaction_timeout_ms": 100, "transaction_check_interval_ms": 200}
    settings = pb.Settings(client_type=1, publishing={"topics": [{"name": "T"}]})
    async with Endpoint(tmp_path, **more) as endpoint:
        await endpoint.create("T", "TRANSACTION")
        with endpoint.telemetry(settings) as stream:
            answer = await stream.command()
            assert answer.settings.backoff_policy.exponential_backoff.initial.nanos == 10_000_000
            sent = await endpoint.send("T", b"a", kind=TRANSACTION)
            asked = await stream.command()
        orphan = asked.recover_orphaned_transaction_command
        assert (orphan.transaction_id, orphan.message.body) == (
            sent.transaction_id.replace(" ", " +", 1),
            b"a",
        )
        ended = await endpoint.ask(
            "EndTransaction", topic={"name": "T"}, transaction_id=orphan.transaction_id,
            message_id=sent.message_id, resolution=1, source=2,
        )  # fmt: skip
        assert ended.status.code == OK
        assert bodies(await endpoint.receive("T", wait_ms=9000)) == [b"a"]


@pytest.mark.parametrize(
    ("language", "kind", "first"),
    [("JAVA", "customized_backoff", 1), ("HTTP", "exponential_backoff", 1000)],
    ids=["java", "node.js takes seconds for milliseconds"],
)
async def test_consumers_get_pauses_that_they_understand(tmp_path, language, kind, first):
    settings = pb.Settings(client_type=2, subscription={"group": {"name": "GT"}})
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", retries=4)
        with endpoint.telemetry(settings, headers={"x-mq-language": language}) as stream:
            answer = await stream.command()
    policy = answer.settings.backoff_policy
    assert policy.max_attempts == 5
    pauses = getattr(policy, kind)
    assert policy.HasField(kind)
    assert (pauses.initial if language == "HTTP" else pauses.next[0]).seconds == first


async def test_a_message_stays_invisible_while_a_push_consumer_handles_it(tmp_path):
    config = {"default_invisible_time_mills": 1000, "renew_ahead_time_millis": 800}
    async with Endpoint(tmp_path, config=config) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T", b"a")
        (got,) = await endpoint.receive("T", auto_renew=True)
        assert await endpoint.receive("T", wait_ms=2000) == []
        # The client still has its first handle.
        assert (await endpoint.about("AckMessage", "T", got)).status.code == OK
        assert not endpoint.app._clients.all()[-1].renewals


@pytest.mark.parametrize("end", ["the call", "the client"])
async def test_messages_of_a_consumer_that_has_gone_come_again_soon(tmp_path, end):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        if end == "the call":
            waiting = asyncio.ensure_future(endpoint.receive("T", wait_ms=9000))
            leader = await endpoint.group.leader()
            await until(
                lambda: leader.requests.waiting_pops.count("GT", "T", -1), what="a held pop"
            )
            waiting.cancel()
            await endpoint.send("T", b"a")
        else:
            await endpoint.send("T", b"a")
            assert len(await endpoint.receive("T", auto_renew=True, client="gone")) == 1
            await endpoint.ask("NotifyClientTermination", client="gone")
        assert bodies(await endpoint.receive("T", wait_ms=9000)) == [b"a"]


async def test_a_send_and_a_receive_survive_the_end_of_the_leader(tmp_path):
    async with Endpoint(tmp_path, nodes=3) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T", b"before")
        (got,) = await endpoint.receive("T")
        leader = await endpoint.group.leader()
        name = next(name for name, app in endpoint.group.apps.items() if app is leader)
        await endpoint.group.crash(name)
        assert (await endpoint.about("AckMessage", "T", got)).status.code == OK
        await endpoint.send("T", b"after")
        assert bodies(await endpoint.receive("T")) == [b"after"]


READ = {"group": G, "message_queue": {"topic": T}}
ABOUT = {"group": G, "topic": T}
ZEROS = message("T", gzip.compress(bytes(4 << 20)), body_encoding=2, message_id="id")
REJECTED = [
    ("QueryRoute", {"topic": {"name": "a b"}}, 40002),
    ("QueryRoute", {"topic": {"name": "TBW102"}}, 40002),
    ("QueryRoute", {"topic": T, "endpoints": {"addresses": [{"host": "h" * 500_000}]}}, 40000),
    ("QueryAssignment", {"topic": {"name": "None"}, "group": G}, 40402),
    ("QueryAssignment", {"topic": T, "group": {"name": "a b"}}, 40003),
    ("SendMessage", {}, 40000),
    ("SendMessage", {"messages": [message("T"), message("U")]}, 40000),
    ("SendMessage", {"messages": [message("T")] * 1025}, 40000),
    ("SendMessage", {"messages": [ZEROS] * 500}, 41301),
    ("SendMessage", {"messages": [message("T", kind=FIFO, message_group="g")]}, 40014),
    ("EndTransaction", {"topic": T, "transaction_id": "x"}, 40008),
    ("EndTransaction", {"topic": T, "transaction_id": "b 0 0 id", "resolution": 3}, 40000),
    ("RecallMessage", {"topic": T, "recall_handle": "x"}, 40000),
    ("RecallMessage", {"topic": {"name": "rmq_sys_wheel_timer"}}, 40002),
    ("ReceiveMessage", READ, 40011),
    ("ReceiveMessage", READ | {"filter_expression": {"expression": "||"}}, 40010),
    ("ReceiveMessage", READ | {"group": {"name": "CID_RMQ_SYS_TRANS"}}, 40003),
    ("AckMessage", ABOUT, 40000),
    ("AckMessage", ABOUT | {"entries": [{}] * 1025}, 40000),
    ("AckMessage", ABOUT | {"entries": [{"receipt_handle": "x" * (1 << 20)}]}, 40000),
    ("AckMessage", ABOUT | {"entries": [{"receipt_handle": "x"}]}, 40013),
    ("ChangeInvisibleDuration", ABOUT | {"receipt_handle": "x"}, 40013),
    ("ChangeInvisibleDuration", ABOUT | {"invisible_duration": {"seconds": 50_000}}, 40011),
    ("Heartbeat", {"client": ""}, 40017),
]


async def test_rejects_bad_requests_with_a_reason(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", queues=64)
        statuses = [(await endpoint.ask(name, **fields)).status for name, fields, _ in REJECTED]
        assert [status.code for status in statuses] == [code for *_, code in REJECTED]
        assert all(status.message for status in statuses)
        assert await endpoint.receive("T", wait_ms=0) == []


@pytest.mark.parametrize(("resolution", "delivered"), [(1, [b"a", b"b"]), (2, [b"b"])])
async def test_an_unknown_resolution_leaves_the_transaction_open(tmp_path, resolution, delivered):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "MIXED")
        sent = await endpoint.send("T", b"a", kind=TRANSACTION)
        for each in (0, resolution):
            ended = await endpoint.ask(
                "EndTransaction", topic=T, transaction_id=sent.transaction_id,
                message_id=sent.message_id, resolution=each,
            )  # fmt: skip
            assert ended.status.code == OK
        await endpoint.send("T", b"b")
        assert bodies(await endpoint.receive("T")) == delivered


async def test_a_send_that_fails_halfway_reports_each_message(tmp_path, monkeypatch):
    class BusyAfterTheFirst(sends.Delivery):
        started = 0

        def start(self):
            BusyAfterTheFirst.started += 1
            if self.started == 1:
                super().start()
            else:
                self.settle(BrokerRefused("broker", 2, "busy"))

    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        monkeypatch.setattr(sends, "Delivery", BusyAfterTheFirst)
        answer = await endpoint.ask("SendMessage", messages=[message("T", b) for b in (b"a", b"b")])
        assert answer.status.code == 30000
        assert [(e.message_id, e.status.code) for e in answer.entries] == [
            ("id-a", OK), ("id-b", 42900),
        ]  # fmt: skip


async def test_a_fifo_message_with_an_empty_group_is_a_normal_one(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T", kind=FIFO, message_group="")
        (got,) = await endpoint.receive("T")
        assert got.system_properties.message_type == 1


async def test_nothing_is_remembered_about_a_missing_topic(tmp_path):
    """Neither its type nor its number of queues, which selects the queue of a message group."""
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("Other")
        with endpoint.telemetry(pb.Settings(publishing={"topics": [T]})) as stream:
            await stream.command()
            route = await endpoint.ask("QueryRoute", topic=T)
            assert FIFO in route.message_queues[0].accept_message_types
            early = message("T", kind=FIFO, message_group="order-4")
            assert (await endpoint.ask("SendMessage", messages=[early])).status.code == 40402
            (client,) = endpoint.app._clients.all()
            assert (await client.upstream.route("T", 9000)).provisional
            await endpoint.create("T", "FIFO", queues=7)
            await endpoint.send("T", kind=FIFO, message_group="order-4")
        (got,) = await endpoint.receive("T")
        assert got.system_properties.queue_id == 6


async def test_a_simple_consumer_in_order_reads_every_queue(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "FIFO", queues=7, ordered=True)
        for body in (b"a", b"b"):
            await endpoint.send("T", body, kind=FIFO, message_group="order-4")  # queue 6
        (first,) = await endpoint.receive("T", batch_size=1)
        waiting = asyncio.ensure_future(endpoint.receive("T", wait_ms=9000))
        leader = await endpoint.group.leader()
        await until(lambda: leader.requests.waiting_pops.count("GT", "T", -1), what="a held pop")
        assert (await endpoint.about("AckMessage", "T", first)).status.code == OK
        assert bodies([first, *await waiting]) == [b"a", b"b"]


async def test_retry_max_times_applies_to_a_simple_consumer_in_order(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "FIFO", ordered=True, retries=1)
        await endpoint.send("T", kind=FIFO, message_group="g")
        for attempt in (1, 2):
            (got,) = await endpoint.receive("T", invisible_ms=100)
            assert got.system_properties.delivery_attempt == attempt
        assert await endpoint.receive("T") == []
        leader = await endpoint.group.leader()
        await until(lambda: leader.reader.max_offset("%DLQ%GT", 0) == 1, what="the dead letter")


async def test_a_consumer_does_not_spin_at_a_broker_that_holds_no_more_polls(tmp_path, monkeypatch):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        leader = await endpoint.group.leader()
        monkeypatch.setattr(type(leader.requests.waiting_pops), "hold", lambda *_: False)
        start_s = time.monotonic()
        assert await endpoint.receive("T") == []
        assert time.monotonic() - start_s >= 0.49


async def test_a_poll_is_short_on_a_crowded_connection(tmp_path, monkeypatch):
    monkeypatch.setattr(FakeCall, "is_crowded", True)
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        async with asyncio.timeout(9):
            assert await endpoint.receive("T", wait_ms=20_000, timeout_ms=30_000) == []


async def test_a_late_acknowledgement_is_an_error(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T")
        (first,) = await endpoint.receive("T", invisible_ms=100)
        (second,) = await endpoint.receive("T")
        late = await endpoint.about("AckMessage", "T", first)
        assert (late.status.code, late.entries[0].status.code) == (40013, 40013)
        assert "expired" in late.status.message
        assert (await endpoint.about("AckMessage", "T", second)).status.code == OK


@pytest.mark.parametrize(("ordered", "delivered"), [(False, [b"next"]), (True, [])])
async def test_a_body_that_cannot_be_decompressed_is_not_delivered(
    tmp_path, caplog, ordered, delivered
):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", ordered=ordered, retries=0)
        leader = await endpoint.group.leader()
        damaged = send_request("T", b"no zlib", sys_flag=SysFlag.COMPRESSED)
        assert (await endpoint.group.ask(leader, damaged)).code == 0
        await endpoint.send("T", b"next")
        assert bodies(await endpoint.receive("T", invisible_ms=100)) == delivered
        assert "compressed message body is damaged" in caplog.text


async def test_large_bodies_are_decompressed_as_the_client_reads(tmp_path, monkeypatch):
    sent = [b"small", *(bytes([n]) * (2 << 20) for n in range(7)), b"last"]
    unread = [0]

    def send(call, data, original=FakeCall.send):
        unread[-1] += len(data)
        original(call, data)

    async def drain(_call):
        unread.append(0)

    monkeypatch.setattr(FakeCall, "send", send)
    monkeypatch.setattr(FakeCall, "drain", drain)
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        leader = await endpoint.group.leader()
        for body, kind in zip(sent, ["zlib", "lz4", "zstd"] * 3, strict=True):
            data, flag = compress_body(body, kind=kind)
            await endpoint.group.ask(leader, send_request("T", data, sys_flag=flag))
        assert bodies(await endpoint.receive("T")) == sent
    assert 2 << 20 < max(unread) < 3 << 20


async def test_a_consumer_gets_the_retry_policy_of_its_group(tmp_path):
    policy = GroupRetryPolicy.decode(b'{"customizedRetryPolicy": {"next": [600000, 1200000]}}')
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", policy=policy)
        with endpoint.telemetry(CONSUMER) as stream:
            pauses = (await stream.command()).settings.backoff_policy.customized_backoff.next
    assert [pause.seconds for pause in pauses] == [600, 1200]


async def test_limits_the_clients_and_their_topics(tmp_path):
    async def code(settings, client):
        with endpoint.telemetry(settings, client=client) as stream:
            return (await stream.command()).status.code

    producer = pb.Settings(client_type=1)
    many = pb.Settings(publishing={"topics": [{"name": f"T{i}"} for i in range(10_001)]})
    system = pb.Settings(subscription={"group": {"name": "CID_RMQ_SYS_TRANS"}})
    async with Endpoint(tmp_path, config={"max_clients": 2}) as endpoint:
        assert await code(system, "a") == 40003
        assert await code(many, "a") == 40000
        assert [await code(producer, client) for client in "abca"] == [OK, OK, 42900, OK]
        await endpoint.ask("NotifyClientTermination", client="a")
        assert await code(producer, "c") == OK


async def test_a_consumer_reports_its_status_and_thread_stacks(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        leader = await endpoint.group.leader()

        async def status(jstack):
            ext = {"consumerGroup": "GT", "clientId": "c1", "jstackEnable": jstack}
            command = request(RequestCode.GET_CONSUMER_RUNNING_INFO, ext)
            reply = await endpoint.group.ask(leader, command)
            return reply.code == 0 and ConsumerRunningInfo.decode(reply.body)

        with endpoint.telemetry(CONSUMER) as stream:
            await stream.command()
            info = await until(lambda: status("false"), what="the consumer's status")
            assert [(s.topic, s.sub_string) for s in info.subscription_set] == [("T", "a")]
            assert (info.properties["PROP_CONSUME_TYPE"], info.jstack) == ("CONSUME_POP", None)
            asking = asyncio.ensure_future(status("true"))
            nonce = (await stream.command()).print_thread_stack_trace_command.nonce
            trace = {"nonce": nonce, "thread_stack_trace": "main"}
            stream.say(pb.TelemetryCommand(thread_stack_trace=trace))
            assert (await asking).jstack == "main"


async def test_a_request_to_rebalance_is_ignored_without_a_log_line(tmp_path, caplog):
    caplog.set_level("INFO")
    status = request(
        RequestCode.GET_CONSUMER_RUNNING_INFO, {"consumerGroup": "GT", "clientId": "c1"}
    )
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        leader = await endpoint.group.leader()
        with endpoint.telemetry(CONSUMER):
            await until(lambda: leader.requests.clients.groups_of_topic("T"), what="the heartbeat")
            leader.requests.groups.manager.notify_of_layout("T")
            assert (await endpoint.group.ask(leader, status)).code == 0
    assert "not supported" not in caplog.text


async def test_a_stop_waits_neither_for_receives_nor_for_telemetry(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        calls = [
            FakeCall("ReceiveMessage", pb.ReceiveMessageRequest()),
            FakeCall("Telemetry"),
            FakeCall("SendMessage", pb.SendMessageRequest()),
        ]
        for call in calls:
            await endpoint.serve(call)
    assert [call.is_long_lived for call in calls] == [True, True, False]


async def test_other_calls_are_not_implemented(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        for name in ("PullMessage", "x"):
            with pytest.raises(GrpcError, match="not implemented") as refused:
                await endpoint.serve(FakeCall(name))
            assert refused.value.status == GrpcStatus.UNIMPLEMENTED


async def test_a_leader_that_fell_silent_is_used_again_if_the_first_call_was_a_receive(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        # The pop, not the consumer's registration, must open the connections.
        with patch.object(Roster, "register"):
            await endpoint.receive("T", auto_renew=True, wait_ms=0)
        (shared,) = endpoint.app._clients._open
        instance, address = shared.upstream.instance, (await endpoint.group.leader()).config.address
        instance.transport.give_up(address, instance.transport.peek(address), "a test")
        await until(lambda: not instance.routes.is_silent(address), 5)


async def test_only_a_space_separates_keys(tmp_path):
    keys = ["山田\u3000太郎", "10\xa0kg"]
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "MIXED")
        await endpoint.send("T", keys=keys)
        (received,) = await endpoint.receive("T")
        assert received.system_properties.keys == keys
        await endpoint.send("T", keys=keys, kind=3, due_ms=1)  # a delayed one is decoded first
        (received,) = await endpoint.receive("T")
        assert received.system_properties.keys == keys
