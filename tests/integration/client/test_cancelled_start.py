"""A client whose start is cancelled does not keep the shared connections open."""

import asyncio

from ledgermq import Producer
from tests.support.brokers import Brokers


async def test_a_route_request_does_not_outlive_the_start(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as group:
        address = await group.name_server()
        cancelled = Producer("first", address)
        starting = asyncio.create_task(cancelled.start())
        asyncio.get_running_loop().call_soon(starting.cancel)
        await asyncio.wait([starting])
        async with Producer("second", address) as producer:
            connection = producer._instance.transport.peek(address)
        assert connection.closed
        async with cancelled:
            assert cancelled._instance.running
