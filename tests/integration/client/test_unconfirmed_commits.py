"""An unconfirmed commit is repeated, and only the later messages of its key wait for it."""

import asyncio
from contextlib import suppress

import pytest

from ledgermq import Message, SendManyFailed, SendTimeout, TransactionProducer, sync
from ledgermq.base.errors import ConnectionLostError
from ledgermq.client.errors import BrokerRefused, ClientClosed
from ledgermq.client.producer import calls, transaction_producer
from tests.support import until
from tests.support.brokers import Brokers, pull_all


class Bank:
    """A broker, and a producer whose commits fail while their ids are in `failing`."""

    def __init__(self, group, where):
        self.group, self.where = group, where
        self.producer = TransactionProducer("PG", where, check=self.check)
        self.failing, self.checked = set(), []

    def check(self, message):
        self.checked.append(message.body)
        return message.msg_id not in self.failing or None

    async def commit(self, body, key="k", *, fails=False, **options):
        async with self.producer.begin("T", body, key=key, **options) as transaction:
            if fails:
                self.failing.add(transaction.msg_id)

    async def stored(self):
        return [message.body.decode() for message in await pull_all(self.group, "T")]

    def waiting(self):
        return sum(map(len, self.producer._turns._queues.values()))


@pytest.fixture
async def bank(tmp_path, monkeypatch, request):
    end = calls.ProducerCalls.end_transaction

    async def end_or_fail(self, queue, header, *more):
        if header.msg_id in bank.failing:
            raise BrokerRefused("b:1", 14, "busy")
        await end(self, queue, header, *more)

    monkeypatch.setattr(calls.ProducerCalls, "end_transaction", end_or_fail)
    monkeypatch.setattr(transaction_producer, "RENEW_MS", 50)
    check_ms = getattr(request, "param", 600_000)
    times = {"transaction_timeout_ms": check_ms, "transaction_check_interval_ms": check_ms}
    async with Brokers(tmp_path, name_servers=1, **times) as group:
        await group.create_topic("T")
        bank = Bank(group, await group.name_server())
        async with bank.producer:
            yield bank


LATER = {
    "send": lambda bank: bank.producer.send("T", "2", key="k"),
    "batch": lambda bank: bank.producer.send_batch("T", ["2"], key="k"),
    "many": lambda bank: bank.producer.send_many("T", ["2"], key="k"),
    "one-way": lambda bank: bank.producer.send_oneway("T", "2", key="k"),
    "block": lambda bank: bank.commit("2"),
}


@pytest.mark.parametrize("later", LATER)
async def test_only_the_later_messages_of_its_key_wait(bank, later):
    await bank.commit("1", fails=True)
    waiting = asyncio.create_task(LATER[later](bank))
    await until(lambda: bank.waiting() == 2)
    await bank.commit("other key", key="x")
    await bank.producer.send("T", "no key")
    bank.failing.clear()
    await waiting
    await bank.producer.send("T", "3", key="k")
    assert await bank.stored() == ["other key", "no key", "1", "2", "3"]
    assert not bank.waiting()


async def test_sends_that_time_out_are_not_stored(bank):
    await bank.commit("1", fails=True)
    with pytest.raises(SendTimeout, match=r"not stored.*key 'k'"):
        await bank.producer.send("T", "2", key="k", timeout=0.05)
    series = [Message("T", b"3", key="k"), Message("T", b"other key", key="x")]
    with pytest.raises(SendManyFailed) as caught:
        await bank.producer.send_many("T", series, timeout=0.5)
    assert not caught.value.maybe_stored
    assert await bank.stored() == ["other key"]
    assert bank.waiting() == 1


@pytest.mark.thorough
@pytest.mark.parametrize("bank", [300], indirect=True)
async def test_blocks_that_time_out_follow_in_order_despite_checks(bank):
    """A commit that waits for an earlier one postpones its checks."""
    await bank.commit("1", fails=True)
    for body in "23":
        await bank.commit(body, timeout=0.3)
    await until(lambda: bank.checked.count(b"1") >= 3)
    assert not await bank.stored()
    bank.failing.clear()
    await until(lambda: not bank.waiting())
    assert await bank.stored() == ["1", "2", "3"]
    assert not bank.producer._renewals


async def test_blocks_without_a_commit_hold_nothing_back(bank):
    """A block that still runs, has raised, or has rolled back delays no later message."""
    with suppress(ValueError):
        async with bank.producer.begin("T", "raises", key="k"):
            raise ValueError
    async with bank.producer.begin("T", "rolls back", key="k") as transaction:
        bank.failing.add(transaction.msg_id)
        transaction.rollback()
    async with bank.producer.begin("T", "outer", key="k"):
        await bank.commit("inner")
    assert await bank.stored() == ["inner", "outer"]


async def test_the_commits_of_a_busy_key_do_not_wait_for_each_other(bank, monkeypatch):
    """The commits of overlapping blocks are sent together, until one attempt fails."""
    end, all_under_way = bank.producer._calls.end_transaction, asyncio.Barrier(16)

    async def end_together(*arguments):
        await all_under_way.wait()
        await end(*arguments)

    monkeypatch.setattr(bank.producer._calls, "end_transaction", end_together)
    blocks = asyncio.gather(*(bank.commit("x", timeout=30) for _ in range(15)))
    await until(lambda: all_under_way.n_waiting == 15)
    await bank.producer.send("T", "0", key="k")
    await all_under_way.wait()
    await blocks
    assert await bank.stored() == ["0", *"x" * 15]


async def test_lost_commits_are_repeated_in_their_order(bank, monkeypatch):
    """Their first attempts fail in the reverse order, and a further block ends meanwhile."""
    request, lost = bank.producer._calls._request, {}

    async def lose_first(address, command, *more):
        if len(lost) < 3:
            lost[command.opaque] = failure = asyncio.Event()
            await failure.wait()
            return ConnectionLostError(address, "the test has cut the link")
        return await request(address, command, *more)

    monkeypatch.setattr(bank.producer._calls, "_request", lose_first)
    blocks = []
    for body in "123":
        blocks.append(asyncio.create_task(bank.commit(body, timeout=30)))
        await until(lambda: len(lost) == len(blocks))
    first, second, third = lost.values()
    third.set()
    await until(lambda: bank.producer._turns.held)
    blocks.append(asyncio.create_task(bank.commit("4", timeout=30)))
    await until(lambda: bank.waiting() == 4)
    second.set()
    await until(lambda: bank.producer._turns.held.total() == 2)
    first.set()
    await asyncio.gather(*blocks)
    assert await bank.stored() == ["1", "2", "3", "4"]
    assert (bank.waiting(), bank.producer._turns.held, bank.producer._renewals) == (0, {}, {})


async def test_the_key_continues_when_the_commit_is_given_up(bank, monkeypatch, caplog):
    monkeypatch.setattr(transaction_producer, "_MAX_RENEWED_MS", 100)
    await bank.commit("1", fails=True)
    await bank.producer.send("T", "2", key="k")
    assert "has no confirmed commit" in caplog.text


async def test_closing_ends_the_waits(bank, caplog, monkeypatch):
    async def close_slowly():
        await asyncio.sleep(0.1)  # a later message could overtake in this time
        await close_routes()

    close_routes = bank.producer._instance.routes.close
    monkeypatch.setattr(bank.producer._instance.routes, "close", close_slowly)
    await bank.commit("1", fails=True)
    waiting = [asyncio.create_task(LATER[later](bank)) for later in ("block", "send", "many")]
    await until(lambda: bank.waiting() == 4)
    await bank.producer.close()
    outcomes = await asyncio.gather(*waiting, return_exceptions=True)
    assert list(map(type, outcomes)) == [type(None), ClientClosed, SendManyFailed]
    assert caplog.text.count("has no confirmed commit") == 2
    assert not await bank.stored()


async def test_a_blocking_send_waits_too(bank):
    def work():
        with sync.TransactionProducer("PG", bank.where, check=bank.check) as producer:
            producer.send("T", "0", key="k")
            with producer.begin("T", "1", key="k") as transaction:
                bank.failing.add(transaction.msg_id)
            with pytest.raises(SendTimeout):
                producer.send("T", "too early", key="k", timeout=0.05)
            bank.failing.clear()
            producer.send("T", "2", key="k")

    await asyncio.to_thread(work)
    assert await bank.stored() == ["0", "1", "2"]
