"""A simple consumer with several sources waits without requests, and misses no kind of message."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.delivery.pop import stalled
from ledgermq.broker.requests.pop import batcher, notification
from ledgermq.broker.retention.room.admission import Admission
from ledgermq.proxy.clients import watches
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import join_properties
from tests.integration.proxy.test_settings import consumer
from tests.integration.proxy.test_users import PROXY, change
from tests.support import until
from tests.support.pops import pop_request
from tests.support.requests import group_request, send_request, topic_request
from tests.support.users import SHOP, WITH_USERS, create_user, put_rules
from tests.unit.proxy.endpoint import Endpoint
from tests.unit.proxy.test_accounts import headers

thorough = pytest.mark.thorough
# The messages are always in T. The consumer waits there, or at U.
each_place = pytest.mark.parametrize("polled", ["T", "U"], ids=["own", "other"])


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr("ledgermq.proxy.calls.polling._STEP_MS", 20)
    monkeypatch.setattr(watches, "_BUSY_MS", 0)


@asynccontextmanager
async def started(tmp_path, kind="NORMAL", *, ordered=False, **more):
    """Yield an endpoint with a consumer of T and U, which has begun in both."""
    async with Endpoint(tmp_path, **more) as endpoint:
        await endpoint.create("T", kind, ordered=ordered)
        await endpoint.create("U")
        async with joined(endpoint):
            yield endpoint


@asynccontextmanager
async def joined(endpoint, **more):
    with endpoint.telemetry(consumer("T", "U"), **more) as stream:
        await stream.command()
        for topic in "TU":
            assert await receive(endpoint, topic, wait_ms=0, **more) == []
        yield


async def receive(endpoint, topic, wait_ms=20_000, **more):
    return await endpoint.receive(
        topic, wait_ms=wait_ms, timeout_ms=30_000, group={"name": "GT"}, **more
    )


async def held(endpoint):
    """Return the numbers of watches and of pops at the leader."""
    requests = (await endpoint.group.leader()).requests
    tables = requests.watches, requests.waiting_pops
    return tuple(sum(table.count("GT", topic, -1) for topic in "TU") for table in tables)


async def until_held(endpoint, *numbers):
    async def are_held():
        return await held(endpoint) == numbers

    await until(are_held, what=f"{numbers} watches and pops")


async def waiting(endpoint, topic, counts=(2, 1), **more):
    """Start a long poll, and return it when it waits for the broker."""
    polling = asyncio.ensure_future(receive(endpoint, topic, **more))
    await until_held(endpoint, *counts)
    return polling


async def bodies(endpoint, polling, polled, **more):
    """Return what a poll delivers long before its end, or else what the next poll of T finds."""
    found = await asyncio.wait_for(polling, 9)
    if polled != "T":
        assert found == []
        found = await receive(endpoint, "T", wait_ms=0, **more)
    return [message.body for message in found]


async def ask(endpoint, command):
    reply = await endpoint.group.ask(await endpoint.group.leader(), command)
    assert reply.code == 0, reply.remark
    return reply


async def test_consumers_share_the_watches_ask_nothing_and_leave_nothing_behind(tmp_path):
    async with started(tmp_path) as endpoint, joined(endpoint, client="c2"):
        polls = [await waiting(endpoint, "T"), await waiting(endpoint, "U", (2, 2), client="c2")]
        with (
            patch.object(notification, "check_reader") as asked,
            patch.object(batcher, "take_unread") as popped,
        ):
            assert not (await asyncio.wait(polls, timeout=0.2))[0]
        assert not asked.called
        assert not popped.called
        for client, left in ("c1", (2, 1)), ("c2", (0, 0)):
            await endpoint.ask("NotifyClientTermination", group={"name": "GT"}, client=client)
            await asyncio.wait_for(until_held(endpoint, *left), 9)
        assert await asyncio.gather(*polls) == [[], []]


@thorough
async def test_watches_are_renewed_only_while_they_are_used(tmp_path, monkeypatch):
    monkeypatch.setattr(watches, "_HOLD_MS", 100)
    async with started(tmp_path) as endpoint:
        polling = await waiting(endpoint, "U")
        assert not (await asyncio.wait([polling], timeout=0.6))[0]
        await endpoint.send("T")
        assert await bodies(endpoint, polling, "U") == [b"x"]
        (await waiting(endpoint, "U")).cancel()
        await until_held(endpoint, 0, 0)


@thorough
async def test_a_busy_source_gets_no_watch(tmp_path, monkeypatch):
    monkeypatch.setattr(watches, "_BUSY_MS", 60_000)
    async with started(tmp_path) as endpoint:
        for counts in (2, 1), (1, 1):
            polling = await waiting(endpoint, "U", counts)
            assert not (await asyncio.wait([polling], timeout=0.1))[0]
            assert (await held(endpoint))[0] == counts[0]
            await endpoint.send("T")
            assert await bodies(endpoint, polling, "U") == [b"x"]


@thorough
@pytest.mark.parametrize("rival", ["pop", "notification", "proxy"])
async def test_a_watch_takes_no_wake_up(tmp_path, rival):
    """The watches are older than the rival's request, and their consumer has stopped polling."""
    fields = {"consumerGroup": "GT", "topic": "T", "queueId": "-1", "pollTime": "20000"}
    async with started(tmp_path) as one, one.other_proxy() as two, joined(two, client="c2"):
        (await waiting(one, "U")).cancel()
        await until_held(one, 2, 0)
        if rival == "proxy":
            polling = await waiting(two, "U", (4, 1), client="c2")
            await one.send("T")
            assert await bodies(two, polling, "U", client="c2") == [b"x"]
            return
        requests, is_pop = (await one.group.leader()).requests, rival == "pop"
        table = requests.waiting_pops if is_pop else requests.waiting_notifications
        command = pop_request(**fields) if is_pop else request(RequestCode.NOTIFICATION, fields)
        asking = asyncio.ensure_future(ask(one, command))
        await until(lambda: table.count("GT", "T", -1))
        await one.send("T", b"first")
        reply = await asyncio.wait_for(asking, 9)
        assert b"first" in reply.body if is_pop else reply.ext["hasMsg"] == "true"


@thorough
async def test_a_pop_that_is_withdrawn_too_late_delivers_its_messages(tmp_path):
    async with started(tmp_path) as endpoint:
        polling = await waiting(endpoint, "T")
        with patch.object(notification, "cancel_pop") as missed:
            await endpoint.send("U")
            await until(lambda: missed.call_count > 1)
            await endpoint.send("T")
            assert await bodies(endpoint, polling, "T") == [b"x"]


@thorough
@each_place
@pytest.mark.parametrize("obstacle", ["no watches", "too many"])
async def test_sources_without_a_watch_are_asked_in_steps(tmp_path, monkeypatch, polled, obstacle):
    if obstacle == "too many":
        monkeypatch.setattr(watches, "_MAX_HELD", 0)
    else:
        header = watches.NotificationRequest
        monkeypatch.setattr(
            watches, "NotificationRequest", lambda **fields: header(**fields | {"lmq_watch": None})
        )
    async with started(tmp_path) as endpoint:
        polling = await waiting(endpoint, polled, (0, 1))
        await endpoint.send("T")
        assert await bodies(endpoint, polling, polled) == [b"x"]
        assert await held(endpoint) == (0, 0)


@thorough
@each_place
async def test_a_filter_passes_other_messages(tmp_path, polled):
    paid = {"filter_expression": {"type": 1, "expression": "paid"}}
    async with started(tmp_path) as endpoint:
        await receive(endpoint, "T", wait_ms=0, **paid)
        polling = await waiting(endpoint, polled, **(paid if polled == "T" else {}))
        await endpoint.send("T", b"no", tag="open")
        await endpoint.send("T", b"yes", tag="paid")
        assert await bodies(endpoint, polling, polled, **paid) == [b"yes"]


@thorough
@each_place
@pytest.mark.parametrize("kind", ["DELAY", "PRIORITY", "LITE"])
async def test_each_type_of_message_ends_the_wait(tmp_path, polled, kind):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", kind, queues=4)
        await endpoint.create("U")
        async with joined(endpoint):
            polling = await waiting(endpoint, polled)
            properties = {
                "DELAY": {"TIMER_DELIVER_MS": str(wall_ms() + 300)},
                "PRIORITY": {"_SYS_MSG_PRIORITY_": "2"},
                "LITE": {"__LITE_TOPIC": "name"},
            }
            await ask(endpoint, send_request("T", properties=join_properties(properties[kind])))
            assert await bodies(endpoint, polling, polled) == [b"x"]


@thorough
@each_place
@pytest.mark.parametrize("order", ["none", "queue", "key"])
async def test_an_expired_message_ends_the_wait(tmp_path, polled, order):
    async with started(tmp_path, "FIFO", ordered=order != "none") as endpoint:
        if order == "key":
            await ask(endpoint, group_request("GT", "+order.by=key"))
        await endpoint.send("T", kind=2, message_group="k")
        (first,) = await receive(endpoint, "T")
        polling = await waiting(endpoint, polled)
        soon = {"invisible_duration": {"nanos": 200_000_000}}
        await endpoint.about("ChangeInvisibleDuration", "T", first, **soon)
        assert await bodies(endpoint, polling, polled) == [b"x"]


@thorough
@each_place
@pytest.mark.parametrize("obstacle", ["queue", "key", "full queue"])
async def test_the_ack_of_an_earlier_message_ends_the_wait(tmp_path, polled, obstacle):
    async with started(tmp_path, "FIFO", ordered=obstacle != "full queue") as endpoint:
        if obstacle == "key":
            await ask(endpoint, group_request("GT", "+order.by=key"))
        elif obstacle == "full queue":
            (await endpoint.group.leader()).delivery.popped._max_per_queue = lambda: 1
        await endpoint.send("T", b"first", kind=2, message_group="k")
        (first,) = await receive(endpoint, "T")
        if obstacle != "key":
            polling = await waiting(endpoint, polled)
        await endpoint.send("T", b"second", kind=2, message_group="k")
        if obstacle == "key":  # only a pop finds out which key a message has
            assert await receive(endpoint, "T", wait_ms=0) == []
            polling = await waiting(endpoint, polled)
        assert not (await asyncio.wait([polling], timeout=0.2))[0]
        await endpoint.about("AckMessage", "T", first)
        assert await bodies(endpoint, polling, polled) == [b"second"]


@thorough
@each_place
async def test_a_reset_of_the_offsets_ends_the_wait(tmp_path, polled):
    async with started(tmp_path) as endpoint:
        await endpoint.send("T")
        await endpoint.about("AckMessage", "T", *await receive(endpoint, "T"))
        polling = await waiting(endpoint, polled)
        await (await endpoint.group.leader()).requests.groups.reset({("GT", "T", 0): 0})
        assert await bodies(endpoint, polling, polled) == [b"x"]


@thorough
async def test_a_retry_without_room_on_the_disk_ends_the_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(stalled, "_STALLED_MS", 0)
    monkeypatch.setattr(Admission, "_of_retries", lambda *_: "the disk is full")
    async with started(tmp_path) as endpoint:
        await endpoint.send("T")
        await receive(endpoint, "T", invisible_ms=500)
        assert await bodies(endpoint, receive(endpoint, "T"), "T") == [b"x"]


@thorough
async def test_a_further_subscription_is_watched_at_once(tmp_path):
    async with started(tmp_path) as endpoint:
        await endpoint.create("V")
        await endpoint.send("U", b"route")
        await receive(endpoint, "U")
        polling = await waiting(endpoint, "U")
        await receive(endpoint, "V", wait_ms=0)
        await endpoint.send("V")
        assert await asyncio.wait_for(polling, 9) == []


@thorough
@each_place
async def test_the_wait_continues_at_the_next_leader(tmp_path, polled):
    async with started(tmp_path, nodes=3) as endpoint:
        await endpoint.send("T", b"old")
        await endpoint.about("AckMessage", "T", *await receive(endpoint, "T"))
        polling = await waiting(endpoint, polled)
        await endpoint.group.crash((await endpoint.group.leader()).config.dleger_self_id)
        await until_held(endpoint, 2, 1)
        await endpoint.send("T")
        assert await bodies(endpoint, polling, polled) == [b"x"]


@thorough
async def test_a_watch_has_the_rights_of_its_user(tmp_path):
    shop = {"headers": headers(SHOP)}
    async with Endpoint(tmp_path, config=PROXY, **WITH_USERS) as endpoint:
        rules = (Rule(name, ["Pub", "Sub"]) for name in ("Topic:T", "Topic:U", "Group:GT"))
        topics = topic_request("T", 1), topic_request("U", 1)
        await change(endpoint, *topics, create_user(SHOP), put_rules("shop", *rules))
        await until(lambda: endpoint.group.name_servers[0].server.table.route("U"))
        async with joined(endpoint, **shop):
            polling = await waiting(endpoint, "U", **shop)
            await change(endpoint, send_request("T"))
            assert await bodies(endpoint, polling, "U", **shop) == [b"x"]
            await receive(endpoint, "U", wait_ms=1000, **shop)
            await until_held(endpoint, 2, 0)
            await change(endpoint, put_rules("shop", Rule("Topic:T", ["All"], "Deny")))
            await asyncio.wait_for(until_held(endpoint, 1, 0), 9)
