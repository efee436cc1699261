"""mypy accepts each kind of connection, and refuses those with an `ignore`. It is never run."""

import sqlite3
from typing import Any, assert_type

import psycopg
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession

from ledgermq import Outbox, OutboxSender, outbox_tables, sync, testing

type Blocking = orm.Session | orm.scoped_session[orm.Session] | sa.Connection
type Drivers = sqlite3.Connection | psycopg.Connection[Any]


def blocking(db: Blocking | Drivers, other: AsyncSession, engine: sa.Engine) -> None:
    outbox = sync.Outbox()
    assert_type(outbox.cancel(db, outbox.send(db, "T", "x", delay=1)), bool)
    outbox.send(other, "T", "x")  # type: ignore[arg-type]
    outbox.send(engine, "T", "x")  # type: ignore[arg-type]
    assert_type(outbox_tables(sa.MetaData())[0], sa.Table)
    assert_type(testing.drain_outbox(sync.OutboxSender("shop", engine, timeout=5)), int)


async def not_blocking(
    db: AsyncSession | AsyncConnection | psycopg.AsyncConnection[Any],
    other: orm.Session,
    engine: AsyncEngine,
) -> None:
    assert_type(await Outbox().send(db, "T", "x"), str)
    await Outbox().send(other, "T", "x")  # type: ignore[arg-type]
    OutboxSender("shop", other)  # type: ignore[arg-type]
    async with OutboxSender("shop", engine) as sender:
        assert_type(await testing.drain_outbox(sender), int)
