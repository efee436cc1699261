"""The producer when leaders, brokers and name servers fail."""

import asyncio

import pytest

from ledgermq.base.errors import ConnectError
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.errors import BrokerRefused, NoLeader, SendManyFailed, SendTimeout
from ledgermq.client.producer import delivery
from ledgermq.client.producer.producer import Producer
from ledgermq.client.result import MessageQueue, SendStatus
from ledgermq.client.routing import silence
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response
from ledgermq.remoting.headers.send import SendMessageRequestV2
from tests.support import until

SEND = RequestCode.SEND_MESSAGE_V2
GROUP = "RaftNode00"


@pytest.fixture
async def producer(trio):
    async with Producer("pg", trio.nameserver, timeout=10) as made:
        await made.send("T", b"before")
        yield made


async def gone(producer, node):
    """Wait until the producer has noticed the closed connection."""
    await until(lambda: producer._instance.transport.peek(node.address) is None)


async def test_follows_a_new_leader_immediately(producer, trio):
    await trio.kill_leader(GROUP)
    trio.elect(trio.nodes[GROUP][1])
    result = await producer.send("T", b"after")
    assert result.status is SendStatus.SEND_OK
    assert trio.nodes[GROUP][1].count(SEND) == 1


async def test_send_waits_for_the_election(producer, trio):
    await trio.kill_leader(GROUP)
    task = asyncio.create_task(producer.send("T", b"after"))
    asked = trio.name_servers[0].count(RequestCode.GET_ROUTEINFO_BY_TOPIC)
    await until(lambda: trio.name_servers[0].count(RequestCode.GET_ROUTEINFO_BY_TOPIC) >= asked + 2)
    assert not task.done()
    trio.elect(trio.nodes[GROUP][1])
    await task
    assert trio.bodies("T")[-1] == b"after"


async def test_waits_while_routes_name_the_dead_leader(producer, trio):
    dead = trio.leaders[GROUP]
    await dead.stop()
    task = asyncio.create_task(producer.send("T", b"after"))
    await until(lambda: producer._instance.routes.is_suspect(dead.address))
    trio.elect(trio.nodes[GROUP][2])
    await task
    assert trio.nodes[GROUP][2].count(SEND) == 1


@pytest.mark.parametrize("bodies", [8, 2000])
async def test_refreshes_the_route_if_a_queue_no_longer_exists(producer, trio, bodies):
    """The route is refreshed every 30 s only; until then, sends to removed queues must not fail."""
    leader = trio.leaders[GROUP]

    def checked(connection, command):
        if SendMessageRequestV2.of(command).queue_id >= trio.topics["T"]:
            return response(29, "request queueId[1] is illegal")
        return leader._handlers[command.code](connection, command)

    leader.hooks |= {SEND: checked, RequestCode.SEND_BATCH_MESSAGE: checked}
    trio.topics["T"] = 1
    results = await producer.send_many("T", [b"x"] * bodies)
    assert {r.queue.queue_id for r in results} == {0}
    gone = MessageQueue("T", GROUP, 1)
    with pytest.raises(BrokerRefused, match="illegal"):
        await producer.send("T", b"x", queue=gone)


async def test_reconnects_to_a_restarted_leader(producer, trio):
    dead = trio.leaders[GROUP]
    await dead.stop()
    task = asyncio.create_task(producer.send("T", b"after"))
    await until(lambda: producer._instance.routes.is_suspect(dead.address))
    await dead.start()
    assert (await task).status is SendStatus.SEND_OK


@pytest.mark.parametrize(
    ("code", "remark"),
    [
        (2, "[REJECTREQUEST]system busy, start flow control for a while"),
        (14, "service not available"),
        (1, "this broker is not the leader"),
        (1500, "go away"),
    ],
)
async def test_follows_the_new_leader_if_the_old_one_refuses(producer, trio, code, remark):
    old = trio.leaders[GROUP]
    old.refuse(SEND, code, remark)
    trio.elect(trio.nodes[GROUP][1])
    await producer.send("T", b"after")
    assert trio.nodes[GROUP][1].count(SEND) == 1


@pytest.mark.parametrize(
    ("code", "times"),
    [pytest.param(2, 2, id="RocketMQ 5"), pytest.param(1, 4, id="4.9: more often than RETRIES")],
)
async def test_retries_a_busy_leader(producer, trio, code, times):
    trio.broker.refuse(SEND, code, "[PC_SYNCHRONIZED]broker busy", times=times)
    assert (await producer.send("T", b"x")).status is SendStatus.SEND_OK
    assert trio.broker.count(SEND) == 2 + times


async def test_resends_after_a_connection_lost_before_the_reply(producer, trio):
    """Delivery is at least once: the first copy may be stored too."""
    first = trio.leaders[GROUP]
    handler = first._handlers[SEND]

    def store_and_die(connection, command):
        handler(connection, command)
        connection._transport.abort()

    first.hooks[SEND] = store_and_die
    task = asyncio.create_task(producer.send("T", b"twice"))
    await until(lambda: first.count(SEND) >= 2)
    trio.elect(trio.nodes[GROUP][1])
    await task
    assert trio.bodies("T").count(b"twice") >= 2


async def test_reports_no_leader_at_the_timeout(producer, trio):
    await gone(producer, await trio.kill_leader(GROUP))
    with pytest.raises(NoLeader, match="clusterList") as caught:
        await producer.send("T", b"x", timeout=2)
    text = str(caught.value)
    assert "2000 ms" in text
    assert "no leader of RaftNode00" in text
    assert trio.nameserver in text
    assert not caught.value.maybe_stored


async def test_reports_no_leader_on_the_first_send(trio):
    await trio.kill_leader(GROUP)
    async with Producer("pg", trio.nameserver) as p:
        with pytest.raises(NoLeader, match="no leader of RaftNode00"):
            await p.send("T", b"x", timeout=0.2)


async def test_missing_reply_is_a_timeout_that_may_be_stored(producer, trio):
    trio.broker.silent.add(SEND)
    with pytest.raises(SendTimeout, match="may have been stored") as caught:
        await producer.send("T", b"x", timeout=0.2)
    assert caught.value.maybe_stored
    assert trio.broker.address in str(caught.value)


async def test_next_send_avoids_a_silent_leader(producer, trio):
    """After a power loss or a cut cable no connection is reset; only the replies are missing."""
    trio.leaders[GROUP].silent = set(RequestCode)
    trio.elect(trio.nodes[GROUP][1])
    with pytest.raises(SendTimeout):
        await producer.send("T", b"x", timeout=0.2)
    await producer.send("T", b"after", timeout=5)
    assert trio.bodies("T")[-1] == b"after"


async def test_sends_again_when_a_silent_leader_is_replaced(trio):
    async with Producer("pg", trio.nameserver) as producer:
        await producer.send("T", b"before")
        old = trio.leaders[GROUP]
        old.silent = set(RequestCode)
        task = asyncio.create_task(producer.send("T", b"during"))
        await until(lambda: old.count(SEND) == 2)
        trio.elect(trio.nodes[GROUP][1])
        await task
        assert not old.connections
    assert trio.bodies("T")[-1] == b"during"


@pytest.mark.thorough
async def test_slow_leader_that_answers_heartbeats_keeps_its_send(producer, trio):
    leader, kept = trio.leaders[GROUP], []
    leader.hooks[SEND] = lambda *request: kept.append(request)
    task = asyncio.create_task(producer.send("T", b"slow"))
    beats = leader.count(RequestCode.HEART_BEAT)
    await until(lambda: leader.count(RequestCode.HEART_BEAT) >= beats + 3)
    assert not task.done()
    connection, command = kept[0]
    connection.reply(command, leader._handlers[SEND](connection, command))
    await task
    assert leader.count(SEND) == 2


async def test_lost_connection_then_no_leader_may_be_stored(producer, trio):
    leader = trio.leaders[GROUP]
    leader.hooks[SEND] = lambda c, _r: c._transport.abort()
    task = asyncio.create_task(producer.send("T", b"x", timeout=0.4))
    await until(lambda: leader.count(SEND) >= 2)
    await trio.kill_leader(GROUP)
    with pytest.raises(SendTimeout) as caught:
        await task
    assert caught.value.maybe_stored


async def test_leader_busy_until_the_timeout_raises_its_refusal(producer, trio, monkeypatch):
    # No retry: one that is in flight at the deadline rightly ends as `SendTimeout`.
    monkeypatch.setattr("ledgermq.client.routing.routes._SUSPECT_MS", 60_000)
    trio.broker.refuse(SEND, 2, "busy all day")
    with pytest.raises(BrokerRefused, match="busy all day") as caught:
        await producer.send("T", b"x", timeout=2)
    assert caught.value.code == 2
    assert not caught.value.maybe_stored


async def test_stopping_leader_without_successor_raises_no_leader(producer, trio):
    trio.broker.refuse(SEND, ResponseCode.GO_AWAY, "this node stops")
    with pytest.raises(NoLeader, match="this node stops"):
        await producer.send("T", b"x", timeout=0.3)


async def test_timeout_names_an_earlier_refusal(producer, trio):
    replies = [response(ResponseCode.SERVICE_NOT_AVAILABLE, "the disk is full")]
    trio.broker.hooks[SEND] = lambda _c, _r: replies.pop() if replies else None
    with pytest.raises(SendTimeout, match="an earlier attempt was refused: the disk is full"):
        await producer.send("T", b"x", timeout=1)


async def test_does_not_retry_a_permanent_refusal(producer, trio):
    trio.broker.refuse(SEND, 13, "message too large")
    with pytest.raises(
        BrokerRefused, match=r"message too large\. The broker refuses this message"
    ) as caught:
        await producer.send("T", b"x")
    assert caught.value.code == 13
    assert trio.broker.count(SEND) == 2


@pytest.mark.parametrize(("code", "maybe_stored"), [(1, True), (16, False)])
async def test_retries_other_refusals_twice(producer, trio, code, maybe_stored):
    trio.broker.refuse(SEND, code, "not now")
    with pytest.raises(BrokerRefused, match="not now") as caught:
        await producer.send("T", b"x")
    assert caught.value.maybe_stored is maybe_stored
    assert trio.broker.count(SEND) == 1 + 3


async def test_send_many_survives_a_leader_change(producer, trio):
    bodies = [b"%d" % i for i in range(4000)]
    task = asyncio.create_task(producer.send_many("T", bodies))
    await until(lambda: len(trio.broker.bodies()) > 500)
    await trio.kill_leader(GROUP)
    await until(lambda: producer._instance.routes._polls, what="somebody looks for a leader")
    trio.elect(trio.nodes[GROUP][1])
    results = await task
    assert len(results) == 4000
    stored = trio.group.records
    for body, result in zip(bodies, results, strict=True):
        assert body in stored["T", result.queue.queue_id][result.queue_offset]


async def test_concurrent_sends_without_a_leader_share_route_requests(producer, trio):
    await trio.kill_leader(GROUP)
    before = trio.name_servers[0].count(RequestCode.GET_ROUTEINFO_BY_TOPIC)
    with pytest.raises(SendManyFailed, match="300 of 300") as caught:
        await producer.send_many("T", [b"x"] * 300, timeout=0.5)
    assert all(isinstance(e, NoLeader | SendTimeout) for e in caught.value.results)
    asked = trio.name_servers[0].count(RequestCode.GET_ROUTEINFO_BY_TOPIC) - before
    assert asked < 60


class TestTwoGroups:
    async def test_sends_to_the_other_group(self, pair):
        async with Producer("pg", pair.nameserver) as p:
            await p.send_many("T", [b"x"] * 4)
            await pair.kill_leader("a")
            results = [await p.send("T", b"y") for _ in range(6)]
        assert {r.queue.broker_name for r in results} == {"b"}

    async def test_sends_to_the_other_group_without_a_name_server(self, pair):
        async with Producer("pg", pair.nameserver) as p:
            await p.send_many("T", [b"x"] * 4)
            await pair.kill_leader("a")
            await pair.name_servers[0].stop()
            results = [await p.send("T", b"y") for _ in range(6)]
        assert {r.queue.broker_name for r in results} == {"b"}

    async def test_retry_avoids_the_broker_that_refused(self, pair):
        pair.nodes["a"][0].refuse(SEND, 1, "store putMessage return null")
        async with Producer("pg", pair.nameserver) as p:
            results = [await p.send("T", b"y") for _ in range(6)]
        assert {r.queue.broker_name for r in results} == {"b"}

    async def test_silent_master_fails_no_send(self, pair):
        async with Producer("pg", pair.nameserver) as p:
            await p.send_many("T", [b"x"] * 4)
            pair.nodes["a"][0].silent = set(RequestCode)
            results = await p.send_many("T", [b"y"] * 40)
            results += [await p.send("T", b"z") for _ in range(6)]
        assert {r.queue.broker_name for r in results} == {"b"}

    @pytest.mark.parametrize(
        ("code", "remark", "stays"),
        [
            (1, "[NOT_LEADER]: the message may be stored; send it again", True),
            (2, "[OVERLOAD]; an earlier attempt may be stored", True),
            (14, "the disk is full", False),
        ],
    )
    async def test_retry_stays_where_it_may_be_stored(self, pair, code, remark, stays):
        a, b = pair.nodes["a"][0], pair.nodes["b"][0]
        a.refuse(SEND, code, remark, times=1)
        async with Producer("pg", pair.nameserver, timeout=20) as p:
            while not a.count(SEND):
                result = await p.send("T", b"y")
        assert result.queue.broker_name == ("a" if stays else "b")
        assert ["again" in sent.ext for sent in a.requests(SEND)] == [False] + [True] * stays
        assert not any("again" in sent.ext for sent in b.requests(SEND))

    @pytest.mark.thorough
    @pytest.mark.parametrize("fault", ["holds sends", "is busy"])
    async def test_unsure_retry_changes_its_group_before_the_deadline(self, pair, fault):
        a = pair.nodes["a"][0]
        a.silent.add(SEND)
        async with Producer("pg", pair.nameserver) as p:
            sends = asyncio.gather(*(p.send("T", b"y") for _ in range(4)))
            await until(lambda: a.count(SEND) == 2)
            a.last_connection[SEND].abort()
            if fault == "is busy":
                a.silent.clear()
                a.refuse(SEND, 2, "busy")
            assert not (await asyncio.wait([sends], timeout=1))[0]
            assert {result.queue.broker_name for result in await sends} == {"b"}

    @pytest.mark.parametrize("is_listed", [False, True], ids=["unregistered", "still listed"])
    @pytest.mark.parametrize("kind", ["master", "no election", "election"])
    async def test_unsure_retry_after_a_death(self, pair, monkeypatch, kind, is_listed):
        monkeypatch.setattr(delivery, "_ELECTION_MS", 500 if kind == "no election" else 60_000)
        a = pair.nodes["a"][0]
        a.silent.add(SEND)
        if kind != "master":
            a.hooks[RequestCode.HEART_BEAT] = lambda *_: response(0, ext={"lmqLeads": "true"})
        async with Producer("pg", pair.nameserver, timeout=60) as p:
            sends = asyncio.gather(*(p.send("T", b"y") for _ in range(4)))
            await until(lambda: a.count(SEND) == 2 and "a" in p._instance.routes.elects)
            await (a.stop() if is_listed else pair.kill_leader("a"))
            if kind != "master":
                assert not (await asyncio.wait([sends], timeout=0.3))[0]
            if kind == "election":
                a.silent.clear()
                await a.start()
                pair.down.clear()
                pair.elect(a)
            places = sorted(sent.queue.broker_name for sent in await asyncio.wait_for(sends, 10))
        assert places == list("aabb" if kind == "election" else "bbbb")

    @pytest.mark.thorough
    async def test_master_with_a_full_buffer_gets_only_its_own_sends(self, pair):
        own = MessageQueue("T", "a", 0)
        async with Producer("pg", pair.nameserver, timeout=30, compress=False) as p:
            await p.send("T", b"x", queue=own)
            socket = pair.nodes["a"][0].last_connection[SEND]._transport
            socket.pause_reading()
            large = asyncio.gather(*(p.send("T", bytes(3 << 20), queue=own) for _ in range(4)))
            await until(lambda: p._instance.routes.congested)
            assert {r.queue.broker_name for r in await p.send_many("T", [b"y"] * 8)} == {"b"}
            socket.resume_reading()
            await large
            assert pair.nodes["a"][0].count(SEND) == 5
            await until(lambda: not p._instance.routes.congested)

    async def test_fixed_queue_waits_for_its_own_group(self, pair):
        wanted = MessageQueue("T", "a", 0)
        async with Producer("pg", pair.nameserver, timeout=10) as p:
            await p.send("T", b"x", queue=wanted)
            dead = await pair.kill_leader("a")
            task = asyncio.create_task(p.send("T", b"y", queue=wanted))
            await until(lambda: p._instance.routes._polls)
            assert not task.done()
            await dead.start()
            pair.down.clear()
            pair.elect(dead)
            assert (await task).queue == wanted

    async def test_fixed_queue_without_leader_raises_no_leader(self, pair):
        async with Producer("pg", pair.nameserver) as p:
            await pair.kill_leader("a")
            with pytest.raises(NoLeader, match="of a"):
                await p.send("T", b"y", queue=MessageQueue("T", "a", 0), timeout=0.2)


class TestNameServers:
    async def test_sends_continue_without_a_name_server(self, producer, trio):
        await trio.name_servers[0].stop()
        assert (await producer.send("T", b"x")).status is SendStatus.SEND_OK

    async def test_error_names_both_missing_leader_and_name_server(self, producer, trio):
        await gone(producer, await trio.kill_leader(GROUP))
        await trio.name_servers[0].stop()
        with pytest.raises(NoLeader, match=r"no name server answered|no response from a name"):
            await producer.send("T", b"x", timeout=2)


async def test_close_fails_sends_in_flight(trio):
    producer = await Producer("pg", trio.nameserver).start()
    trio.broker.silent.add(SEND)
    task = asyncio.create_task(producer.send("T", b"x"))
    await until(lambda: trio.broker.count(SEND) == 1)
    await producer.close()
    with pytest.raises(Exception, match="closed during a send") as caught:
        await task
    assert caught.value.maybe_stored


async def test_oneway_needs_a_leader(producer, trio):
    await gone(producer, await trio.kill_leader(GROUP))
    with pytest.raises(NoLeader):
        await producer.send_oneway("T", b"x", timeout=0.2)


async def test_ignores_a_reply_after_the_timeout(producer, trio):
    late = []

    def keep(connection, command):
        late.append((connection, command))

    trio.broker.hooks[SEND] = keep
    with pytest.raises(SendTimeout):
        await producer.send("T", b"x", timeout=0.2)
    connection, command = late[0]
    ext = {"msgId": "AB", "queueId": "0", "queueOffset": "0"}
    connection.reply(command, response(0, ext=ext))
    trio.broker.hooks.clear()
    assert (await producer.send("T", b"y")).status is SendStatus.SEND_OK


async def test_slow_reader_keeps_its_connection(trio, monkeypatch):
    """A large send over a slow network takes longer than a silent broker is waited for."""
    monkeypatch.setattr(silence, "SLOW_MS", 100)
    monkeypatch.setattr(silence, "SILENT_MS", 200)
    async with Producer("pg", trio.nameserver, timeout=10, compress=False) as producer:
        await producer.send("T", b"before")
        before = set(trio.broker.connections)
        for connection in before:
            connection._transport.pause_reading()
        sending = asyncio.create_task(producer.send_many("T", [bytes(4 << 20)] * 4))
        await asyncio.sleep(1.8)  # several times the limits, and the kernel's pause between probes
        monkeypatch.setattr(silence, "SLOW_MS", 60_000)  # for a slow machine's answer
        for connection in before:
            connection._transport.resume_reading()
        assert len(await sending) == 4
        assert trio.broker.connections == before


async def test_receiver_leaves_a_silent_leader(trio, monkeypatch):
    monkeypatch.setattr(silence, "IDLE_MS", 300)
    old = trio.leaders[GROUP]
    old.silent = {RequestCode.PULL_MESSAGE}
    async with Consumer("cg", "T", trio.nameserver, start="earliest") as consumer:
        await until(lambda: old.count(RequestCode.PULL_MESSAGE) >= 2)
        old.silent = set(RequestCode)
        trio.elect(trio.nodes[GROUP][1])
        trio.down.add(old)
        trio.put("T", 0, b"after")
        async with asyncio.timeout(10):
            assert (await anext(aiter(consumer))).body == b"after"


async def test_closing_during_a_connection_attempt_reports_nothing(trio, monkeypatch):
    started = asyncio.Event()

    async def never(*_):
        started.set()
        await asyncio.Event().wait()

    async with Producer("pg", trio.nameserver) as producer:
        monkeypatch.setattr("ledgermq.remoting.client._dial", never)
        sending = asyncio.create_task(producer._instance.connect("127.0.0.1:1", 1000))
        await started.wait()
    left = {t.get_coro().__qualname__ for t in asyncio.all_tasks()}
    assert "RemotingClient.connect" not in left
    with pytest.raises(ConnectError):
        await sending
