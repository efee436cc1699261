"""Callers that share the opening of a connection."""

import asyncio

import pytest

from ledgermq.base.errors import ConnectError
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer
from tests.support.tasks import just_finished


@pytest.fixture
async def opening():
    """A client and the address of a server."""
    server, client = RemotingServer(ProcessorRegistry(), host="127.0.0.1"), RemotingClient()
    [port] = await server.start([0])
    address = f"127.0.0.1:{port}"
    yield client, address
    await client.close()
    await server.close()


async def test_close_ends_a_connection_that_has_just_opened(opening):
    client, address = opening
    caller = asyncio.create_task(client.connect(address))
    await asyncio.sleep(0)
    await just_finished("RemotingClient._open")
    await client.close()
    await asyncio.wait_for((await caller).lost.wait(), 10)
    assert not client.connections()


async def test_caller_that_is_cancelled_together_with_the_opening_stays_cancelled():
    """`asyncio.run` cancels all tasks at its end; a retry loop must not continue then."""
    client = RemotingClient()
    cancelled, other = (asyncio.create_task(client.connect("no address")) for _ in range(2))
    await asyncio.sleep(0)
    cancelled.cancel()
    await client.close()
    with pytest.raises(ConnectError, match="has been closed"):
        await other
    assert cancelled.cancelled()
