"""Transactions at real brokers: each has one outcome."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import ledgermq
from ledgermq import TransactionProducer, sync
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.interfaces import AppendResult, OutgoingRecord
from ledgermq.broker.log.node import busy
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, decode_record, encode_properties
from ledgermq.remoting.message.ids import parse_offset_msg_id
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support import until
from tests.support.access import ADMIN, APP, READER, RULES, signed, write_rules
from tests.support.brokers import Brokers, pull_all
from tests.support.requests import send_request, topic_request
from tests.support.standalone import StandaloneBroker

COMMIT, ROLLBACK, UNKNOWN = 8, 12, 0
FAST = {"transaction_timeout_ms": 300, "transaction_check_interval_ms": 300}


class Producer:
    """A producer of group PG.

    Attributes:
        asked: the half messages about which the broker has asked.
        outcome: what it answers.
    """

    def __init__(self, keys: Credentials | None = None) -> None:
        registry = ProcessorRegistry()
        registry.add(RequestCode.CHECK_TRANSACTION_STATE, self._answer)
        self.client = RemotingClient(registry, sign=keys.sign if keys else None)
        self.asked: list[MessageExt] = []
        self.outcome = COMMIT

    def _answer(self, connection: Any, command: RemotingCommand) -> None:
        self.asked.append(decode_record(command.body))
        fields = {
            "producerGroup": "PG",
            "tranStateTableOffset": command.ext["tranStateTableOffset"],
            "commitLogOffset": command.ext["commitLogOffset"],
            "commitOrRollback": str(self.outcome),
            "msgId": command.ext["msgId"],
            "fromTransactionCheck": "true",
        }
        connection.oneway(request(RequestCode.END_TRANSACTION, fields))

    async def ask(self, app: BrokerApp, command: RemotingCommand) -> RemotingCommand:
        return await self.client.request(app.config.address, command, 8000)

    async def connect(self, app: BrokerApp) -> None:
        body = b'{"clientID":"c","producerDataSet":[{"groupName":"PG"}],"consumerDataSet":[]}'
        reply = await self.ask(app, request(RequestCode.HEART_BEAT, {}, body))
        assert reply.code == 0, reply.remark

    async def half(
        self, app: BrokerApp, body: bytes, queue_id: int = 0, **properties: str
    ) -> dict[str, str]:
        """Send a half message; the fields of the request that ends its transaction."""
        names = {"TRAN_MSG": "true", "PGROUP": "PG", "UNIQ_KEY": body.decode()} | properties
        command = send_request("T", body, queue_id, properties=encode_properties(names), sys_flag=4)
        reply = await self.ask(app, command)
        assert reply.code == 0, reply.remark
        assert reply.ext["transactionId"] == names["UNIQ_KEY"]
        return {
            "producerGroup": "PG",
            "tranStateTableOffset": reply.ext["queueOffset"],
            "commitLogOffset": str(parse_offset_msg_id(reply.ext["msgId"]).offset),
            "msgId": names["UNIQ_KEY"],
        }

    async def end(self, app: BrokerApp, half: dict[str, str], outcome: int) -> int:
        """End a transaction; the code of the answer."""
        fields = half | {"commitOrRollback": str(outcome)}
        return (await self.ask(app, request(RequestCode.END_TRANSACTION, fields))).code


@asynccontextmanager
async def producing(keys: Credentials | None = None) -> AsyncIterator[Producer]:
    producer = Producer(keys)
    try:
        yield producer
    finally:
        await producer.client.close()


async def test_commit_and_rollback(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        app = broker.app
        kept, dropped = await producer.half(app, b"kept"), await producer.half(app, b"dropped")
        assert await broker.bodies("T") == []
        assert await producer.end(app, kept | {"producerGroup": "other"}, COMMIT) == 1
        assert await producer.end(app, kept, COMMIT) == 0
        assert await producer.end(app, dropped, ROLLBACK) == 0
        # Repeated requests change nothing, nor do those with another outcome.
        assert await producer.end(app, kept, ROLLBACK) == 1
        assert await producer.end(app, dropped, COMMIT) == 1
        (message,) = await broker.pull_all("T")
        assert (message.body, message.sys_flag) == (b"kept", COMMIT)
        assert message.prepared_transaction_offset == int(kept["commitLogOffset"])


async def test_invalid_requests_do_not_fail_the_others_of_their_batch(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        app = broker.app
        a, b, c, d = [await producer.half(app, body) for body in (b"a", b"b", b"c", b"d")]
        cases = [
            (c, COMMIT, 0),
            (b | {"commitLogOffset": a["commitLogOffset"]}, COMMIT, 1),
            (b | {"tranStateTableOffset": "-1"}, COMMIT, 1),
            (b | {"tranStateTableOffset": "4"}, COMMIT, 1),
            (b | {"producerGroup": "other"}, COMMIT, 1),
            (d, ROLLBACK, 0),
            (d, COMMIT, 1),
            (a, COMMIT, 0),
            (a, COMMIT, 1),
        ]
        ends = (producer.end(app, half, outcome) for half, outcome, _ in cases)
        assert await asyncio.gather(*ends) == [code for *_, code in cases]
        assert await producer.end(app, b, COMMIT) == 0
        assert await broker.bodies("T") == [b"c", b"a", b"b"]


async def test_commit_to_a_topic_that_has_fewer_queues_by_now(tmp_path: Path) -> None:
    """No consumer reads the queue that is gone."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T", queues=2)
        half = await producer.half(broker.app, b"a", queue_id=1)
        await broker.create_topic("T", queues=1)
        assert await producer.end(broker.app, half, COMMIT) == 0
        assert await broker.bodies("T") == [b"a"]


async def test_commit_to_a_deleted_topic_is_not_retried(tmp_path: Path) -> None:
    """After SYSTEM_BUSY, a one-way commit would block all later requests of its connection."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        half = await producer.half(broker.app, b"a")
        await broker.delete_topic("T")
        assert await producer.end(broker.app, half, COMMIT) == ResponseCode.TOPIC_NOT_EXIST
        await broker.create_topic("T")
        assert await producer.end(broker.app, half, COMMIT) == 0
        assert await broker.bodies("T") == [b"a"]


async def test_only_accounts_that_may_send_take_part(tmp_path: Path) -> None:
    conf = write_rules(tmp_path, RULES.replace("Orders=", "T="))
    more = FAST | {"acl_enable": True, "file": conf}
    async with (
        StandaloneBroker(tmp_path, **more) as broker,
        producing(APP) as owner,
        producing(READER) as other,
    ):
        app = broker.app
        assert (await broker.ask(signed(ADMIN, topic_request("T", 1)))).code == 0
        await other.connect(app)
        half = await owner.half(app, b"a")
        assert [await other.end(app, half, outcome) for outcome in (COMMIT, ROLLBACK)] == [16, 16]
        assert await owner.end(app, half, COMMIT) == 0
        await owner.connect(app)
        for number in range(8):  # the broker chooses a producer for each
            await owner.half(app, b"%d" % number)
        await until(lambda: len(owner.asked) >= 8, what="the checks")
        assert not other.asked


async def test_a_number_of_thousands_of_digits_harms_no_other_transaction(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        app = broker.app
        strange = await producer.half(app, b"a", CHECK_IMMUNITY_TIME_IN_SECONDS="9" * 5000)
        usual = await producer.half(app, b"b")
        assert [await producer.end(app, half, COMMIT) for half in (usual, strange)] == [0, 0]
        assert await broker.bodies("T") == [b"b", b"a"]


async def test_transaction_with_a_delay(tmp_path: Path) -> None:
    """The delay begins with the commit; an invalid delay is refused before."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        half = await producer.half(broker.app, b"late", TIMER_DELAY_MS="300")
        begun_ms = time.time_ns() // 1_000_000
        assert await producer.end(broker.app, half, COMMIT) == 0
        is_early = await broker.bodies("T") and time.time_ns() // 1_000_000 < begun_ms + 300
        assert not is_early
        await until(lambda: broker.app.reader.max_offset("T", 0) == 1, what="the message")
        (message,) = await broker.pull_all("T")
        assert message.store_timestamp_ms >= begun_ms + 300
        text = encode_properties({"TRAN_MSG": "true", "PGROUP": "PG", "DELAY": "soon"})
        reply = await broker.ask(send_request("T", b"x", properties=text, sys_flag=4))
        assert reply.code == 13


@pytest.mark.parametrize("outcome", [COMMIT, ROLLBACK])
async def test_producer_is_asked_for_the_outcome(tmp_path: Path, outcome: int) -> None:
    async with StandaloneBroker(tmp_path, **FAST) as broker, producing() as producer:
        await broker.create_topic("T")
        half = await producer.half(broker.app, b"open", CHECK_IMMUNITY_TIME_IN_SECONDS="1")
        producer.outcome = outcome
        await producer.connect(broker.app)
        await until(lambda: producer.asked, what="a check")
        asked = producer.asked[0]
        assert (asked.topic, asked.body, asked.queue_id) == ("T", b"open", 0)
        assert asked.queue_offset == int(half["tranStateTableOffset"])
        ends = ("RMQ_SYS_TRANS_OP_HALF_TOPIC", 0)
        await until(lambda: broker.app.reader.max_offset(*ends) == 1, what="the end")
        assert await broker.bodies("T") == [b"open"] * (outcome == COMMIT)


async def test_python_client(tmp_path: Path) -> None:
    """A lost producer leaves a transaction open; another one of its group answers for it."""
    async with Brokers(tmp_path, name_servers=1, **FAST) as group:
        await group.create_topic("T")
        names = await group.name_server()
        app = await group.leader()
        async with TransactionProducer("PG", names, check=lambda m: m.body == b"found") as p:
            async with p.begin("T", b"committed"):
                assert app.reader.max_offset("T", 0) == 0
            assert [m.body for m in await pull_all(group, "T")] == [b"committed"]
            async with p.begin("T", b"rolled back") as transaction:
                transaction.rollback()
            async with producing() as lost:
                await lost.half(app, b"found")
                await lost.half(app, b"missing")
            ends = ("RMQ_SYS_TRANS_OP_HALF_TOPIC", 0)
            await until(lambda: app.reader.max_offset(*ends) == 4, what="all outcomes")
        assert [m.body for m in await pull_all(group, "T")] == [b"committed", b"found"]


async def test_next_leader_knows_an_idle_producer(tmp_path: Path) -> None:
    """So it can ask for the outcomes of open transactions."""
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        names = await group.name_server()
        async with ledgermq.Producer("other", names) as p:
            await p.send("T", b"x")  # the name server knows the group then
        async with TransactionProducer("PG", names, check=lambda _: None):
            leader = await group.leader()
            await until(lambda: leader.clients.producers("PG"), what="the first heartbeat")
            (name,) = (n for n, app in group.apps.items() if app is leader)
            await group.crash(name)
            other = await group.leader(other_than=leader)
            await until(lambda: other.clients.producers("PG"), 15, "the next heartbeat")


def test_blocking_python_client(tmp_path: Path) -> None:
    async def run() -> list[bytes]:
        async with Brokers(tmp_path, name_servers=1) as group:
            await group.create_topic("T")
            await asyncio.to_thread(send, await group.name_server())
            return [m.body for m in await pull_all(group, "T")]

    def send(names: str) -> None:
        with sync.TransactionProducer("PG", names, check=lambda _: None) as p:
            with p.begin("T", b"committed"):
                pass
            with p.begin("T", b"rolled back") as transaction:
                transaction.rollback()
            with pytest.raises(ZeroDivisionError), p.begin("T", b"open"):
                _ = 1 / 0

    assert asyncio.run(run()) == [b"committed"]


@pytest.mark.thorough
async def test_transaction_without_an_outcome_is_abandoned(tmp_path: Path) -> None:
    """Only checks that reach a producer count."""
    more = FAST | {"transaction_check_max": 2}
    async with StandaloneBroker(tmp_path, **more) as broker, producing() as producer:
        await broker.create_topic("T")
        await producer.half(broker.app, b"open")
        producer.outcome = UNKNOWN
        await producer.connect(broker.app)
        abandoned = ("TRANS_CHECK_MAX_TIME_TOPIC", 0)
        await until(lambda: broker.app.reader.max_offset(*abandoned) == 1, what="the message")
        assert numbers(producer) == ["1", "2"]
        assert await broker.bodies("T") == []


def numbers(producer: Producer) -> list[str]:
    return [m.properties["TRANSACTION_CHECK_TIMES"] for m in producer.asked]


@pytest.mark.thorough
async def test_the_next_leader_continues_the_count_of_checks(tmp_path: Path) -> None:
    """Listeners of producers read the number, and roll back when it is high."""
    async with Brokers(tmp_path, nodes=3, **FAST) as group, producing() as producer:
        await group.create_topic("T")
        leader = await group.leader()
        producer.outcome = UNKNOWN
        half = await producer.half(leader, b"open")
        await producer.connect(leader)
        await until(lambda: numbers(producer) == ["1", "2"], what="two checks")
        halves = ("RMQ_SYS_TRANS_HALF_TOPIC", 0)
        await until(lambda: leader.reader.max_offset(*halves) == 3, what="the number in the log")
        (name,) = (n for n, app in group.apps.items() if app is leader)
        await group.crash(name)
        other = await group.leader(other_than=leader)
        await producer.connect(other)
        await until(lambda: len(producer.asked) >= 3, what="a check of the next leader")
        assert numbers(producer)[:3] == ["1", "2", "3"]
        assert await producer.end(other, half, COMMIT) == 0
        assert [m.body for m in await pull_all(group, "T")] == [b"open"]


async def test_an_answer_while_the_half_message_is_stored_again(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        halves = [await producer.half(broker.app, b"%d" % n) for n in range(40)]
        service = broker.app.delivery.transactions
        _, *codes = await asyncio.gather(
            service.store_again(broker.app.engine.end_pos),
            *(producer.end(broker.app, half, COMMIT) for half in halves),
        )
        assert codes == [0] * 40
        assert sorted(await broker.bodies("T")) == sorted(b"%d" % n for n in range(40))


async def test_rolled_back_transaction_stays_ended_while_the_log_is_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service reads the log again after a failed append, the half messages before the ends."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        await producer.half(broker.app, b"open")
        half = await producer.half(broker.app, b"rolled back")
        assert await producer.end(broker.app, half, ROLLBACK) == 0
        service, reader = broker.app.delivery.transactions, broker.app.reader
        find, offset_by_time, has_halves = reader.find_later, reader.offset_by_time, asyncio.Event()

        async def read_during_recovery(*args: Any, **more: Any) -> Any:
            monkeypatch.setattr(reader, "find_later", find)
            service.lead(ready=True)
            await has_halves.wait()
            return await find(*args, **more)

        async def find_end_markers_slowly(*args: Any, **more: Any) -> int:
            has_halves.set()
            await asyncio.sleep(0.1)
            return await offset_by_time(*args, **more)

        monkeypatch.setattr(reader, "find_later", read_during_recovery)
        monkeypatch.setattr(reader, "offset_by_time", find_end_markers_slowly)
        assert await producer.end(broker.app, half, COMMIT) == 1
        assert await broker.bodies("T") == []


async def test_one_outcome_through_a_change_of_leader(tmp_path: Path) -> None:
    """Ended transactions stay ended; open ones can be ended once at the next leader."""
    async with Brokers(tmp_path, nodes=3, **FAST) as group, producing() as producer:
        await group.create_topic("T")
        leader = await group.leader()
        halves = [await producer.half(leader, b"%d" % n) for n in range(9)]
        for half in halves[:3]:
            assert await producer.end(leader, half, COMMIT) == 0
        for half in halves[3:6]:
            assert await producer.end(leader, half, ROLLBACK) == 0
        (name,) = (n for n, app in group.apps.items() if app is leader)
        await group.crash(name)
        other = await group.leader(other_than=leader)
        assert [await producer.end(other, half, COMMIT) for half in halves] == [1] * 6 + [0] * 3
        bodies = [m.body for m in await pull_all(group, "T")]
        assert bodies == [b"0", b"1", b"2", b"6", b"7", b"8"]


async def test_commit_of_which_a_crash_left_only_the_message(tmp_path: Path) -> None:
    """The log ends between the committed message and the end of its transaction."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        assert await producer.end(broker.app, await producer.half(broker.app, b"a"), COMMIT) == 0
        half = await producer.half(broker.app, b"b")
        pos, host = int(half["commitLogOffset"]), bytes(8)
        committed = OutgoingRecord("T", 0, b"b", b"", 0, COMMIT, 0, host, 0, pos)
        broker.app.node.append(committed, lambda _: None)
        await until(lambda: broker.app.reader.max_offset("T", 0) == 2, what="the message")
        await broker.restart(kill=True)
        assert await producer.end(broker.app, half, ROLLBACK) == 1
        assert await producer.end(broker.app, half, COMMIT) == 1
        assert await broker.bodies("T") == [b"a", b"b"]


async def test_open_half_message_outlives_its_log_file(tmp_path: Path) -> None:
    """It is stored again; the producer may still name the first copy, and commits once."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        half = await producer.half(broker.app, b"open")
        halves = ("RMQ_SYS_TRANS_HALF_TOPIC", 0)
        await broker.app.delivery.transactions.store_again(broker.app.engine.end_pos)
        assert broker.app.reader.max_offset(*halves) == 2
        await broker.restart(kill=True)
        assert await producer.end(broker.app, half, COMMIT) == 0
        assert await producer.end(broker.app, half, COMMIT) == 1
        assert await broker.bodies("T") == [b"open"]


async def test_half_message_that_cannot_grow_is_abandoned_before_its_file_is_removed(
    tmp_path: Path,
) -> None:
    """Its properties leave no room for those of a copy."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        await producer.half(broker.app, b"x", more="x" * 32_640)
        assert await broker.app.delivery.store_again(broker.app.engine.end_pos)
        assert await broker.bodies("TRANS_CHECK_MAX_TIME_TOPIC") == [b"x"]


async def test_busy_broker_still_stores_half_messages_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their log file is removed next, and with it each transaction that has no newer copy."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        halves = [await producer.half(broker.app, b"%d" % n) for n in range(2)]
        service, node = broker.app.delivery.transactions, broker.app.node
        append_all = node.append_all

        def refuse_once(_messages: object, on_done: Any, **more: bool) -> list[AppendResult]:
            monkeypatch.setattr(node, "append_all", append_all)
            on_done(busy())
            return []

        monkeypatch.setattr(node, "append_all", refuse_once)
        end = broker.app.engine.end_pos
        await service.store_again(end)
        assert await broker.bodies("RMQ_SYS_TRANS_HALF_TOPIC") in (
            [b"0", b"1", b"0", b"1"],
            [b"0", b"1", b"1", b"0"],
        )
        assert [await producer.end(broker.app, half, COMMIT) for half in halves] == [0, 0]


@pytest.mark.thorough
async def test_storing_a_half_message_again_postpones_no_check(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, transaction_timeout_ms=600_000) as broker:
        await broker.create_topic("T")
        await broker.send("T", properties="TRAN_MSG\x01true\x02PGROUP\x01PG\x02", sys_flag=4)
        service = broker.app.delivery.transactions
        (before,) = await until(service._open.unfinished, what="the transaction")
        before.check_ms -= 1000  # as if it had waited for a second
        await service.store_again(broker.app.engine.end_pos)
        await service._open.read_new()
        (after,) = service._open.unfinished()
        assert (after.pos > before.pos, after.check_ms) == (True, before.check_ms)
