"""What mqproxy gives each client library, so that order holds and a stuck key takes one slot."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest

from ledgermq import Admin
from ledgermq.proxy.clients.prefetch import drain_ms
from ledgermq.proxy.clients.traits import Traits, traits_of
from ledgermq.proxy.schema import pb
from ledgermq.remoting.message.compression import missing_libraries
from tests.integration.broker.health.test_watch import finding
from tests.support.brokers import GROUP, Brokers
from tests.support.requests import group_request
from tests.unit.proxy.endpoint import Endpoint, library

BY_KEY, LITE = "+order.by=key", "+lite.bind.topic=T,+lite.sub.wildcard=true"
T, G = {"name": "T"}, {"name": "GT"}
KEYS = [f"account-{n}" for n in range(12)]
thorough = pytest.mark.thorough


async def create(endpoint: Endpoint, attributes: str, at: Brokers | None = None) -> None:
    kind = "LITE" if attributes == LITE else "FIFO"
    await endpoint.create("T", kind, queues=8 if attributes else 1, ordered=True, at=at)
    if attributes:
        at = at or endpoint.group
        reply = await at.ask(await at.leader(), group_request("GT", attributes))
        assert reply.code == 0, reply.remark


async def send(endpoint: Endpoint, keys: list[str], attributes: str = "") -> None:
    for key in keys:
        is_lite = attributes == LITE
        system = {"kind": 5, "lite_topic": key} if is_lite else {"kind": 2, "message_group": key}
        await endpoint.send("T", key.encode(), message_id=uuid4().hex, **system)


async def pushed(endpoint: Endpoint, name: str = "JAVA 5.2.2", **more) -> list[str]:
    found = await endpoint.receive("T", headers=library(name), **{"auto_renew": True} | more)
    return [message.body.decode() for message in found]


@asynccontextmanager
async def two_broker_groups(folder, attributes: str) -> AsyncIterator[tuple[Endpoint, Brokers]]:
    async with Endpoint(folder) as endpoint, endpoint.other_group("A") as other:
        await create(endpoint, attributes)
        await create(endpoint, attributes, other)
        yield endpoint, other


def test_a_row_of_the_table_holds_until_the_next_one():
    versions = "", "unknown", "5.0.7", "5.0.8", "5.0.10-SNAPSHOT", "6.0.0"
    assert [traits_of("JAVA", v).drains_first for v in versions] == [False] * 3 + [True] * 3
    assert [traits_of("HTTP", v).drains_first for v in ("1.0.7", "1.0.8")] == [False, True]
    assert [traits_of("DOTNET", v).drains_first for v in ("5.2.0.0", "5.2.1.0")] == [False, True]
    assert traits_of("ZIG", "9" * 5000) == Traits()


def test_the_time_to_drain_follows_the_count_and_the_ages_but_no_single_stuck_key():
    ages = [0] * 200, range(0, 100_001, 1000), [0, 0, 10**7], [10**7]
    assert list(map(drain_ms, ages)) == [10_000, 100_000, 150, 300_000]


@pytest.mark.parametrize(
    ("attributes", "name", "messages", "assignments"),
    [
        (BY_KEY, "JAVA 5.0.7", 12, [1, 1]),
        pytest.param(BY_KEY, "RUST 5.0.0", 1, [4, 4], marks=thorough),
        pytest.param(LITE, "JAVA 5.2.2", 1, [1, 4], marks=thorough),
        pytest.param(LITE, "PYTHON 5.1.1", 12, [1, 1], marks=thorough),
        pytest.param("", "JAVA 5.2.2", 24, [1, 1], marks=thorough),
        pytest.param("", "GO 5.1.4", 1, [1, 1], marks=thorough),
        pytest.param("", "ZIG 1.0.0", 1, [1, 1], marks=thorough),
    ],
)
async def test_responses_and_assignments_fit_the_library(
    tmp_path, attributes, name, messages, assignments
):
    async def assigned() -> int:
        response = await endpoint.ask("QueryAssignment", topic=T, group=G, headers=library(name))
        return len(response.assignments)

    async with Endpoint(tmp_path) as endpoint:
        await create(endpoint, attributes)
        await send(endpoint, KEYS * 2, attributes)
        before, keys = await assigned(), await pushed(endpoint, name)
        assert (len(keys), len(set(keys))) == (messages, min(messages, len(KEYS)))
        assert [before, await assigned()] == assignments


@thorough
@pytest.mark.parametrize("is_race", [False, True])
@pytest.mark.parametrize("attributes", [BY_KEY, LITE], ids=["small prefetch", "lite simple"])
async def test_one_receive_serves_all_broker_groups(tmp_path, monkeypatch, attributes, is_race):
    if is_race:  # both pops take a message, and one releases it
        monkeypatch.setattr("ledgermq.proxy.calls.any_broker._HEAD_START_S", 0)
    how = {"auto_renew": attributes == BY_KEY, "batch_size": 1, "wait_ms": 9000}
    async with two_broker_groups(tmp_path, attributes) as (endpoint, _):
        await send(endpoint, KEYS, attributes)
        found = [message for _ in KEYS for message in await endpoint.receive("T", **how)]
        deliveries = {(m.body.decode(), m.system_properties.delivery_attempt) for m in found}
        assert deliveries == {(key, 1) for key in KEYS}
        for key in (f"new-{key}" for key in KEYS):
            held = asyncio.ensure_future(pushed(endpoint, **how))
            assert not (await asyncio.wait([held], timeout=0.05))[0]
            await send(endpoint, [key], attributes)
            assert await held == [key]


@thorough
async def test_a_receive_for_a_dead_broker_group_serves_the_other(tmp_path):
    async with two_broker_groups(tmp_path, BY_KEY) as (endpoint, other):
        assert await pushed(endpoint, batch_size=4, wait_ms=0) == []
        await send(endpoint, KEYS)
        await other.crash()
        (found,) = await endpoint.receive("T", auto_renew=True, batch_size=1, broker="A")
        assert GROUP in found.system_properties.receipt_handle


@thorough
async def test_the_lease_of_a_lite_push_consumer_of_go_outlasts_its_invisible_time(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await create(endpoint, LITE)
        await send(endpoint, KEYS[:1] * 2, LITE)
        how = {"auto_renew": False, "attempt_id": "first", "invisible_ms": 100}
        assert await pushed(endpoint, "GO 5.1.4", **how) == KEYS[:1]
        assert await pushed(endpoint, client="c2", wait_ms=2000) == []


@thorough
async def test_a_lite_push_consumer_of_java_gets_assignments_only_after_its_start(tmp_path):
    java = {"headers": library("JAVA 5.2.2")}
    async with Endpoint(tmp_path) as endpoint:
        await create(endpoint, LITE)
        settings = pb.Settings(client_type=5, subscription={"group": G})
        with endpoint.telemetry(settings, **java) as stream:
            await stream.command()
            early = await endpoint.ask("QueryAssignment", topic=T, group=G, **java)
            await endpoint.ask("SyncLiteSubscription", topic=T, group=G, action=2, **java)
            late = await endpoint.ask("QueryAssignment", topic=T, group=G, **java)
    assert (early.status.code, len(late.assignments)) == (42900, 1)


@thorough
async def test_long_polls_leave_an_old_python_client_a_thread(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await create(endpoint, "")
        polls = [
            asyncio.ensure_future(pushed(endpoint, "PYTHON 5.1.1", wait_ms=4000)) for _ in range(5)
        ]
        ended, _ = await asyncio.wait(polls, return_when=asyncio.FIRST_COMPLETED, timeout=3)
        assert len(ended) == 1
        await asyncio.gather(*polls)


@thorough
@pytest.mark.parametrize(("name", "released"), [("JAVA 5.0.7", 0), ("JAVA 5.0.8", 1)])
async def test_a_client_that_drains_after_its_end_keeps_its_keys(tmp_path, name, released):
    async with Endpoint(tmp_path) as endpoint:
        await create(endpoint, BY_KEY)
        await send(endpoint, KEYS[:1])
        assert await pushed(endpoint, name)
        await endpoint.ask("NotifyClientTermination")
        assert len(await pushed(endpoint, client="c2", wait_ms=4000)) == released


@thorough
async def test_health_names_the_release_that_an_ordered_push_consumer_needs(tmp_path):
    subscription = {"group": G, "subscriptions": [{"topic": T, "expression": {"expression": "*"}}]}
    push, simple = (pb.Settings(client_type=kind, subscription=subscription) for kind in (2, 3))
    async with Endpoint(tmp_path, consumer_stuck_ms=450) as endpoint:
        await create(endpoint, BY_KEY)
        with (
            endpoint.telemetry(simple, client="simple", headers=library("JAVA 5.0.7")),
            endpoint.telemetry(push, client="new", headers=library("JAVA 5.0.8")),
            endpoint.telemetry(push, client="old", headers=library("JAVA 5.0.7")),
        ):
            async with Admin(await endpoint.group.name_server()) as admin:
                found = await finding(admin, "GT", "outdated_client")
    assert found.evidence == "use rocketmq-client-java 5.0.8 or later; client old"


@thorough
async def test_health_names_the_library_that_mqproxy_lacks(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "lz4.frame", None)
    missing_libraries(of_all=True)  # as at the start of mqproxy
    subscription = {"group": G, "subscriptions": [{"topic": T, "expression": {"expression": "*"}}]}
    async with Endpoint(tmp_path, consumer_stuck_ms=450) as endpoint:
        await create(endpoint, BY_KEY)
        with endpoint.telemetry(pb.Settings(client_type=3, subscription=subscription)):
            async with Admin(await endpoint.group.name_server()) as admin:
                found = await finding(admin, "GT", "missing_library")
    assert found.evidence.startswith("install lz4 (pip install 'ledgermq[lz4]') at mqproxy")
