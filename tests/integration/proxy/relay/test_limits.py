"""The relay's memory stays bounded, and invalid input affects only its own connection."""

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

from ledgermq.base.errors import ConnectionLostError
from ledgermq.remoting import frame
from ledgermq.remoting.client import RemotingClient
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import heartbeat_request, pull_request, send_request

from .relays import relaying

pytestmark = pytest.mark.thorough
MIB = 1 << 20


@pytest.fixture
async def running(tmp_path):
    async with (
        Brokers(tmp_path, name_servers=1) as group,
        relaying(await group.name_server()) as relayed,
    ):
        await group.create_topic("T")
        assert (await relayed.ask(send_request("T", bytes(MIB)))).code == 0
        yield group, relayed


async def test_client_that_stops_reading_stops_its_broker_link(running):
    group, relayed = running
    [(served, session)] = relayed.relay._sessions.items()
    client = relayed.client.peek(relayed.address)
    client.pause_input(paused=True)
    pulls = asyncio.gather(*(relayed.ask(pull_request("T", 0)) for _ in range(100)))
    at_broker = (await group.leader())._listener.connections
    await until(lambda: session._active._is_paused and not all(c.has_room for c in at_broker))
    for _ in range(20):
        assert (await group.client.request(relayed.address, pull_request("T", 0), 9000)).code == 0
    assert served.backlog_bytes < 3 * MIB
    client.pause_input(paused=False)
    assert {reply.code for reply in await pulls} == {0}


async def test_broker_that_stops_reading_stops_the_client(running):
    group, relayed = running
    [(served, session)] = relayed.relay._sessions.items()
    [link] = [c for c in (await group.leader())._listener.connections if c.follows_leader]
    link.pause_input(paused=True)
    sends = asyncio.gather(*(relayed.ask(send_request("T", bytes(MIB))) for _ in range(30)))
    await until(lambda: served._is_paused)
    for _ in range(20):
        await group.client.request(relayed.address, pull_request("T", 0), 9000)
    assert session._open_bytes < 10 * MIB
    link.pause_input(paused=False)
    assert [int(reply.ext["queueOffset"]) for reply in await sends] == [*range(1, 31)]


async def test_binary_headers_are_relayed(running):
    _, relayed = running
    await relayed.client.close()
    relayed.client = RemotingClient(serialize_type=frame.SerializeType.ROCKETMQ)
    assert [(await relayed.ask(send_request("T"))).code for _ in range(2)] == [0, 0]
    assert (await relayed.route("T")).broker_datas[0].leader == relayed.address


@pytest.mark.parametrize(
    "header",
    [
        b"",
        b'{"code":"x"}',
        b'{"code":34,"extFields":{"a":[]}}',
        b'{"code":310,"extFields":{"a":[]}}',
        b'{"code":11,"version":[]}',
        b'{"code":30,"opaque":99999999999999999999999}',
    ],
)
async def test_invalid_frame_leaves_nothing_behind(running, header, caplog):
    _, relayed = running
    [session] = relayed.relay._sessions.values()
    client = relayed.client.peek(relayed.address)
    client.send_bytes(frame.json_frame(header, b""))
    counts = relayed.relay.counts
    await until(lambda: client.closed or (counts.requests == 2 and not session._open))
    with suppress(ConnectionLostError):  # the client may still close at the invalid response
        await relayed.route("T")
    assert (await relayed.ask(send_request("T"))).code == 0
    assert [record for record in caplog.records if record.exc_info] == []


async def test_closed_connection_is_freed_without_the_garbage_collector(running):
    _, relayed = running
    await relayed.ask(heartbeat_request("one", "CG", "T", pops=False))
    await relayed.route("T")
    relay = relayed.relay
    kept = weakref.WeakSet([*relay._sessions, *relay._sessions.values(), *relay._lookups.values()])
    gc.disable()
    try:
        await relayed.client.close()
        await until(lambda: not kept and not relay._lookup_bytes, 10)
    finally:
        gc.enable()
