"""What `send` and `cancel` accept, and the warning about a missing sender."""

import json
import sqlite3
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa
from opentelemetry import trace
from prometheus_client import REGISTRY

from ledgermq import (
    InvalidArgument,
    Message,
    MessageQueue,
    Outbox,
    OutboxSender,
    WrongType,
    sync,
    testing,
)
from ledgermq.base.clock import wall_ms
from ledgermq.client.outbox import metric
from ledgermq.client.outbox.sql import store, watch
from ledgermq.otel import OpenTelemetry

from .conftest import committed, on_servers, send

WARNING = "no outbox sender has worked"


async def test_a_message_arrives_with_all_its_parts(db, group):
    await group.create_topic("Two", 2)
    box = sync.Outbox(serializer=json.dumps, hooks=[OpenTelemetry()])
    span = trace.NonRecordingSpan(trace.SpanContext(0xABC, 1, False))
    labels = {"tag": "t", "keys": ["a", "b"], "properties": {"p": "é"}, "key": "键\0"}
    with trace.use_span(span), db.engine.begin() as connection:
        ids = [box.send(connection, "T", "é" * 9000, **labels)]
        ids += [box.send(connection, Message("T", bytes(range(256)), flag=-7, key="键\0"))]
        box.send(connection, "Two", 5, queue=MessageQueue("Two", "RaftNode00", 1))
    assert await testing.drain_outbox(OutboxSender("shop", db.engine, group.names)) == 3
    large, binary = await group.messages()
    assert [large.msg_id, binary.msg_id] == ids
    assert (json.loads(large.body), large.tag, large.keys) == ("é" * 9000, "t", ["a", "b"])
    assert (large.key, large.properties["p"]) == ("键\0", "é")
    assert f"{0xABC:032x}" in large.properties["traceparent"]
    assert (binary.body, binary.flag) == (bytes(range(256)), -7)
    assert [(m.queue_id, m.body) for m in await group.messages("Two", 2)] == [(1, b"5")]


@pytest.mark.parametrize(
    "wrong",
    [
        {"topic": "New Orders"},
        {"body": ""},
        {"body": {"order": 1}},
        {"body": bytes(5 << 20)},
        {"key": 4},
        {"key": "k", "priority": 1},
        {"properties": {"TAGS": "x"}},
        {"delay": -1},
        {"delay": 1e30},
        {"delay": 1, "deliver_at": 1},
        {"queue": ("T", "b", 0)},
    ],
    ids="-".join,
)
def test_a_message_that_no_broker_takes_is_not_inserted(sqlite, wrong):
    with sqlite.engine.begin() as connection, pytest.raises((InvalidArgument, WrongType)):
        sync.Outbox().send(connection, **{"topic": "T", "body": "x"} | wrong)
    assert not sqlite.waiting()


async def test_a_wrong_kind_of_connection_is_named(sqlite):
    with closing(sqlite3.connect(":memory:")) as db:
        for wrong in sqlite.engine, db.cursor(), "T":
            with pytest.raises(WrongType, match="Give the session or connection"):
                sync.Outbox().send(wrong, "T", "x")
        with pytest.raises(WrongType, match=r"Use ledgermq\.sync\.Outbox"):
            await Outbox().send(db, "T", "x")


def test_an_explicit_begin_of_sqlite_is_no_autocommit(sqlite):
    engine = sa.create_engine(sqlite.url, connect_args={"isolation_level": None})
    sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.connect() as connection:
        sync.Outbox().send(connection, "T", "rolled back")
    engine.dispose()
    assert not sqlite.waiting()


async def test_only_a_committed_cancel_of_a_waiting_message_counts(db, group):
    def cancel(msg_id):
        return committed(db, lambda box, connection: box.cancel(connection, msg_id))

    [plain] = send(db, "plain")
    cancelled, kept = send(db, "cancelled", "kept", deliver_at=datetime(2020, 1, 1, tzinfo=UTC))
    [late] = send(db, "next year", delay=timedelta(days=365))
    with db.engine.connect() as connection:
        assert sync.Outbox().cancel(connection, kept)
    assert [cancel(cancelled), cancel(cancelled), cancel(plain)] == [True, False, False]
    with db.engine.begin() as connection:  # the sender takes the row, and has not sent it yet
        store.read_batch(connection, "T")
    assert not cancel(kept)
    await testing.drain_outbox(OutboxSender("shop", db.engine, group.names))
    assert sorted(await group.bodies()) == ["kept", "plain"]
    assert (cancel(late), db.waiting()) == (True, 0)


@pytest.mark.parametrize(
    ("row_s", "lease_s", "warns"), [(0, None, 0), (99, None, 1), (0, 99, 1), (99, 0, 0)]
)
def test_send_warns_once_if_no_sender_has_worked_for_long(db, caplog, row_s, lease_s, warns):
    send(db, "first")
    watch.wait_for_looks()
    db.rows(f"UPDATE ledgermq_outbox SET due_ms = due_ms - {row_s * 1000}")
    if lease_s is not None:
        db.rows(f"INSERT INTO ledgermq_outbox_lease VALUES (1, 'x', {wall_ms() - lease_s * 1000})")
    for _ in range(2):
        watch._next_ms.clear()
        send(db, "later")
        watch.wait_for_looks()
    assert caplog.text.count(WARNING) == warns
    assert row_s <= REGISTRY.get_sample_value(metric.NAME, {"role": "writer"}) < row_s + 60


def test_the_look_is_rare_and_cannot_fail_the_transaction(db):
    db.rows("DROP TABLE ledgermq_outbox_lease")
    seen = []

    def note(_connection, _cursor, statement, *_):
        seen.append(statement.split()[0])

    sa.event.listen(db.engine, "before_cursor_execute", note)
    send(db, *"abc")
    send(db, "d")
    watch.wait_for_looks()
    sa.event.remove(db.engine, "before_cursor_execute", note)
    assert (seen.count("SELECT"), db.waiting()) == (1, 4)


@on_servers
def test_the_look_does_not_wait_for_a_lock(db):
    lock = "LOCK TABLE ledgermq_outbox_lease" + " WRITE" * (db.kind != "postgresql")
    with db.engine.connect() as other:
        other.exec_driver_sql(lock)
        begin_s = time.monotonic()
        send(db, "x")
        assert time.monotonic() - begin_s < 10
        [look] = watch._looks.values()
        assert not look.done()
        other.invalidate()
