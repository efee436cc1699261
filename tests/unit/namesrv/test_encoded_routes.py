"""The cache of encoded routes is always up to date with the table."""

import asyncio
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.base import budget
from ledgermq.namesrv.encoded_routes import EncodedRoutes, Extras
from ledgermq.namesrv.members import Registration
from ledgermq.namesrv.route_table import RouteTable
from ledgermq.remoting.bodies.base import PART_ROWS
from ledgermq.remoting.bodies.registration import REGISTERED_LAYOUT, DataVersion, TopicConfig
from ledgermq.remoting.bodies.route import TopicRouteData

from .test_route_table_invariants import TOPICS, steps, take


def registration(name: str, *topics: str, counter: int = 1, queues: int = 8) -> Registration:
    return Registration(
        cluster="c",
        broker_name=name,
        broker_id=0,
        addr=f"{name}:1",
        session=name,
        version=DataVersion(counter=counter),
        topics={t: TopicConfig(topic_name=t, read_queue_nums=queues) for t in topics},
    )


@given(st.lists(steps, max_size=30))
def test_encoded_routes_always_match_the_table(history):
    table, now_ms = RouteTable(), 0
    cache = EncodedRoutes(table)
    for step in history:
        now_ms = take(table, step, now_ms)
        for topic in TOPICS:
            route = table.route(topic)
            assert cache.get(topic) == (route.encode() if route else None)


@pytest.fixture
def table() -> RouteTable:
    table = RouteTable()
    for name in "ab":
        table.register(registration(name, "T", "U", "V"), 0)
    return table


def test_unchanged_registrations_keep_the_encoded_route(table, monkeypatch):
    asked = []
    monkeypatch.setattr(table, "route", lambda t: asked.append(t) or RouteTable.route(table, t))
    cache = EncodedRoutes(table)
    for turn in range(5):
        for name in "ab":
            table.register(registration(name, "T", "U", "V", counter=turn), turn)
        assert cache.get("T") == RouteTable.route(table, "T").encode()
    assert asked == ["T"]
    table.register(registration("a", "T", queues=4, counter=9), 9)
    assert cache.get("T") == RouteTable.route(table, "T").encode()
    assert asked == ["T", "T"]


def test_encoded_route_follows_leader_changes(table):
    cache = EncodedRoutes(table)
    follower = replace(registration("a"), addr="a:2", broker_id=1, session="a2")
    leader = replace(registration("a", "T"), addr="a:2", session="a2")
    new_leader = replace(leader, addr="a:3", session="a3")
    table.register(follower, 1)
    seen = [cache.get("T")]
    for change in (
        lambda: table.close_session("a"),
        lambda: table.register(leader, 2),
        lambda: table.register(new_leader, 3),  # the old leader is still registered
        lambda: table.expire(1 << 60),
    ):
        change()
        route = table.route("T")
        seen.append(cache.get("T"))
        assert seen[-1] == (route.encode() if route else None)
    assert len(set(seen)) == 5


def test_encoded_route_has_the_current_order_configuration(table):
    cache = EncodedRoutes(table)
    for order in (None, "a:4", "b:4", None, "a:4"):
        body = cache.get("T", order)
        assert TopicRouteData.decode(body).order_topic_conf == order


def test_cache_size_is_limited(table):
    size = len(table.route("T").encode())
    cache = EncodedRoutes(table, max_bytes=2 * size)
    for _ in range(3):
        for topic in ("T", "U", "V"):
            assert cache.get(topic) == table.route(topic).encode()
            assert cache._bytes == sum(map(len, cache._bodies.values())) <= 2 * size
    assert [topic for topic, *_ in cache._bodies] == ["U", "V"]
    assert EncodedRoutes(table, max_bytes=size - 1).get("T") == table.route("T").encode()


def test_unknown_topic_is_not_cached(table):
    cache = EncodedRoutes(table)
    for n in range(100):
        assert cache.get(f"none-{n}") is None
    assert not cache._bodies


async def test_a_long_route_is_encoded_once_for_all_who_ask(monkeypatch):
    monkeypatch.setattr(budget, "_ITERATION_MS", 0)  # as if each part took a whole turn
    table, asked = RouteTable(), []
    for n in range(PART_ROWS):
        table.register(registration(f"b{n}", "T"), 0)
    monkeypatch.setattr(table, "route", lambda t: asked.append(t) or RouteTable.route(table, t))
    cache = EncodedRoutes(table)
    whole = RouteTable.route(table, "T").encode()
    assert await asyncio.gather(*(cache.get("T") for _ in range(50))) == [whole] * 50
    assert len(asked) == 2, "to find out that it is long, and to encode it"
    assert cache.get("T") == whole
    assert not cache._runs

    table.register(registration("b0", "T", queues=4, counter=2), 0)
    first = asyncio.ensure_future(cache.get("T"))
    # The encoding takes a few turns, which a timer could miss.
    while len(asked) < 4:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert not first.done()
    table.register(registration("b0", "T", queues=5, counter=3), 0)  # while it is encoded
    await first
    assert await cache.get("T") == RouteTable.route(table, "T").encode()


@pytest.mark.parametrize("is_ordered", [True, False])
def test_route_names_a_group_that_is_down(is_ordered):
    table = RouteTable()
    cache, attributes = EncodedRoutes(table), {REGISTERED_LAYOUT: "a:4;b:4"}
    topic = TopicConfig(topic_name="T", write_queue_nums=4, order=is_ordered, attributes=attributes)

    def seen(extras=Extras.NONE):
        route = TopicRouteData.decode(cache.get("T", extras=extras))
        return route.lmq_absent, route.order_topic_conf

    table.register(replace(registration("b"), topics={"T": topic}), 0)
    assert seen() == ({"a": 4}, "a:4;b:4" if is_ordered else None)
    assert seen(Extras.REVERSED)[1] == ("b:4;a:4" if is_ordered else None)
    assert table.cluster_info().lmq_absent == ["a"]
    table.register(registration("a"), 0)
    assert table.cluster_info().lmq_absent is None
    assert seen() == (None, None), "it runs, and has deleted the topic"
