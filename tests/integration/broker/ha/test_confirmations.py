"""A master confirms no request that a send in its place would not confirm."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.client.routing.failure import Step, classify_outcome
from ledgermq.remoting.bodies.route import MISSING_COPIES, KVTable
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.transaction import WAS_COMMITTED
from ledgermq.remoting.message import decode_records, parse_offset_msg_id
from tests.support import until
from tests.support.pops import ack_request, pop_request
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker

SYNC_MASTER = {"broker_role": "SYNC_MASTER", "slave_timeout_ms": 50}
Prepare = Callable[[StandaloneBroker], Awaitable[RemotingCommand]]


async def ack(broker: StandaloneBroker, **changes: object) -> RemotingCommand:
    await broker.send("T")
    popped = await broker.ask(pop_request())
    return ack_request(popped, decode_records(popped.body)[0], **changes)


async def change(broker: StandaloneBroker) -> RemotingCommand:
    return await ack(broker, invisibleTime=60_000)


async def recall(broker: StandaloneBroker) -> RemotingCommand:
    timer = "TIMER_DELAY_SEC\x01600\x02UNIQ_KEY\x01id\x02"
    sent = await broker.ask(send_request("T", properties=timer))
    fields = {"topic": "T", "recallHandle": sent.ext["recallHandle"]}
    return request(RequestCode.RECALL_MESSAGE, fields)


async def commit(broker: StandaloneBroker) -> RemotingCommand:
    half = "TRAN_MSG\x01true\x02PGROUP\x01PG\x02UNIQ_KEY\x01id\x02"
    sent = await broker.ask(send_request("T", properties=half, sys_flag=4))
    fields = {
        "producerGroup": "PG",
        "tranStateTableOffset": sent.ext["queueOffset"],
        "commitLogOffset": str(parse_offset_msg_id(sent.ext["msgId"]).offset),
        "commitOrRollback": "8",
        "msgId": "id",
    }
    return request(RequestCode.END_TRANSACTION, fields)


async def send_back(broker: StandaloneBroker) -> RemotingCommand:
    sent = await broker.ask(send_request("T"))
    offset = str(parse_offset_msg_id(sent.ext["msgId"]).offset)
    fields = {"offset": offset, "group": "CG", "delayLevel": "-1"}
    return request(RequestCode.CONSUMER_SEND_MSG_BACK, fields)


EACH_REQUEST = pytest.mark.parametrize(
    "prepare",
    [
        ack,
        *(pytest.param(p, marks=pytest.mark.thorough) for p in (change, recall, commit, send_back)),
    ],
)


def freeze_slave(broker: StandaloneBroker) -> None:
    """Connect a slave that has the whole log, and copies no more."""
    broker.master.copies.has("slave", broker.master.dispatched_pos)


async def test_the_status_tells_doctor_that_the_slave_is_lost(tmp_path: Path) -> None:
    async def missing() -> str:
        reply = await broker.ask(request(RequestCode.GET_BROKER_RUNTIME_INFO))
        return KVTable.decode(reply.body).table.get(MISSING_COPIES, "")

    async with StandaloneBroker(tmp_path, **SYNC_MASTER) as broker:
        assert not await missing(), "sends succeed before the first slave has connected"
        freeze_slave(broker)
        assert not await missing()
        broker.master.copies.lost("slave")
        assert "SLAVE_NOT_AVAILABLE" in await missing()


@EACH_REQUEST
async def test_request_fails_while_the_slave_is_frozen(tmp_path: Path, prepare: Prepare) -> None:
    async with StandaloneBroker(tmp_path, **SYNC_MASTER) as broker:
        await broker.create_topic("T")
        command = await prepare(broker)
        freeze_slave(broker)
        reply = await broker.ask(command)
        assert (reply.remark or "").startswith("FLUSH_SLAVE_TIMEOUT")
        failure = classify_outcome("master", reply)
        assert failure is not None, "clients take the statuses of a send for a success"
        assert failure.step is not Step.FOLLOW_LEADER
        repeat = await broker.ask(command)
        assert repeat.code, "a repeat finds nothing left to do"
        assert WAS_COMMITTED not in (repeat.remark or ""), "clients take that for a success"


@pytest.mark.thorough
@EACH_REQUEST
async def test_request_succeeds_when_the_slave_has_it(tmp_path: Path, prepare: Prepare) -> None:
    async with StandaloneBroker(tmp_path, **SYNC_MASTER | {"slave_timeout_ms": 60_000}) as broker:
        await broker.create_topic("T")
        command = await prepare(broker)
        freeze_slave(broker)
        asking = asyncio.create_task(broker.ask(command))
        await until(lambda: broker.master.copies.waiting_count, what="the wait for the slave")
        freeze_slave(broker)
        assert (await asking).code == 0


@pytest.mark.thorough
@EACH_REQUEST
async def test_request_waits_for_a_slow_fsync(tmp_path: Path, prepare: Prepare) -> None:
    async with StandaloneBroker(tmp_path, flush_disk_type="SYNC_FLUSH") as broker:
        for topic in ("T", "%DLQ%CG"):
            await broker.create_topic(topic)
        await broker.create_group("CG")
        command = await prepare(broker)
        for service in (broker.app.delivery.delayed, broker.app.delivery.transactions):
            await service._queues.keep_position()  # it would wait for the fsync too
        broker.app.config.change({"sync_flush_timeout_ms": 50}, "request")
        broker.disk.hold("commitlog")
        try:
            asking = asyncio.create_task(broker.ask(command))
            await until(lambda: broker.disk.waiting, what="the request's fsync")
            for _ in range(2):
                assert (await broker.ask(send_request("T"))).code == 10
            assert not asking.done()
        finally:
            broker.disk.release()
        assert (await asking).code == 0


@pytest.mark.thorough
async def test_without_a_slave_pops_work_and_no_copy_is_sent_back(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **SYNC_MASTER) as broker:
        await broker.create_topic("T")
        command = await send_back(broker)
        freeze_slave(broker)
        broker.master.copies.lost("slave")
        assert ((await broker.ask(command)).remark or "").startswith("SLAVE_NOT_AVAILABLE")
        assert broker.app.reader.max_offset("%DLQ%CG", 0) == 0
        assert (await broker.ask(pop_request())).code == 0


@pytest.mark.thorough
async def test_timers_do_not_wait_for_a_frozen_slave(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **SYNC_MASTER | {"slave_timeout_ms": 600_000}) as broker:
        await broker.create_topic("T")
        first_ms = wall_ms() + 500
        for due_ms in range(first_ms, first_ms + 300, 100):
            await broker.send("T", properties=f"TIMER_DELIVER_MS\x01{due_ms}\x02")
        freeze_slave(broker)
        await until(lambda: broker.app.reader.max_offset("T", 0) == 3, what="all timers")


@pytest.mark.thorough
async def test_repeated_send_is_not_confirmed_by_the_masters_copy(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path, **SYNC_MASTER) as broker:
        await broker.create_topic("T")
        await broker.send("T", properties="UNIQ_KEY\x01id\x02")
        broker.master.copies.has("slave", 0)
        record = await broker.app.reader.read_record(0)
        assert record is not None
        broker.app.requests.recent.take_over([record])  # its response counts as lost
        reply = await broker.ask(
            send_request("T", b"x", properties="UNIQ_KEY\x01id\x02", once=True)
        )
        assert (reply.code, reply.ext["queueOffset"]) == (12, "0")
