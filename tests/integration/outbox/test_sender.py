"""The sender keeps each key's order, and outlasts refusals, outages and other senders."""

import asyncio
import os
import re
import threading
from collections import defaultdict

import pytest
import sqlalchemy as sa
from prometheus_client import REGISTRY

from ledgermq import Admin, InvalidArgument, OutboxSender, Producer, sync, testing
from ledgermq.base.clock import wall_ms
from ledgermq.client.outbox import metric, pump
from ledgermq.client.outbox.row_producer import QueuesChanged, RowProducer
from ledgermq.client.outbox.sql import engines, statements, store
from ledgermq.client.outgoing import prepare_plain
from tests.integration.broker.layout.pair import pair
from tests.support import until, wait_until
from tests.support.databases import database
from tests.support.ports import reserve_port

from .conftest import TABLES, committed, on_servers, send


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(pump, "POLL_S", 0.01)
    monkeypatch.setattr(pump, "RETRY_S", 0.05)
    monkeypatch.setattr(store, "BATCH_ROWS", 20)
    monkeypatch.setattr(store, "MAX_BACKOFF_MS", 150)


def send_numbers(db, count, keys, **parts):
    def work(box, connection):
        for n in range(count):
            box.send(connection, "T", f"{n % keys} {n}", key=str(n % keys), **parts)

    committed(db, work)


def assert_in_order(bodies, count, keys):
    found = defaultdict(list)
    for key, n in (map(int, body.split()) for body in bodies):
        found[key].append(n)
    assert found == {key: [*range(key, count, keys)] for key in range(keys)}


@pytest.mark.parametrize("message_groups", [[], ["T"]], ids=["keys", "message groups"])
async def test_shared_requests_use_the_queues_of_a_producer(db, group, message_groups):
    await group.create_topic("T", 4)
    send_numbers(db, 100, 7)
    sender = OutboxSender("shop", db.url, group.names, message_group_topics=message_groups)
    assert await testing.drain_outbox(sender) == 100
    messages = await group.messages(queues=4)
    assert_in_order([m.body for m in messages], 100, 7)
    async with Producer("p", group.names, message_group_topics=message_groups) as producer:
        sent = {key: await producer.send("T", "x", key=key) for key in "0123456"}
    assert all(m.queue_id == sent[m.key].queue.queue_id for m in messages)


async def test_priorities_and_delay_levels_are_not_lost_in_a_shared_request(sqlite, group):
    async with Admin(group.names) as admin:
        await admin.create_topic("P", priorities=3)
    send(sqlite, *"x" * 21, topic="P")
    send(sqlite, "urgent", topic="P", priority=2)
    send(sqlite, "late", topic="P", delay_level=18)
    await testing.drain_outbox(OutboxSender("shop", sqlite.url, group.names))
    found = {(m.body, m.priority or 0) for m in await group.messages("P", 24)}
    assert found == {(b"x", 0), (b"urgent", 2)}


async def test_a_shared_request_is_not_sent_after_its_keys_have_moved(tmp_path):
    async with pair(tmp_path) as both, RowProducer("p", both.address, timeout=30) as producer:
        old = await producer.route("T")
        outs = [prepare_plain("T", "x", "", str(n), f"{n:032}") for n in range(30)]
        queue_of = producer.queue_of(old)
        await both.change(2, 2, is_strict=True)
        with pytest.raises(QueuesChanged):
            await producer.send_together([o for o in outs if queue_of(o) == queue_of(outs[0])], old)
        assert not [1 for name in "AB" for n in (0, 1) if await both.pulled(name, queue_id=n)]


async def test_a_refused_row_holds_only_its_key(db, group, caplog):
    send(db, *"x" * 20)
    [refused] = send(db, os.urandom(70_000), key="a")
    send(db, *["behind"] * 30, key="a")
    send(db, "no topic", topic="Missing")
    send(db, "other case", topic="t")
    send(db, "other", key="b")
    async with OutboxSender("shop", db.engine, group.names, timeout=0.3) as sender:
        await until(lambda: db.waiting() == 33, what="the other keys")
        await until(lambda: len(db.rows("SELECT id FROM ledgermq_outbox WHERE attempts > 1")) == 3)
        assert await group.bodies() == [*"x" * 20, "other"]
        [(error,)] = db.rows(f"SELECT error FROM ledgermq_outbox WHERE msg_id = '{refused}'")
        assert error.startswith("BrokerRefused")
        assert caplog.text.count(refused) == 1
        db.rows(f"DELETE FROM ledgermq_outbox WHERE msg_id = '{refused}'")
        for topic in "Missing", "t":
            await group.create_topic(topic)
        await testing.drain_outbox(sender)
    assert (await group.bodies())[21:] == ["behind"] * 30
    assert await group.bodies("t") == ["other case"]


@pytest.mark.parametrize("group", [2000], indirect=True)
async def test_a_refused_row_in_a_shared_request_holds_only_its_key(sqlite, group):
    send(sqlite, *"x" * 20)
    send(sqlite, "before", key="b")
    send(sqlite, "x" * 3000, key="a")
    send(sqlite, "after", key="b")
    async with OutboxSender("shop", sqlite.engine, group.names):
        await until(lambda: sqlite.waiting() == 1)
    assert (await group.bodies())[20:] == ["before", "after"]


async def test_the_next_sender_stores_no_copy_of_undeleted_rows(db, group, monkeypatch):
    def dies_at_the_second_batch(connection, sent, failed):
        if db.waiting() <= 20:
            raise OSError("the database is gone")
        settle(connection, sent, failed)

    settle = store.settle
    send_numbers(db, 40, 3)
    with monkeypatch.context() as patch:
        patch.setattr(store, "settle", dies_at_the_second_batch)
        async with OutboxSender("shop", db.engine, group.names) as sender:
            await until(lambda: "is gone" in sender._pump.problem)
    (await group.leader()).requests.recent.take_over([])  # only the key index has them now
    assert await testing.drain_outbox(OutboxSender("shop", db.engine, group.names)) == 20
    assert_in_order(await group.bodies(), 40, 3)


@on_servers
async def test_open_transactions_delay_no_other_row(db, group):
    [delayed] = send(db, "not cancelled", delay=0.001)
    with db.engine.connect() as cancelling, db.engine.connect() as slow:
        assert sync.Outbox().cancel(cancelling, delayed)
        sync.Outbox().send(slow, "T", "slow")
        send(db, *"x" * 50)
        sender = await OutboxSender("shop", db.engine, group.names).start()
        await until(lambda: db.waiting() == 1, 20, "the committed rows")
        slow.commit()
    async with sender:
        await testing.drain_outbox(sender)
    assert sorted((await group.bodies())[50:]) == ["not cancelled", "slow"]


@on_servers
async def test_an_engine_with_dirty_reads_sends_no_uncommitted_row(db, group):
    engine = db.engine.execution_options(isolation_level="READ UNCOMMITTED")
    with engine.connect() as undecided:
        sync.Outbox().send(undecided, "T", "rolled back")
        send(db, "committed")
        async with OutboxSender("shop", engine, group.names):
            await until(group.bodies)
            undecided.rollback()
    assert await group.bodies() == ["committed"]


async def test_a_sender_starts_without_tables_and_outlasts_the_broker(sqlite, group, caplog):
    TABLES.drop_all(sqlite.engine)
    await group.stop()
    async with OutboxSender("shop", sqlite.engine, group.names, timeout=0.1) as sender:
        await until(lambda: "migrations have created" in caplog.text)
        TABLES.create_all(sqlite.engine)
        send_numbers(sqlite, 9, 2)
        await until(lambda: "sent again later" in caplog.text)
        await group.start()
        await testing.drain_outbox(sender)
    assert_in_order(await group.bodies(), 9, 2)


async def test_a_sender_without_brokers_reports_the_age_and_blocks_no_other(sqlite, group):
    send(sqlite, "x")
    sqlite.rows("UPDATE ledgermq_outbox SET due_ms = due_ms - 99000")
    async with OutboxSender(
        "shop", sqlite.engine, f"127.0.0.1:{reserve_port()}", timeout=0.1
    ) as lost:
        with pytest.raises(testing.TrialError, match="no name server answered"):
            await until(lambda: lost._pump.problem) and await testing.drain_outbox(
                lost, timeout=0.1
            )
        assert REGISTRY.get_sample_value(metric.NAME, {"role": "sender"}) >= 99
        assert await testing.drain_outbox(OutboxSender("shop", sqlite.url, group.names), timeout=8)


async def test_one_sender_works_and_another_continues_after_its_close(db, group):
    first, second = (OutboxSender("shop", db.engine, group.names) for _ in range(2))
    running = asyncio.create_task(first.run())
    await until(first._pump._lease.is_held)
    async with second:
        send(db, "a")
        assert await testing.drain_outbox(second) == 0
        await first.close()
        await running
        send(db, "b")
        await testing.drain_outbox(second, timeout=8)
    assert await group.bodies() == ["a", "b"]


async def test_a_close_during_a_poll_releases_the_lease(sqlite, group, monkeypatch):
    def is_slow(*args):
        previous = take_lease(*args)
        is_taken.set()
        wait_until(sender._pump._stopping.is_set)
        return previous

    take_lease, is_taken = store.take_lease, threading.Event()
    monkeypatch.setattr(store, "take_lease", is_slow)
    async with OutboxSender("shop", sqlite.engine, group.names) as sender:
        await until(is_taken.is_set)
    assert sqlite.rows("SELECT until_ms FROM ledgermq_outbox_lease")[0][0] <= wall_ms()


async def test_statements_that_hang_take_no_connection_of_the_application(sqlite, monkeypatch):
    """With a blocking driver, a sender opens another connection when a statement hangs for 30 s."""

    def hangs(db):
        hanging.append(db)
        wait_until(sender._pump._stopping.is_set)

    hanging = []
    monkeypatch.setattr(store, "read_state", hangs)
    monkeypatch.setattr(engines, "TIMEOUT_S", 0.02)
    sender = OutboxSender("shop", sqlite.engine, f"127.0.0.1:{reserve_port()}")
    async with sender:
        await until(lambda: len(hanging) > 1)
        assert sqlite.engine.pool.checkedout() == 0


async def test_a_database_in_memory_can_only_be_drained(group):
    options = {"poolclass": sa.StaticPool, "connect_args": {"check_same_thread": False}}
    engine = sa.create_engine("sqlite://", **options)
    TABLES.create_all(engine)
    with engine.begin() as connection:
        sync.Outbox().send(connection, "T", "x")
    with pytest.raises(InvalidArgument, match="uncommitted rows"):
        await OutboxSender("shop", engine, group.names).start()
    assert await testing.drain_outbox(OutboxSender("shop", engine, group.names)) == 1
    engine.dispose()


async def test_a_blocking_sender_runs_until_another_thread_closes_it(sqlite, group):
    sender = sync.OutboxSender("shop", sqlite.url.replace(":", "+aiosqlite:", 1), group.names)
    running = asyncio.create_task(asyncio.to_thread(sender.run))
    send(sqlite, "x")
    await until(group.bodies)
    await asyncio.to_thread(testing.drain_outbox, sender)
    await asyncio.to_thread(sender.close)
    await running
    assert not sqlite.waiting()


@pytest.mark.slow
@pytest.mark.postgres
def test_postgresql_reads_a_large_table_by_its_index_without_compiling():
    query = statements.READY.params(name="T", count=1000)
    with database("postgresql") as db:
        TABLES.create_all(db.engine)
        db.rows(
            "INSERT INTO ledgermq_outbox SELECT n, '', 'T', NULL, n, NULL, n, 0, 0, NULL, 0, 0,"
            " '', '' FROM generate_series(1, 200000) n"
        )
        for step in "SELECT 1", "ANALYZE":
            db.rows(step)
            sql = query.compile(db.engine, compile_kwargs={"literal_binds": True})
            with db.engine.connect() as connection:
                connection.execution_options(isolation_level="AUTOCOMMIT")
                with store._by_indexes(connection):
                    plan = str(connection.exec_driver_sql(f"EXPLAIN {sql}").all())
            assert "Index Scan using ledgermq_outbox_next" in plan
            assert not re.search("JIT|Sort|Seq Scan", plan)
