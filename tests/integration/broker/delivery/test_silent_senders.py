"""A check's rollback is asked again while the sender is connected and has reported nothing."""

import pytest

from ledgermq.broker.delivery.transactions import open_transactions
from ledgermq.broker.delivery.transactions.half_messages import State
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message.properties import SENDER_ENDED
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.standalone import StandaloneBroker

from .test_transactions import COMMIT, FAST, ROLLBACK, UNKNOWN, producing

thorough = pytest.mark.thorough


@pytest.mark.parametrize("event", ["", pytest.param("failover", marks=thorough)])
async def test_a_sender_dies_between_its_database_and_its_commit(tmp_path, event):
    async with Brokers(tmp_path, nodes=3 if event else 1, **FAST) as group, producing() as other:
        await group.create_topic("T")
        leader, other.outcome = await group.leader(), ROLLBACK
        async with producing() as sender:
            sender.outcome = ROLLBACK
            await sender.half(leader, b"a")
            if event:
                await group.crash(leader.config.dleger_self_id)
                leader = await group.leader()
                await sender.connect(leader)
            await other.connect(leader)
            await until(lambda: len(other.asked + sender.asked) >= 2, 20)
            other.outcome = COMMIT
        await until(lambda: leader.engine.reader.max_offset("T", 0))
        assert [message.body for message in await pull_all(group, "T")] == [b"a"]


@pytest.mark.parametrize(
    ("event", "checks"),
    [
        ("the sender reports no outcome", 1),
        ("the sender dies", 1),
        pytest.param("the sender shuts down", 1, marks=thorough),
        pytest.param("five minutes pass", 3, marks=thorough),
        pytest.param("the checks are used up", 4, marks=thorough),
    ],
)
async def test_the_rollback_counts(tmp_path, monkeypatch, event, checks):
    async with (
        StandaloneBroker(tmp_path, transaction_check_max=4, **FAST) as broker,
        producing() as sender,
        producing() as other,
    ):
        await broker.create_topic("T")
        app, other.outcome = broker.app, ROLLBACK
        half = await sender.half(app, b"a")
        if event == "the sender reports no outcome":
            assert not await sender.end(app, half, UNKNOWN)
        elif event == "the sender dies":
            await sender.client.close()
        elif event == "the sender shuts down":
            fields = {"clientID": "c", "producerGroup": "PG"}
            await sender.ask(app, request(RequestCode.UNREGISTER_CLIENT, fields))
        elif event == "five minutes pass":
            monkeypatch.setattr(open_transactions, "ASKED_AGAIN_MS", 600)
        await other.connect(app)
        await until(lambda: app.delivery.transactions._open.states[0] is State.DROPPED, 20)
        assert (len(other.asked), await broker.bodies("T")) == (checks, [])


@pytest.mark.parametrize("outcome", [ROLLBACK, pytest.param(COMMIT, marks=thorough)])
async def test_the_next_leader_knows_that_the_sender_has_finished(tmp_path, outcome):
    async with Brokers(tmp_path, nodes=3, **FAST) as group, producing() as sender:
        await group.create_topic("T")
        leader, sender.outcome = await group.leader(), UNKNOWN
        assert not await sender.end(leader, await sender.half(leader, b"a"), UNKNOWN)
        await group.crash(leader.config.dleger_self_id)
        leader, sender.outcome, sender.asked = await group.leader(), outcome, []
        await sender.connect(leader)
        await until(lambda: leader.delivery.transactions._open.states[0], 20)
        delivered = [SENDER_ENDED in message.properties for message in await pull_all(group, "T")]
        assert (len(sender.asked), delivered) == (1, [False] * (outcome == COMMIT))


async def test_a_check_from_before_the_senders_end_is_repeated_soon(tmp_path):
    """The database has committed between the check's query and the sender's report."""
    async with (
        StandaloneBroker(tmp_path, transaction_timeout_ms=300) as broker,
        producing() as sender,
    ):
        await broker.create_topic("T")
        app, sender.outcome = broker.app, UNKNOWN
        half = await sender.half(app, b"a")
        await sender.connect(app)
        await until(lambda: sender.asked)
        sender.outcome = COMMIT
        assert not await sender.end(app, half, UNKNOWN)
        late = half | {"commitOrRollback": str(ROLLBACK), "fromTransactionCheck": "true"}
        await sender.ask(app, request(RequestCode.END_TRANSACTION, late))
        await until(lambda: app.reader.max_offset("T", 0), 20)
