"""How a transaction ends: the block of `begin` decides, or `check` is asked."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from ledgermq import MessageExt, Transaction, TransactionProducer, sync
from tests.support import until
from tests.support.brokers import HOST, Brokers, pull_all

FAST = {"transaction_timeout_ms": 300, "transaction_check_interval_ms": 300}
ENDS = ("RMQ_SYS_TRANS_OP_HALF_TOPIC", 0)


async def returns(_: Transaction, __: TransactionProducer) -> None:
    """The block is done."""


async def raises(_: Transaction, __: TransactionProducer) -> None:
    raise ConnectionResetError("the answer of the database is lost")


async def times_out(_: Transaction, __: TransactionProducer) -> None:
    async with asyncio.timeout(0.01):
        await asyncio.Event().wait()


async def is_cancelled(_: Transaction, __: TransactionProducer) -> None:
    raise asyncio.CancelledError


async def rolls_back(transaction: Transaction, _: TransactionProducer) -> None:
    transaction.rollback()


async def rolls_back_and_raises(transaction: Transaction, _: TransactionProducer) -> None:
    transaction.rollback()
    raise ValueError("out of stock")


async def closes(_: Transaction, producer: TransactionProducer) -> None:
    await producer.close()


@pytest.mark.parametrize(
    ("block", "asks", "delivers"),
    [
        pytest.param(returns, False, True, id="a block that returns commits"),
        pytest.param(raises, True, True, id="an exception leaves the outcome to check"),
        pytest.param(times_out, True, True, id="a timeout leaves the outcome to check"),
        pytest.param(is_cancelled, True, True, id="a cancellation leaves the outcome to check"),
        pytest.param(closes, True, True, id="a closed producer leaves the outcome to check"),
        pytest.param(rolls_back, False, False, id="rollback() drops the message"),
        pytest.param(
            rolls_back_and_raises, False, False, id="rollback() drops it, whatever the block raises"
        ),
    ],
)
async def test_end_of_a_transaction(
    tmp_path: Path,
    block: Callable[[Transaction, TransactionProducer], Awaitable[None]],
    asks: bool,
    delivers: bool,
) -> None:
    """In each case the application's own work is done, and `check` knows it."""
    asked: list[bytes] = []

    def check(message: MessageExt) -> bool:
        asked.append(message.body)
        return True

    async with Brokers(tmp_path, name_servers=1, **FAST) as group:
        await group.create_topic("T")
        names = await group.name_server()
        app = await group.leader()
        async with (
            TransactionProducer("PG", names, check=check) as producer,
            TransactionProducer("PG", names, check=check),
        ):
            with suppress(OSError, TimeoutError, ValueError, asyncio.CancelledError):
                async with producer.begin("T", b"paid") as transaction:
                    await block(transaction, producer)
            await until(lambda: app.reader.max_offset(*ENDS) == 1, what="the end")
        assert [m.body for m in await pull_all(group, "T")] == [b"paid"] * delivers
        assert asked == [b"paid"] * asks


@pytest.mark.parametrize("creates_topics", [True, False])
async def test_an_idle_producer_that_started_during_an_outage_answers_checks(
    tmp_path: Path, creates_topics: bool
) -> None:
    options = FAST | {"auto_create_topic_enable": creates_topics}
    async with Brokers(tmp_path, name_servers=1, **options) as group:
        server = group.name_servers[0]
        names = f"{HOST}:{server.port}"
        await group.create_topic("T")
        await until(lambda: server.server.table.route("T"))
        async with (
            TransactionProducer("PG", names, check=lambda _: None) as producer,
            producer.begin("T", b"paid"),
        ):
            await producer.close()
        await group.stop()
        await until(lambda: server.server.table.route("T") is None)
        async with TransactionProducer("PG", names, check=lambda _: True):
            app = await group.start()
            await until(lambda: app.reader.max_offset("T", 0) == 1, what="the commit")


def test_a_blocking_producer_that_another_thread_closes_leaves_the_outcome_open(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The block is done, so `begin` does not raise."""

    async def run() -> list[MessageExt]:
        async with Brokers(tmp_path, name_servers=1) as group:
            await group.create_topic("T")
            await asyncio.to_thread(begin_and_close, await group.name_server())
            return await pull_all(group, "T")

    def begin_and_close(names: str) -> None:
        with (
            sync.TransactionProducer("PG", names, check=lambda _: None) as producer,
            producer.begin("T", b"open"),
        ):
            producer.close()

    assert asyncio.run(run()) == []
    assert "a transaction stays open, the broker will ask" in caplog.text


async def test_an_end_that_comes_too_late_is_no_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """As after a killed leader: the first try has ended the transaction, its answer was lost."""
    caplog.set_level("INFO", "ledgermq")
    async with Brokers(tmp_path, name_servers=1, **FAST) as group:
        await group.create_topic("T")
        names, app = await group.name_server(), await group.leader()
        async with (
            TransactionProducer("PG", names, check=lambda _: True) as producer,
            producer.begin("T", b"paid"),
        ):
            await until(lambda: app.reader.max_offset(*ENDS) == 1, what="the answer of `check`")
    said = [r for r in caplog.records if r.name.endswith("transaction_producer")]
    assert [(r.levelname, "had ended before" in r.getMessage()) for r in said] == [("INFO", True)]
