"""Clients with and without the keys of an account, at servers that check them."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledgermq import Admin, Consumer, Producer, PullConsumer, SimpleConsumer, TransactionProducer
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.errors import BrokerRefused, InvalidArgument
from tests.support import until
from tests.support.access import ADMIN, APP
from tests.support.brokers import with_accounts

KEYS = {"access_key": APP.access_key, "secret_key": APP.secret_key}
OPERATOR = {"access_key": ADMIN.access_key, "secret_key": ADMIN.secret_key}


@pytest.fixture
async def where(tmp_path: Path) -> AsyncIterator[str]:
    async with with_accounts(tmp_path) as address:
        async with Admin(address, **OPERATOR) as admin:
            for topic in ("Orders", "Bills"):
                await admin.create_topic(topic, queues=1)
        yield address


async def test_every_client_works_with_keys(where: str) -> None:
    async with (
        Producer("PG", where, **KEYS) as producer,
        TransactionProducer("TG", where, check=lambda _: True, **KEYS) as transactions,
    ):
        await producer.send_many("Orders", ["a"] * 40)
        await producer.send_oneway("Orders", "b")
        async with transactions.begin("Orders", "c"):
            pass
    async with Consumer("orders", "Orders", where, start="earliest", **KEYS) as consumer:
        messages = aiter(consumer)
        async with asyncio.timeout(30):
            bodies = sorted([(await anext(messages)).body.decode() for _ in range(42)])
    assert bodies == ["a"] * 40 + ["b", "c"]
    async with PullConsumer("orders", "Bills", where, **KEYS) as puller:
        assert await puller.poll(timeout=0.01) == []
    async with SimpleConsumer("orders", "Bills", where, **KEYS) as simple:
        assert await simple.receive(timeout=0.01) == []


async def test_keys_come_from_the_environment_too(
    where: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", APP.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", APP.secret_key)
    async with Producer("PG", where) as producer:
        await producer.send("Orders", "a")


async def test_refusals_name_the_account_and_what_it_lacks(where: str) -> None:
    with pytest.raises(LedgerMQError, match="No accessKey is configured"):
        async with Producer("PG", where):
            pass
    with pytest.raises(InvalidArgument, match="one of the two is missing"):
        Producer("PG", where, access_key="someone")
    async with Producer("PG", where, **KEYS) as producer:
        with pytest.raises(BrokerRefused, match="orders-app: it needs PUB of topic Bills"):
            await producer.send("Bills", "a")
    async with Admin(where, **KEYS) as admin:
        with pytest.raises(LedgerMQError, match="Need admin permission"):
            await admin.create_topic("New")


async def test_a_refused_consumer_warns(where: str, caplog: pytest.LogCaptureFixture) -> None:
    async with Consumer("foreign", "Orders", where, **KEYS):
        await until(lambda: "cannot register" in caplog.text, what="the warning")
    assert "it needs SUB of group foreign" in caplog.text
