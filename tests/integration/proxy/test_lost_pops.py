"""A response that is lost between the leader and mqproxy blocks no queue and no key."""

import pytest

from ledgermq.remoting.connection import Connection
from tests.integration.proxy.test_prefetch import BY_KEY, KEYS, create, send
from tests.unit.proxy.endpoint import Endpoint


@pytest.mark.parametrize("attributes", [BY_KEY, pytest.param("", marks=pytest.mark.thorough)])
async def test_simple_consumer_gets_the_messages_of_a_lost_pop(tmp_path, monkeypatch, attributes):
    receives, body = Connection.data_received, KEYS[0].encode()
    is_armed = False

    def losing_once(connection: Connection, data: bytes) -> None:
        nonlocal is_armed
        if is_armed and body in data:
            is_armed = False
            connection.abort()
        else:
            receives(connection, data)

    monkeypatch.setattr(Connection, "data_received", losing_once)
    async with Endpoint(tmp_path) as endpoint:
        await create(endpoint, attributes)
        await send(endpoint, KEYS[:1])
        is_armed = True
        found = await endpoint.receive("T", invisible_ms=60_000, wait_ms=2000)
        assert not is_armed
        assert [(m.body, m.system_properties.delivery_attempt) for m in found] == [(body, 1)]
