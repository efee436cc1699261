"""The route cache and the wait for a leader."""

import asyncio

import pytest

from ledgermq.client.connection.transport import Transport
from ledgermq.client.errors import BrokerRefused, NameServerUnreachable, TopicNotFound
from ledgermq.client.routing import routes as routes_module
from ledgermq.client.routing.nameservers import NameServers
from ledgermq.client.routing.routes import Routes
from ledgermq.remoting.bodies.route import BrokerData, QueueData, TopicRouteData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response
from tests.support import until
from tests.support.tasks import just_finished

ROUTE = RequestCode.GET_ROUTEINFO_BY_TOPIC


@pytest.fixture
async def made():
    """Returns a factory of route caches; `changes` are the reported routes."""
    opened = []

    async def make(cluster):
        transport = Transport("test")
        transport.open()
        changes = []
        routes = Routes(NameServers(transport, cluster.nameserver), changes.append)
        opened.append((transport, routes))
        return routes, changes

    yield make
    for transport, routes in opened:
        await routes.close()
        await transport.close()


def asked(cluster) -> int:
    return sum(s.count(ROUTE) for s in cluster.name_servers)


async def result_at_timeout(routes: Routes) -> str | None:
    """Wait for a leader in vain; repeat that if a busy machine has delayed the name server."""
    while "yet" in (seen := await routes.wait_for_leader("T", None, 150) or ""):
        pass
    return seen


async def test_cached_route_is_not_fetched_again(made, cluster):
    routes, _ = await made(cluster)
    assert routes.cached("T") is None
    first = await routes.get("T")
    assert await routes.get("T") is first
    assert routes.cached("T") is first
    assert routes.all() == [first]
    assert asked(cluster) == 1


async def test_concurrent_refreshes_share_one_request(made, cluster):
    routes, _ = await made(cluster)
    await asyncio.gather(*(routes.refresh("T") for _ in range(50)))
    assert asked(cluster) == 1
    await routes.refresh("T")
    assert asked(cluster) == 2


async def test_callers_of_a_shared_request_keep_their_own_timeout(made, cluster):
    """A caller with a short timeout and one with a long timeout, in either order."""
    routes, _ = await made(cluster)
    (server,) = cluster.name_servers
    answer, go_on = server._route, asyncio.Event()

    async def slow(connection, command):
        await go_on.wait()
        return answer(connection, command)

    server.hooks[ROUTE] = slow
    patient = asyncio.create_task(routes.refresh("T", 10_000))
    await until(lambda: server.count(ROUTE) == 1)
    with pytest.raises(NameServerUnreachable, match="within 50 ms"):
        await routes.refresh("T", 50)
    assert not patient.done()
    go_on.set()
    await patient
    go_on.clear()
    hasty = asyncio.create_task(routes.refresh("T", 50))
    patient = asyncio.create_task(routes.refresh("T", 10_000))
    with pytest.raises(NameServerUnreachable):
        await hasty
    go_on.set()
    assert (await patient).write_queues


async def test_callers_of_a_repeated_request_keep_their_own_timeout(made, cluster):
    routes, _ = await made(cluster)
    (server,) = cluster.name_servers
    server.silent.add(ROUTE)
    hasty = asyncio.create_task(routes.refresh("T", 50))
    patient = asyncio.create_task(routes.refresh("T", 60_000))
    await asyncio.sleep(0)
    with pytest.raises(NameServerUnreachable):
        await routes.refresh("T", 200)
    assert not patient.done()
    patient.cancel()
    await asyncio.gather(hasty, patient, return_exceptions=True)


async def test_request_that_has_just_failed_is_not_shared(made, cluster):
    routes, _ = await made(cluster)
    cluster.name_servers[0].refuse(ROUTE, 1, "starting", times=1)
    routes.refresh_in_background("T")
    await just_finished("Routes._fetch")
    assert (await routes.refresh("T")).write_queues


async def test_reports_only_changed_routes(made, cluster):
    routes, changes = await made(cluster)
    await routes.refresh("T")
    await routes.refresh("T")
    assert len(changes) == 1
    cluster.topics["T"] = 3
    await routes.refresh("T")
    assert [len(c.write_queues) for c in changes] == [2, 3]


async def test_missing_topic_raises(made, cluster):
    routes, _ = await made(cluster)
    with pytest.raises(TopicNotFound, match="Nope"):
        await routes.get("Nope")


async def test_missing_topic_gets_a_provisional_route_for_sending(made, cluster):
    routes, _ = await made(cluster)
    route = await routes.get("New", create=True)
    assert route.provisional
    assert len(route.write_queues) == 4
    assert await routes.get("New", create=True) is route


async def test_reader_does_not_use_a_provisional_route(made, cluster):
    routes, _ = await made(cluster)
    await routes.get("New", create=True)
    with pytest.raises(TopicNotFound):
        await routes.get("New", timeout_ms=100)


@pytest.mark.parametrize("sent", [True, False], ids=["by this client", "by another one"])
async def test_retries_a_topic_that_was_just_created(made, cluster, monkeypatch, sent):
    """The broker replies to the send before it registers the topic at the name servers."""
    routes, _ = await made(cluster)
    if sent:
        await routes.get("New", create=True)
    monkeypatch.setattr(routes_module, "_NEW_TOPIC_WAIT_MS", 0 if sent else 10_000)
    cluster.topics["New"] = 3
    cluster.name_servers[0].refuse(ROUTE, 17, "no route yet", times=2)
    assert len((await routes.get("New", timeout_ms=10_000)).read_queues) == 3


async def test_reader_and_sender_do_not_share_a_request(made, cluster):
    routes, _ = await made(cluster)
    outcomes = await asyncio.gather(
        routes.get("New"), routes.get("New", create=True), return_exceptions=True
    )
    assert isinstance(outcomes[0], TopicNotFound)
    assert outcomes[1].provisional


async def test_missing_template_raises_topic_not_found(made, cluster):
    del cluster.topics["TBW102"]
    routes, _ = await made(cluster)
    with pytest.raises(TopicNotFound, match="New"):
        await routes.get("New", create=True)


async def test_provisional_route_is_replaced_by_the_real_one(made, cluster):
    routes, changes = await made(cluster)
    await routes.get("New", create=True)
    cluster.topics["New"] = 4
    route = await routes.refresh("New", create=True)
    assert not route.provisional
    assert len(route.read_queues) == 4
    assert changes[-1] is route


async def test_keeps_a_route_that_name_servers_no_longer_have(made, cluster):
    routes, _ = await made(cluster)
    known = await routes.get("T")
    del cluster.topics["T"]
    assert await routes.refresh("T") is known


async def test_drops_a_route_that_has_been_missing_for_too_long(made, cluster, monkeypatch):
    routes, _ = await made(cluster)
    known, settings = await routes.get("T"), cluster.topics["T"]
    routes.keep_missing_ms = 1000
    for now_ms, exists in ((0, False), (900, True), (1000, False), (1900, False)):
        monkeypatch.setattr(routes_module, "mono_ms", lambda now_ms=now_ms: now_ms)
        cluster.topics.pop("T", None)
        cluster.topics |= {"T": settings} if exists else {}
        assert await routes.refresh("T") is known
    monkeypatch.setattr(routes_module, "mono_ms", lambda: 2000)
    with pytest.raises(TopicNotFound):
        await routes.refresh("T")
    assert routes.all() == []


async def test_forget_drops_the_route(made, cluster):
    routes, _ = await made(cluster)
    await routes.get("T")
    routes.forget("T")
    routes.forget("never known")
    assert routes.cached("T") is None


async def test_unreadable_reply_raises(made, cluster):
    cluster.name_servers[0].hooks[ROUTE] = lambda _c, _r: response(0, body=b"{nonsense")
    routes, _ = await made(cluster)
    with pytest.raises(BrokerRefused, match="name server"):
        await routes.get("T")


@pytest.mark.parametrize(
    "data",
    [
        TopicRouteData(queue_datas=[QueueData(broker_name="b", read_queue_nums=2**31 - 1)]),
        TopicRouteData(queue_datas=[QueueData(broker_name="b", write_queue_nums=40_000)] * 2),
        TopicRouteData(broker_datas=[BrokerData(broker_addrs=dict.fromkeys(range(5000), "h:1"))]),
    ],
    ids=["one broker's queues", "all queues", "brokers"],
)
async def test_rejects_an_oversized_route(made, cluster, data):
    cluster.name_servers[0].hooks[ROUTE] = lambda _c, _r: response(0, body=data.encode())
    routes, _ = await made(cluster)
    with pytest.raises(BrokerRefused, match="over the limits of 65536 and 4096"):
        await routes.get("T")


async def test_raises_without_a_name_server(made, cluster):
    routes, _ = await made(cluster)
    await cluster.name_servers[0].stop()
    with pytest.raises(NameServerUnreachable):
        await routes.get("T")


class TestSuspects:
    async def test_address_is_suspect_for_a_short_time(self, made, cluster, monkeypatch):
        routes, _ = await made(cluster)
        now = [1000]
        monkeypatch.setattr(routes_module, "mono_ms", lambda: now[0])
        routes.suspect("a:1")
        assert routes.is_suspect("a:1")
        assert not routes.is_suspect("b:1")
        now[0] += 199
        assert routes.is_suspect("a:1")
        now[0] += 1
        assert not routes.is_suspect("a:1")


class TestWaitForLeader:
    async def test_returns_immediately_if_there_is_a_leader(self, made, cluster):
        routes, _ = await made(cluster)
        assert await routes.wait_for_leader("T", None, 1000) is None
        assert asked(cluster) == 1

    async def test_refreshes_a_cached_route(self, made, trio):
        routes, _ = await made(trio)
        await routes.get("T")
        trio.elect(trio.nodes["RaftNode00"][2])
        assert await routes.wait_for_leader("T", None, 1000) is None
        assert routes.cached("T").master("RaftNode00") == trio.nodes["RaftNode00"][2].address

    async def test_waits_for_an_election(self, made, trio):
        routes, _ = await made(trio)
        await trio.kill_leader("RaftNode00")
        waiting = asyncio.create_task(routes.wait_for_leader("T", None, 10_000))
        await until(lambda: asked(trio) >= 2, what="a second look")
        assert not waiting.done()
        trio.elect(trio.nodes["RaftNode00"][1])
        assert await waiting is None

    async def test_waits_until_a_suspect_leader_is_replaced(self, made, trio, monkeypatch):
        monkeypatch.setattr(routes_module, "_SUSPECT_MS", 60_000)
        routes, _ = await made(trio)
        routes.suspect(trio.broker.address)
        waiting = asyncio.create_task(routes.wait_for_leader("T", None, 10_000))
        await until(lambda: asked(trio) >= 2)
        assert not waiting.done()
        trio.elect(trio.nodes["RaftNode00"][1])
        assert await waiting is None

    async def test_concurrent_callers_share_one_poll(self, made, trio):
        routes, _ = await made(trio)
        await trio.kill_leader("RaftNode00")
        waiting = [
            asyncio.create_task(routes.wait_for_leader("T", None, 10_000)) for _ in range(100)
        ]
        await until(lambda: asked(trio) >= 3)
        assert asked(trio) < 20
        trio.elect(trio.nodes["RaftNode00"][1])
        assert await asyncio.gather(*waiting) == [None] * 100

    async def test_timeout_returns_the_last_result(self, made, trio):
        routes, _ = await made(trio)
        await trio.kill_leader("RaftNode00")
        seen = await result_at_timeout(routes)
        assert seen == "the route names no leader of RaftNode00"

    async def test_timeout_names_the_dead_leader_in_the_route(self, made, trio, monkeypatch):
        monkeypatch.setattr(routes_module, "_SUSPECT_MS", 60_000)
        routes, _ = await made(trio)
        routes.suspect(trio.broker.address)
        seen = await result_at_timeout(routes)
        assert seen == f"the route still names {trio.broker.address}"

    async def test_timeout_reports_unreachable_name_servers(self, made, trio):
        routes, _ = await made(trio)
        await trio.name_servers[0].stop()
        seen = await result_at_timeout(routes)
        assert seen is not None
        assert "no name server answered" in seen

    async def test_accepts_a_leader_of_any_group(self, made, pair):
        routes, _ = await made(pair)
        await pair.kill_leader("a")
        assert await routes.wait_for_leader("T", None, 1000) is None

    async def test_does_not_accept_a_leader_of_another_group(self, made, pair):
        routes, _ = await made(pair)
        await pair.kill_leader("a")
        assert await routes.wait_for_leader("T", "a", 150) is not None
        assert await routes.wait_for_leader("T", "b", 1000) is None

    async def test_poll_ends_with_its_last_caller(self, made, trio):
        routes, _ = await made(trio)
        await trio.kill_leader("RaftNode00")
        await routes.wait_for_leader("T", None, 100)
        await until(lambda: not (routes._polls or routes._polling), what="the poll ended")

    async def test_poll_that_has_just_ended_is_not_taken_for_a_leader(self, made, trio):
        routes, _ = await made(trio)
        await trio.kill_leader("RaftNode00")
        await routes.wait_for_leader("T", None, 1)
        await just_finished("Routes._poll")
        assert await routes.wait_for_leader("T", None, 20) is not None

    async def test_cancelled_caller_does_not_cancel_the_poll(self, made, trio):
        routes, _ = await made(trio)
        await trio.kill_leader("RaftNode00")
        stays, goes = (
            asyncio.create_task(routes.wait_for_leader("T", None, 10_000)) for _ in range(2)
        )
        await until(lambda: asked(trio) >= 1)
        goes.cancel()
        await until(goes.done)
        trio.elect(trio.nodes["RaftNode00"][1])
        assert await stays is None
