"""Ordinary programs, on each kind of connection: `python -m … URL`. Django needs its own process.

Each program saves the order with its name, and sends messages that start with that name. The output
has the names of all programs, and of the orders that were saved.
"""

import asyncio
import json
import logging
import sqlite3
import sys
from contextlib import closing, contextmanager, suppress
from importlib.util import find_spec

import django
import sqlalchemy as sa
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connection, models, transaction
from sqlalchemy import orm

from ledgermq import InvalidArgument, Outbox, OutboxSender, sync, testing
from ledgermq.client.outbox.sql import watch

URL = sa.make_url(sys.argv[1])
VENDOR = URL.get_backend_name().replace("mariadb", "mysql")
if VENDOR == "mysql":
    import pymysql

    pymysql.install_as_MySQLdb()
_DEFAULT = {"ENGINE": f"django.db.backends.{VENDOR.replace('sqlite', 'sqlite3')}"}
_DEFAULT |= {"NAME": URL.database, "USER": URL.username, "HOST": URL.host, "PORT": URL.port}
settings.configure(DATABASES={"default": _DEFAULT}, INSTALLED_APPS=["ledgermq.django"])
django.setup()
engine, outbox, async_outbox = sa.create_engine(URL), sync.Outbox(), Outbox()
SAVE = "INSERT INTO orders VALUES ('{}')".format
DSN = URL.set(drivername="postgresql").render_as_string()


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id = orm.mapped_column(sa.String(99), primary_key=True)


class DjangoOrder(models.Model):
    id = models.CharField(primary_key=True, max_length=99)

    class Meta:
        app_label, db_table = "shop", "orders"


def announce(db, name, suffix=""):
    outbox.send(db, "T", name + suffix, key=name)


@contextmanager
def driver():
    """Yield a connection of sqlite3 or psycopg, else of SQLAlchemy, and its `execute`."""
    if VENDOR == "sqlite":
        with closing(sqlite3.connect(URL.database)) as db, db:
            db.row_factory = lambda *_: {}
            yield db, db.execute
    elif VENDOR == "postgresql":
        import psycopg

        with psycopg.connect(DSN, row_factory=psycopg.rows.dict_row) as db:
            yield db, db.execute
    else:
        with engine.begin() as db:
            yield db, db.exec_driver_sql


def saved_plain(name):
    with driver() as (db, execute):
        execute(SAVE(name))
        announce(db, name)


def dropped_caught_duplicate(name):
    with driver() as (db, execute):
        if VENDOR == "postgresql":  # the others continue after an error, so they must send last
            announce(db, name)
        with suppress(Exception):
            execute(SAVE("old"))
            announce(db, name)


def dropped_django_caught_duplicate(name):
    with transaction.atomic():
        announce(connection, name)
        with suppress(IntegrityError):
            DjangoOrder.objects.create(id="old")


def dropped_django_set_rollback(name):
    with transaction.atomic(durable=True):
        DjangoOrder.objects.create(id=name)
        announce(connection, name)
        transaction.set_rollback(True)


def dropped_django_outer_fails(name):
    with suppress(KeyError), transaction.atomic():
        saved_django_outer_commits(name)
        raise KeyError


def saved_django_outer_commits(name):
    with transaction.atomic(), transaction.atomic():
        DjangoOrder.objects.create(id=name)
        announce(connection, name)
        assert outbox.cancel(connection, outbox.send(connection, "T", "cancelled", delay=0.001))


def dropped_session_commit_fails(name):
    with suppress(sa.exc.IntegrityError), orm.Session(engine) as session, session.begin():
        session.add(Order(id=name))
        announce(session, name)
        session.add(Order(id="old"))


def saved_two_messages(name):
    with driver() as (db, execute):
        execute(SAVE(name))
        announce(db, name, "#1")
        announce(db, name, "#2")
        assert outbox.cancel(db, outbox.send(db, "T", "cancelled", delay=0.001))


def saved_scoped_session(name):
    session = orm.scoped_session(orm.sessionmaker(engine))
    session.add(Order(id=name))
    announce(session, name)
    assert not session.new, "the row locks come first"
    session.commit()
    session.remove()


def saved_event_of_a_flush(name):
    with orm.Session(engine) as session, session.begin():
        sa.event.listen(session, "before_flush", lambda *_: announce(session, name), once=True)
        session.add(Order(id=name))


def async_engine():
    """CI has no asyncpg."""
    postgres = "asyncpg" if find_spec("asyncpg") else "psycopg_async"
    name = {"sqlite": "aiosqlite", "postgresql": postgres, "mysql": "asyncmy"}[VENDOR]
    from sqlalchemy.ext.asyncio import create_async_engine

    return create_async_engine(URL.set(drivername=f"{VENDOR}+{name}"), poolclass=sa.NullPool)


async def saved_async_session(name, end=int):
    from sqlalchemy.ext.asyncio import AsyncSession

    async with AsyncSession(async_engine()) as session, session.begin():
        session.add(Order(id=name))
        await async_outbox.send(session, "T", name)
        msg_id = await async_outbox.send(session, "T", "cancelled", delay=0.001)
        assert await async_outbox.cancel(session, msg_id)
        end()


async def dropped_async_session(name):
    with suppress(KeyError):
        await saved_async_session(name, {}.popitem)


async def saved_async_connection(name):
    if VENDOR != "postgresql":
        async with async_engine().begin() as db:
            await db.exec_driver_sql(SAVE(name))
            await async_outbox.send(db, "T", name)
        return
    import psycopg

    async with await psycopg.AsyncConnection.connect(DSN, autocommit=True) as db, db.transaction():
        await db.execute(SAVE(name))
        await async_outbox.send(db, "T", name)
        assert await async_outbox.cancel(db, await async_outbox.send(db, "T", "no", delay=0.001))


def dropped_autocommit(name):
    with engine.connect() as own, driver() as (raw, _):
        raw.autocommit = True
        given = [connection, own.execution_options(isolation_level="AUTOCOMMIT")]
        for db in given + [raw] * (VENDOR != "mysql"):
            with suppress(InvalidArgument):
                announce(db, name)


def run(prefix):
    names = [name for name in [*globals()] if name.startswith(("saved_", "dropped_"))]
    for name in names:
        if prefix == "1" and name.startswith("saved_"):
            watch.wait_for_looks()
            watch._next_ms.clear()
        if asyncio.iscoroutine(result := globals()[name](f"{prefix} {name}")):
            asyncio.run(result)
    return [f"{prefix} {name}" for name in names]


def main():
    # Each kind of connection looks for a sender, and a failure of that is an output.
    watch.log.setLevel(logging.INFO)
    watch.log.addHandler(logging.StreamHandler())
    for target in (), ("ledgermq", "zero"), ():
        call_command("migrate", *target, verbosity=0)
    call_command("makemigrations", "--check", verbosity=0)
    with transaction.atomic():
        announce(connection, "of an earlier test")
    call_command("flush", "--no-input", verbosity=0)
    Base.metadata.create_all(engine)
    with engine.begin() as db:
        db.exec_driver_sql(SAVE("old"))
    programs = run("1")
    assert testing.drain_outbox(sync.OutboxSender("shop", connection))
    programs += run("2")
    assert asyncio.run(testing.drain_outbox(OutboxSender("shop", async_engine())))
    saved = DjangoOrder.objects.exclude(id="old").values_list("id", flat=True)
    print(json.dumps({"programs": programs, "saved": [*saved]}))


if __name__ == "__main__":
    main()
