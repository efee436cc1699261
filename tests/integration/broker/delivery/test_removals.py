"""Log files with messages that are still needed, on a disk with little room."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from ledgermq.base import budget
from ledgermq.broker.delivery import delayed, recalls
from ledgermq.broker.delivery.internal_queues import NotStoredError
from ledgermq.broker.log.room import Pops
from ledgermq.remoting.message import decode_records
from tests.integration.broker.retention.removals import (
    FILE_BYTES,
    NOT_HELD,
    SETTINGS,
    ask,
    leader_of,
    limit_disk,
    remove_files,
    set_disk,
)
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.pops import ack_request, pop_all, pop_request
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker

from .test_delivery import delays, now_ms, recall
from .test_transactions import COMMIT, ROLLBACK, producing
from .test_unread import KEEP, create


@pytest.mark.parametrize("kind", [Brokers, StandaloneBroker])
@pytest.mark.thorough
async def test_copies_of_a_dense_backlog_never_fill_the_disk(tmp_path: Path, kind: Any) -> None:
    """The backlog takes 12 files, and the log 92 % of the disk, so its removal is forced."""
    async with kind(tmp_path, **SETTINGS) as broker:
        app = await leader_of(broker)
        await create(broker, app, "T", KEEP)
        await create(broker, app, "Other", NOT_HELD)
        bodies = [b"%d" % n + bytes(15_000) for n in range(48)]
        for body in bodies:
            await broker.send("T", body)
        for _ in range(44):
            await broker.send("Other", bytes(15_000))
        gauge, sizes = app.engine.gauge, []
        log_bytes = gauge.room.log_bytes
        gauge.listen(lambda: sizes.append(gauge.room.log_bytes))
        limit_disk(app, 25)
        await until(lambda: app.engine.begin_pos > 12 * FILE_BYTES, what="the removals")
        assert log_bytes < max(sizes) < 25 * FILE_BYTES
        assert [m.body for m in await pop_all(broker, app)] == bodies


@pytest.mark.parametrize("kind", [Brokers, StandaloneBroker])
async def test_file_stays_on_a_full_disk_until_consumers_have_read_it(
    tmp_path: Path, kind: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """Other files have taken the room for the copy."""
    async with kind(tmp_path, **SETTINGS) as broker:
        app = await leader_of(broker)
        await create(broker, app, "T", KEEP)
        await create(broker, app, "Other", NOT_HELD)
        task = bytes(FILE_BYTES // 2)
        await broker.send("T", task)
        for _ in range(3):
            await broker.send("Other", bytes(40_000))
        set_disk(app, 0.99995)
        await until(lambda: "its unread messages need 33." in caplog.text, what="the warning")
        assert app.engine.begin_pos == 0
        await ask(broker, send_request("T"), 14)
        await until(lambda: not app.engine.gauge.refusal(Pops("CG")), what="room for its pops")
        await ask(broker, pop_request(consumerGroup="other"), 14)
        popped = await ask(broker, pop_request())
        (message,) = decode_records(popped.body)
        assert message.body == task
        await ask(broker, ack_request(popped, message))
        await until(lambda: app.engine.begin_pos > 0, what="the removal")


async def let_wait(broker: StandaloneBroker, producer: Any, waits_as: str, body: bytes) -> Any:
    """Store a message that its log file must keep; return it if it is a half message."""
    await create(broker, broker.app, "T", "")
    if waits_as == "half":
        return await producer.half(broker.app, body, UNIQ_KEY="k")
    await broker.send("T", body, properties="DELAY\x0118\x02" if waits_as == "delayed" else "")
    if waits_as == "popped":
        await broker.ask(pop_request())
    return None


@pytest.mark.parametrize("waits_as", ["delayed", "half", "popped"])
async def test_one_small_waiting_message_does_not_keep_the_disk_full(
    tmp_path: Path, waits_as: str
) -> None:
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await let_wait(broker, producer, waits_as, b"x")
        end_pos = broker.app.engine.end_pos
        set_disk(broker.app, 0.99)
        assert await broker.app.delivery.store_again(end_pos)
        assert broker.app.engine.end_pos > end_pos


@pytest.mark.parametrize("waits_as", ["delayed", "half", "popped"])
async def test_waiting_messages_are_copied_into_the_reserve_of_the_disk(
    tmp_path: Path, waits_as: str
) -> None:
    """At once after a start, when the services have not read their state yet."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        half = await let_wait(
            broker, producer, waits_as, bytes(broker.app.config.mapped_file_size_commit_log // 8)
        )
        app = await broker.restart()
        end_pos = app.engine.end_pos
        set_disk(app, 0.99999)
        with pytest.raises(NotStoredError):
            await app.delivery.store_again(end_pos)
        assert app.engine.end_pos == end_pos
        set_disk(app, 0.99)
        assert await app.delivery.store_again(end_pos)
        assert app.engine.end_pos > end_pos
        if waits_as == "half":
            set_disk(app, 0.95)
            assert await producer.end(app, half, COMMIT) == 0


@pytest.mark.parametrize("kind", [Brokers, StandaloneBroker])
@pytest.mark.thorough
async def test_due_message_in_a_younger_file_does_not_prevent_a_removal(
    tmp_path: Path, kind: Any
) -> None:
    """The full disk rejects its delivery, and only the removal makes room for that."""
    async with kind(tmp_path) as broker:
        app = await broker.leader() if kind is Brokers else broker.app
        await broker.create_topic("T")
        removal_pos = app.engine.end_pos
        app.delivery.delayed.lead(ready=False)
        command = send_request("T", properties="DELAY\x011\x02")
        assert (await broker.client.request(app.config.address, command, 60_000)).code == 0
        set_disk(app, 0.97)
        await asyncio.sleep(1.1)  # the delay of level 1
        app.delivery.delayed.lead(ready=True)
        assert await app.delivery.store_again(removal_pos)
        set_disk(app, 0.1)
        await until(lambda: app.engine.reader.max_offset("T", 0) == 1, what="the delivery")


async def test_a_disk_that_refuses_sends_still_redelivers(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        await broker.send("T", b"x")
        set_disk(broker.app, 0.94)
        assert (await broker.ask(send_request("T"))).code == 14
        for _ in range(2):
            reply = await broker.ask(pop_request(invisibleTime=0, pollTime=20_000))
            assert [m.body for m in decode_records(reply.body)] == [b"x"]


async def test_half_messages_reserve_room_before_a_round_reads_them(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        halves = [await producer.half(broker.app, b"x") for _ in range(3)]
        waiting = await broker.app.delivery.transactions.waiting_queue()
        assert waiting.earlier + len(halves) - waiting.first == 3
        assert await producer.end(broker.app, halves[0], COMMIT) == 0
        waiting = await broker.app.delivery.transactions.waiting_queue()
        assert waiting.earlier + len(halves) - waiting.first == 2


@pytest.mark.parametrize("kind", [Brokers, StandaloneBroker])
async def test_a_sender_ends_its_transaction_after_the_removal_of_its_file(tmp_path, kind):
    async with kind(tmp_path, **SETTINGS) as broker, producing() as producer:
        app = await leader_of(broker)
        await create(broker, app, "T", KEEP)
        kept, dropped = [await producer.half(app, body) for body in (b"kept", b"dropped")]
        await remove_files(broker)
        assert await producer.end(app, dropped | {"msgId": "of another store"}, COMMIT) == 1
        assert await producer.end(app, dropped | {"producerGroup": "other"}, COMMIT) == 1
        assert await producer.end(app, dropped, ROLLBACK) == 0
        assert [await producer.end(app, kept, COMMIT) for _ in range(2)] == [0, 1]
        assert await producer.end(app, dropped, COMMIT) == 1
        assert [m.body for m in await pop_all(broker, app)] == [b"kept"]


async def test_commit_on_a_full_disk_is_rejected_like_a_send(tmp_path: Path) -> None:
    """After SYSTEM_BUSY the broker would run a one-way commit again and again."""
    async with StandaloneBroker(tmp_path) as broker, producing() as producer:
        await broker.create_topic("T")
        half = await producer.half(broker.app, b"x")
        set_disk(broker.app, 0.99)
        assert await producer.end(broker.app, half, COMMIT) == 14
        set_disk(broker.app, 0.1)
        assert await producer.end(broker.app, half, COMMIT) == 0


async def test_other_tasks_run_while_many_kept_queues_are_searched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await create(broker, broker.app, "T", KEEP)
        known = broker.app.engine.metadata.topics
        known["T"] = structs.replace(known["T"], read_queue_nums=1000)
        await broker.app.delivery.popped.ready()
        monkeypatch.setattr(budget, "_ITERATION_MS", 0)  # a fast machine needs few slices
        search = asyncio.create_task(broker.app.delivery._kept_offsets())
        for _ in range(3):
            await asyncio.sleep(0)
        assert not search.done()
        assert await search


async def test_largest_message_can_be_delivered_again(tmp_path: Path) -> None:
    """Its copy has a longer topic and more properties, and must still fit a log file."""
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        size = FILE_BYTES
        while (await broker.ask(send_request("T", bytes(size)))).code:
            size -= 50
        for _ in range(2):
            reply = await broker.ask(
                pop_request(consumerGroup="g" * 240, invisibleTime=0, pollTime=20_000)
            )
            assert [len(m.body) for m in decode_records(reply.body)] == [size]


async def test_a_recall_outlasts_copying_while_the_disk_rejects_deliveries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recalls, "_KEPT_MS", 0)
    monkeypatch.setattr(delayed, "_PAUSE_MS", 300)  # longer than the copying
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        app = broker.app
        await broker.send("T", b"copied", properties=delays(TIMER_DELAY_SEC=3600))
        removal_pos, due_ms = app.engine.end_pos, now_ms() + 1000
        with monkeypatch.context() as stopped_clock:
            stopped_clock.setattr(app.delivery.rules, "now_ms", lambda: due_ms - 1000)
            stopped_clock.setattr(delayed, "_MAX_SKEW_MS", 0)
            for name in ("kept", "recalled"):
                properties = delays(TIMER_DELIVER_MS=due_ms, UNIQ_KEY=name)
                sent = await broker.ask(send_request("T", name.encode(), properties=properties))
            assert (await recall(broker, sent.ext["recallHandle"])).code == 0
            set_disk(app, 0.97)
        await until(lambda: now_ms() > due_ms, what="the time of the delivery")
        assert await app.delivery.store_again(removal_pos)
        set_disk(app, 0.5)
        await until(lambda: app.reader.max_offset("T", 0), what="the delivery")
        assert await broker.bodies("T") == [b"kept"]
