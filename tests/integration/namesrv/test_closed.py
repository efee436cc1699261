"""A name server that serves only its own machine, as clients on other machines see it."""

import asyncio

import pytest

from ledgermq.base.net.own_machine import OwnMachine
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import BrokerRefused
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.remoting import frame
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support.brokers import HOST, start_name_server

REASON = "serves only its own machine"


@pytest.fixture
async def closed(tmp_path, monkeypatch):
    """Yield a name server on loopback that takes every client for another machine."""
    monkeypatch.setattr(OwnMachine, "__call__", lambda *_: REASON)
    with monkeypatch.context() as patch:
        patch.setattr(NamesrvConfig, "serves_others", False)
        server = await start_name_server(tmp_path / "closed")
    yield server
    await server.stop()


async def test_a_java_client_gets_the_reason_and_is_disconnected(closed):
    command = request(RequestCode.GET_BROKER_CLUSTER_INFO)
    command.language = "JAVA"
    reader, writer = await asyncio.open_connection(HOST, closed.port)
    try:
        writer.write(frame.encode(command, frame.SerializeType.JSON) * 2)
        assert (await asyncio.wait_for(reader.read(), 5)).count(REASON.encode()) == 2
    finally:
        writer.close()


async def test_a_tool_asks_the_next_name_server(closed, tmp_path):
    """A closed name server warns at its start, and clients use an open one.

    `ledgermq ready` fails for a closed name server, unless its machine has brokers that serve no
    other machine either.
    """
    other = await start_name_server(tmp_path / "open")
    try:
        async with Session([closed.address, other.address]) as session:
            assert not (await session.cluster_info()).broker_addr_table
    finally:
        await other.stop()


async def test_a_tool_with_one_name_server_gets_the_reason_each_time(closed):
    async with Session([closed.address]) as session:
        for _ in range(20):
            with pytest.raises(BrokerRefused, match=REASON):
                await session.cluster_info()
