"""A simple consumer's empty poll does not delay its other topics and broker groups."""

import asyncio
from unittest.mock import patch

import pytest

from ledgermq.client.routing.failure import classify_outcome
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import response
from tests.integration.proxy.test_settings import consumer
from tests.support import until
from tests.unit.proxy.endpoint import Endpoint, message

LONG = {"wait_ms": 20_000, "timeout_ms": 30_000}


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr("ledgermq.proxy.calls.polling._STEP_MS", 50)
    monkeypatch.setattr("ledgermq.proxy.calls.polling._POP_MS", 1000)


@pytest.mark.parametrize(("topic", "bodies"), [("T", [b"x"]), ("U", [])], ids=["own", "other"])
async def test_a_poll_lasts_until_any_topic_has_a_message(tmp_path, topic, bodies):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.create("U")
        with endpoint.telemetry(consumer("T", "U")) as stream:
            await stream.command()
            polling = asyncio.ensure_future(endpoint.receive("T", **LONG))
            assert not (await asyncio.wait([polling], timeout=0.15))[0]
            await endpoint.send(topic)
            assert [m.body for m in await asyncio.wait_for(polling, 9)] == bodies


@pytest.mark.parametrize("state", ["empty", "down", "down and gone from the proxy's route"])
async def test_a_poll_ends_when_another_broker_group_has_a_message(tmp_path, state):
    async with Endpoint(tmp_path) as endpoint, endpoint.other_group("A") as empty:
        await endpoint.create("T", at=empty)
        await endpoint.create("T")
        assert await endpoint.receive("T", wait_ms=0, broker="A") == []
        if state != "empty":
            await empty.crash()
            await until(lambda: not endpoint.lists("T", "A"))
        if "gone" in state:
            (shared,) = endpoint.app._clients._open
            await shared.upstream.instance.routes.refresh("T")
        await endpoint.group.send("T", b"x")
        assert await asyncio.wait_for(endpoint.receive("T", broker="A", **LONG), 9) == []


async def test_a_leader_that_refuses_the_sends_of_other_clients_is_polled(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgermq.client.routing.routes._SUSPECT_MS", 60_000)
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.create("U")
        await endpoint.send("T")
        refusal = response(ResponseCode.SERVICE_NOT_AVAILABLE, "the disk is full")
        with patch("ledgermq.client.producer.delivery.classify_outcome") as classify:
            classify.side_effect = lambda address, _outcome: classify_outcome(address, refusal)
            await endpoint.ask("SendMessage", messages=[message("U")], timeout_ms=300)
        with endpoint.telemetry(consumer("T", "U")) as stream:
            await stream.command()
            assert len(await endpoint.receive("T", wait_ms=1000)) == 1
