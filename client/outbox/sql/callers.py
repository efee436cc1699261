"""Runs a statement in the application's transaction, on each kind of session and connection."""

import inspect
import sqlite3
import sys
from collections.abc import Callable, Hashable, Sequence
from contextlib import closing
from functools import cache, partial
from typing import Any, cast

import sqlalchemy as sa
from sqlalchemy.dialects.mysql.base import MySQLDialect
from sqlalchemy.dialects.postgresql.base import PGDialect
from sqlalchemy.dialects.sqlite.base import SQLiteDialect

from ledgermq.client.errors import InvalidArgument, WrongType
from ledgermq.client.outbox.rows import State, Values

from . import engines, statements

type Statement = sa.Select[*tuple[Any, ...]] | sa.Insert | sa.Delete
# The first row of a query, or the number of changed rows as the only value.
type Result = Sequence[Any] | None

_DIALECTS: dict[str, Any] = {
    "sqlite": SQLiteDialect,
    "postgresql": PGDialect,
    "mysql": MySQLDialect,
}


class Caller:
    """A connection with the application's open transaction.

    Attributes:
        vendor: the kind of database.
        identity: equal for the connections to one database.
    """

    vendor: str
    identity: Hashable

    def execute(self, statement: Statement, values: Values) -> Result:
        """Run a statement in the transaction."""
        raise NotImplementedError

    def other_engine(self) -> sa.Engine | None:
        """Return an engine for a further connection to the database, if there can be one."""
        return None

    def read_state(self) -> State:
        """Read the outbox's state in the transaction."""
        return State(*self.execute(statements.STATE, {}) or ())


class _SqlAlchemy(Caller):
    def __init__(self, db: sa.Connection) -> None:
        self._db, self.vendor, self.identity = db, db.dialect.name, db.engine.url
        if not db.in_transaction():
            db.begin()  # as the insert would; the application's event may then send BEGIN
        pooled = db.connection
        if isinstance(driver := pooled.driver_connection, sqlite3.Connection):
            _need_transaction(_has_transaction(driver))
        elif not getattr(driver, "in_transaction", False):  # aiosqlite, after an explicit BEGIN
            assert pooled.dbapi_connection is not None
            _need_transaction(not db.dialect.detect_autocommit_setting(pooled.dbapi_connection))

    def execute(self, statement: Statement, values: Values) -> Result:
        result = self._db.execute(statement, values)
        return result.first() if statement.is_select else [result.rowcount]

    def other_engine(self) -> sa.Engine | None:
        return None if engines.shares_connections(self._db.engine) else self._db.engine


class _Driver(Caller):
    """A connection with the cursors of the DBAPI."""

    def __init__(self, db: Any, vendor: str, identity: Hashable, style: str = "format") -> None:
        self.db, self.vendor, self.identity, self._style = db, vendor, identity, style

    def compile(self, statement: Statement, values: Values) -> tuple[str, list[object]]:
        """Return the SQL and its arguments."""
        sql, names = _compiled(statement, self.vendor, self._style)
        return sql, [values[name] for name in names]

    def execute(self, statement: Statement, values: Values) -> Result:
        with closing(self.db.cursor()) as cursor:
            if isinstance(cursor, sqlite3.Cursor):
                cursor.row_factory = None
            cursor.execute(*self.compile(statement, values))
            return cursor.fetchone() if statement.is_select else [cursor.rowcount]


class _Django(_Driver):
    def __init__(self, db: Any) -> None:
        super().__init__(db, db.vendor, db.alias)
        _need_transaction(db.in_atomic_block or not db.get_autocommit())

    def other_engine(self) -> sa.Engine:
        return engines.engine_of_django(self.db)


class _Psycopg(_Driver):
    def __init__(self, db: Any) -> None:
        super().__init__(db, "postgresql", (db.pgconn.host, db.pgconn.port, db.pgconn.db))
        _need_transaction(not db.autocommit or bool(db.pgconn.transaction_status))

    def cursor(self, kind: str) -> Any:
        """Return a cursor that ignores the application's factories of cursors and rows."""
        psycopg = sys.modules["psycopg"]
        return getattr(psycopg, kind)(self.db, row_factory=psycopg.rows.tuple_row)

    def execute(self, statement: Statement, values: Values) -> Result:
        with self.cursor("Cursor") as cursor:
            cursor.execute(*self.compile(statement, values))
            return cursor.fetchone() if statement.is_select else [cursor.rowcount]

    def other_engine(self) -> sa.Engine:
        info = self.db.info
        connect = partial(sys.modules["psycopg"].connect, info.dsn, password=info.password or None)
        return sa.create_engine("postgresql+psycopg://", creator=connect)


def _has_transaction(db: sqlite3.Connection) -> bool:
    return db.in_transaction or (db.autocommit is not True and db.isolation_level is not None)


def _need_transaction(has_one: bool) -> None:
    if not has_one:
        raise InvalidArgument(
            "the connection commits each statement, so no rollback could undo the send",
            "Begin a transaction first; in Django, with transaction.atomic()",
        )


@cache
def _compiled(statement: Statement, vendor: str, style: str) -> tuple[str, Sequence[str]]:
    if vendor not in _DIALECTS:
        raise InvalidArgument(
            f"the outbox does not support {vendor}", "Use PostgreSQL, MySQL, MariaDB or SQLite"
        )
    compiled = statement.compile(dialect=_DIALECTS[vendor](paramstyle=style))
    return str(compiled), compiled.positiontup or ()


def _is_async(db: object) -> bool:
    return inspect.iscoroutinefunction(getattr(db, "commit", None))


def _is_psycopg(db: object) -> bool:
    return hasattr(db, "pgconn") and hasattr(db, "cursor")


def _wrong_type(db: object, kinds: str) -> WrongType:
    return WrongType(
        f"db of type {type(db).__name__}",
        f"Give the session or connection of your transaction, from {kinds}",
    )


def blocking_caller(db: Any) -> Caller:
    """Return the caller for a blocking session or connection.

    Raises:
        InvalidArgument: it has no transaction.
        WrongType: it is of another kind.
    """
    if _is_async(db):
        raise WrongType("an asyncio connection", "Use ledgermq.Outbox, and await its calls")
    if hasattr(db, "session_factory"):  # a scoped session
        db = db()
    if hasattr(db, "identity_map"):
        if not db._flushing:  # else one of its events is sending
            db.flush()  # the application's row locks must precede the id of the message
        db = db.connection()
    if isinstance(db, sa.Connection):
        return _SqlAlchemy(db)
    if engines.is_of_django(db):
        return _Django(db)
    if isinstance(db, sqlite3.Connection):
        _need_transaction(_has_transaction(db))
        return _Driver(db, "sqlite", "sqlite3", "qmark")
    if _is_psycopg(db):
        return _Psycopg(db)
    raise _wrong_type(db, "SQLAlchemy, Django, sqlite3 or psycopg")


async def execute_async(
    db: Any, statement: Statement, values: Values, then: Callable[[Caller], None] | None = None
) -> Result:
    """Run a statement on an asyncio session or connection, and pass its caller to `then`."""

    def run(blocking: Any) -> Result:
        caller = blocking_caller(blocking)
        result = caller.execute(statement, values)
        if then:
            then(caller)
        return result

    if not _is_async(db) and hasattr(db, "commit"):
        raise WrongType("a blocking connection", "Use ledgermq.sync.Outbox")
    if hasattr(db, "session_factory"):
        db = db()
    if hasattr(db, "run_sync"):
        return cast(Result, await db.run_sync(run))
    if not _is_psycopg(db):
        raise _wrong_type(db, "SQLAlchemy or psycopg")
    caller = _Psycopg(db)
    async with caller.cursor("AsyncCursor") as cursor:
        await cursor.execute(*caller.compile(statement, values))
        result: Result = await cursor.fetchone() if statement.is_select else [cursor.rowcount]
    if then:
        then(caller)
    return result
