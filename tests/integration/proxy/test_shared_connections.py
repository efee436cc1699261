"""Clients share their connections to a leader, and stay separate clients."""

import asyncio
from functools import partial

import pytest

from ledgermq.proxy.schema import pb
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.integration.proxy.test_settings import consumer
from tests.support import until
from tests.support.access import APP, READER, write_rules
from tests.support.brokers import GROUP
from tests.unit.proxy.endpoint import Endpoint, FakeCall, message
from tests.unit.proxy.test_accounts import headers

OK, BAD_REQUEST, FORBIDDEN, TRANSACTION = 20000, 40000, 40300, 4


async def send(endpoint, client, topic="T", body=b"x", **more):
    sent = message(topic, body, message_id=client)
    return (await endpoint.ask("SendMessage", messages=[sent], client=client, **more)).status.code


async def test_only_small_sends_share_a_connection(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        assert await asyncio.gather(send(endpoint, "a"), send(endpoint, "b")) == [OK, OK]
        await endpoint.ask("NotifyClientTermination", client="a")
        assert await send(endpoint, "c") == OK
        assert await send(endpoint, "large", body=bytes(65 << 10)) == OK
        received = await endpoint.receive("T")
    # Without a born host of the client, it is the address of the connection that the broker saw.
    hosts = {m.system_properties.message_id: m.system_properties.born_host for m in received}
    assert hosts["a"] == hosts["b"] == hosts["c"] != hosts["large"]


async def test_the_broker_checks_each_send_with_the_account_of_its_client(tmp_path):
    conf = write_rules(tmp_path / "rules")
    # mqproxy itself checks nothing here.
    async with Endpoint(tmp_path, config={"file": conf}, acl_enable=True, file=conf) as endpoint:
        accounts = [headers(APP), headers(READER), {}] * 2
        codes = [await send(endpoint, "same id", "Orders", headers=each) for each in accounts]
    assert codes == [OK, FORBIDDEN, FORBIDDEN] * 2


async def test_a_cancelled_send_gets_no_response_and_sends_no_further_message(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T", b"first")
        both = pb.SendMessageRequest(messages=[message("T", b"a"), message("T", b"b")])
        call = FakeCall("SendMessage", both)
        sending = asyncio.ensure_future(endpoint.serve(call))
        await asyncio.sleep(0)
        call.cancel()
        sending.cancel()
        for body in (b"next", b"last"):
            await endpoint.send("T", body)
        bodies = [m.body for m in await endpoint.receive("T")]
    assert [body for body in bodies if body != b"a"] == [b"first", b"next", b"last"]
    assert call.answers.empty()


async def test_a_producer_registers_at_a_leader_that_the_shared_connection_finds(tmp_path, caplog):
    caplog.set_level("INFO")
    more = {"transaction_timeout_ms": 100, "transaction_check_interval_ms": 200}
    async with Endpoint(tmp_path, auto_create_topic_enable=False, **more) as endpoint:
        await endpoint.create("Other")
        with endpoint.telemetry(pb.Settings(publishing={"topics": [{"name": "T"}]})) as stream:
            await stream.command()
            await until(lambda: "c1: " in caplog.text, what="the failed lookup of the topic")
            await endpoint.create("T", "TRANSACTION")
            sent = await endpoint.send("T", kind=TRANSACTION)
            check = (await stream.command()).recover_orphaned_transaction_command
    assert check.transaction_id == sent.transaction_id.replace(" ", " +", 1)


async def join(endpoint, members):
    """Let each client receive from its topic once; return the leader when it knows them all."""
    for client, topic in members.items():
        await endpoint.receive(topic, client=client, wait_ms=0)
    return await leader_with(endpoint, members)


async def leader_with(endpoint, members):
    leader = await endpoint.group.leader()

    def registered():
        groups = leader.clients.consumer_groups()
        return {c: group[1:] for group in groups for c in leader.clients.consumer_ids(group)}

    await until(lambda: registered() == members, what="the registrations")
    return leader


async def test_consumers_of_different_groups_are_registered_on_one_connection(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        for topic in "TU":
            await endpoint.create(topic)
        members = {"a": "T", "b": "T", "c": "U"}
        leader = await join(endpoint, members)
        a, b, c = (leader.clients.find_consumer(f"G{t}", name) for name, t in members.items())
        assert a is c is not b
        for name, topic in members.items():
            fields = {"consumerGroup": f"G{topic}", "clientId": name}
            question = request(RequestCode.GET_CONSUMER_RUNNING_INFO, fields)
            info = ConsumerRunningInfo.decode((await endpoint.group.ask(leader, question)).body)
            assert [found.topic for found in info.subscription_set] == [topic]
        await endpoint.ask("NotifyClientTermination", client="a")
        await leader_with(endpoint, {"b": "T", "c": "U"})
        c.abort()
        await until(lambda: leader.clients.find_consumer("GU", "c") not in (None, c))


async def test_a_pop_whose_connection_is_lost_waits_for_the_rest_of_its_time(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        held = partial((await join(endpoint, {"a": "T"})).requests.waiting_pops.held, "GT", "T", -1)
        waiting = asyncio.ensure_future(endpoint.receive("T", client="a", wait_ms=9000))
        (first,) = await until(held, what="a held pop")
        first.connection.abort()
        (second,) = await until(lambda: [p for p in held() if p is not first], what="its repeat")
        assert second.header.poll_time < first.header.poll_time
        await endpoint.send("T", b"next")
        assert [got.body for got in await waiting] == [b"next"]


async def test_a_new_leader_gets_the_registrations(tmp_path):
    async with Endpoint(tmp_path, nodes=3) as endpoint:
        await endpoint.create("T")
        old = await join(endpoint, {"a": "T"})
        await endpoint.group.crash(old.config.dleger_self_id)
        leader = await endpoint.group.leader()
        await until(lambda: leader.clients.find_consumer("GT", "a"), 20, what="its heartbeat")


async def test_a_cancelled_receive_leaves_no_pop_that_would_take_a_message(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        pops = (await join(endpoint, {"a": "T", "b": "T"})).requests.waiting_pops
        receives = []
        for name in "ab":
            receives.append(asyncio.ensure_future(endpoint.receive("T", client=name, wait_ms=9000)))
            await until(lambda: pops.count("GT", "T", -1) == len(receives), what="a held pop")
        receives[0].cancel()
        # Well before the poll time, which would end the first pop too.
        await until(lambda: pops.count("GT", "T", -1) == 1, 5, what="the end of the first pop")
        assert not receives[1].done()
        await endpoint.send("T")
        assert [got.system_properties.delivery_attempt for got in await receives[1]] == [1]


async def test_a_cancelled_receive_also_ends_a_repeated_pop(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        held = partial((await join(endpoint, {"a": "T"})).requests.waiting_pops.held, "GT", "T", -1)
        waiting = asyncio.ensure_future(endpoint.receive("T", client="a", wait_ms=9000))
        (first,) = await until(held, what="a held pop")
        first.connection.abort()
        await until(lambda: [p for p in held() if p is not first], what="its repeat")
        waiting.cancel()
        await until(lambda: all(p is first for p in held()), 3, what="the end of the repeat")


async def test_a_consumer_of_large_messages_pops_on_another_connection(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        for topic in "TU":
            await endpoint.create(topic)
        pops = (await join(endpoint, {"large": "T", "small": "U"})).requests.waiting_pops
        await endpoint.send("T", bytes(300 << 10), message_id="large")
        assert len(await endpoint.receive("T", client="large")) == 1
        bulk = endpoint.app._service._endpoint.clients.find("large", None)[0].shared.bulk
        await until(lambda: bulk.ready_route("T"), what="the route")
        members = {"large": "T", "small": "U"}.items()
        receives = asyncio.gather(
            *(endpoint.receive(t, client=c, wait_ms=9000) for c, t in members)
        )
        await until(lambda: all(pops.count(f"G{t}", t, -1) for t in "TU"), what="held pops")
        (large,), (small,) = (pops.held(f"G{topic}", topic, -1) for topic in "TU")
        assert large.connection is not small.connection
        for topic in "TU":
            await endpoint.send(topic)
        assert [len(found) for found in await receives] == [1, 1]


async def test_a_consumer_of_large_messages_needs_no_name_server(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await join(endpoint, {"a": "T"})
        await endpoint.send("T", bytes(300 << 10), message_id="large")
        await endpoint.group.name_servers.pop().stop()
        assert len(await endpoint.receive("T", client="a")) == 1
        await endpoint.group.send("T", b"next")
        got = await endpoint.receive("T", client="a", timeout_ms=2000)
    assert [found.body for found in got] == [b"next"]


@pytest.mark.parametrize("topics", ["T", "TU"])
async def test_a_consumer_that_has_shut_down_takes_no_further_message(tmp_path, topics):
    async with Endpoint(tmp_path) as endpoint:
        for topic in topics:
            await endpoint.create(topic)
        pops = (await endpoint.group.leader()).requests.waiting_pops
        with endpoint.telemetry(consumer(*topics)) as stream:
            await stream.command()
            await leader_with(endpoint, {"c1": "T"})
            waiting = asyncio.ensure_future(endpoint.receive("T", wait_ms=9000))
            await until(lambda: pops.count("GT", "T", -1), what="a held pop")
            await endpoint.ask("NotifyClientTermination")
            await endpoint.send("T")
            assert await waiting == []
        assert len(await endpoint.receive("T", client="next")) == 1


LONG = "\x01" * 200_000  # six times as long in JSON
HANDLE = f"0 1 1 0 0 {GROUP} 0 0 0"
ABOUT = {"group": {"name": "GT"}, "topic": {"name": "T"}}
QUEUE = {"topic": {"name": "T"}, "broker": {"name": GROUP}}
RECEIVE = {"group": {"name": "GT"}, "message_queue": QUEUE, "auto_renew": True}


@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("ReceiveMessage", RECEIVE | {"filter_expression": {"expression": LONG}}),
        ("ReceiveMessage", RECEIVE | {"attempt_id": LONG}),
        ("AckMessage", ABOUT | {"entries": [{"receipt_handle": LONG + HANDLE}]}),
        ("ChangeInvisibleDuration", ABOUT | {"receipt_handle": LONG + HANDLE}),
        ("ForwardMessageToDeadLetterQueue", ABOUT | {"receipt_handle": HANDLE, "message_id": LONG}),
    ],
)
async def test_an_oversized_request_does_not_close_the_shared_connection(tmp_path, name, fields):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        held = partial((await join(endpoint, {"a": "T"})).requests.waiting_pops.held, "GT", "T", -1)
        waiting = asyncio.ensure_future(endpoint.receive("T", client="a", wait_ms=9000))
        (pop,) = await until(held, what="a held pop")
        answers = await endpoint.ask_all(name, timeout_ms=1000, **fields)
        assert not pop.connection.closed
        assert answers[0].status.code == BAD_REQUEST
        waiting.cancel()
