"""The outbox's own connections, for the sender and for the look at a missing one."""

import asyncio
from collections.abc import Callable
from typing import Any, Concatenate, Final

import sqlalchemy as sa
from sqlalchemy.util import greenlet_spawn

from ledgermq.base.threads import in_own_thread
from ledgermq.client.errors import InvalidArgument, WrongType

TIMEOUT_S: Final = 30
_CONNECTIONS: Final = 3
# The DBAPI modules that Django uses, by their names.
_DJANGO_DRIVERS: Final = {
    "psycopg": "postgresql+psycopg",
    "psycopg2": "postgresql+psycopg2",
    "MySQLdb": "mysql+mysqldb",
    "pymysql": "mysql+pymysql",
    "sqlite3": "sqlite",
}


def is_of_django(db: object) -> bool:
    """Return whether this is a connection of Django, or its proxy."""
    return hasattr(db, "in_atomic_block")


def engine_of_django(db: Any) -> sa.Engine:
    """Return an engine with the settings of a Django connection, which it does not touch."""
    module, role = db.Database, db.settings_dict["OPTIONS"].get("assume_role")
    if (driver := _DJANGO_DRIVERS.get(module.__name__.partition(".")[0])) is None:
        raise InvalidArgument(
            f"the outbox does not support {db.display_name}",
            "Use PostgreSQL, MySQL, MariaDB or SQLite",
        )
    own_types = "context", "conv", "cursor_factory"
    arguments = {k: v for k, v in db.get_connection_params().items() if k not in own_types}

    def connect() -> Any:
        connection = module.connect(**arguments)
        if role:
            connection.cursor().execute("SELECT set_config('role', %s, false)", [role])
            connection.commit()
        return connection

    return sa.create_engine(f"{driver}://", creator=connect, poolclass=sa.QueuePool)


def shares_connections(engine: sa.Engine) -> bool:
    """Return whether the engine cannot give a thread a further connection to its database."""
    return not isinstance(engine.pool, sa.QueuePool | sa.NullPool)


def run_once[T](engine: sa.Engine, work: Callable[[sa.Connection], T]) -> T:
    """Do some work on a new connection outside the engine's pool; this blocks the thread."""

    def run() -> T:
        pool = engine.pool.recreate()
        try:
            with sa.Connection(engine, pool.connect()) as db:
                return work(db)
        finally:
            pool.dispose()

    return asyncio.run(greenlet_spawn(run)) if engine.dialect.is_async else run()


def describe(error: BaseException) -> str:
    """Return the driver's text of an error, without the statement and its parameters."""
    cause = getattr(error, "orig", None) or error
    return f"{type(cause).__name__}: {' '.join(str(cause).split())[:300]}"


class Database:
    """Runs the functions of `store` for a sender, without blocking its event loop.

    Attributes:
        engine: for an asyncio engine, its blocking core.
        is_shared: see `shares_connections`.
        needs_callers_loop: the connections belong to the application's event loop.
    """

    def __init__(self, database: Any) -> None:
        is_own = True
        if isinstance(database, str | sa.URL):
            self.engine = _engine_of_url(database)
        elif is_of_django(database):
            self.engine = engine_of_django(database)
        elif isinstance(engine := getattr(database, "sync_engine", database), sa.Engine):
            self.engine, is_own = engine, False
        else:
            raise WrongType(
                f"a database of type {type(database).__name__}",
                "Give SQLAlchemy's engine or URL, or Django's connection",
            )
        self.is_shared = shares_connections(self.engine)
        self.needs_callers_loop = self.engine.dialect.is_async and not is_own
        # A blocking statement that hangs keeps its connection, so the application's pool would
        # run empty. A pool with only one connection must be shared all the same.
        self._borrows = self.is_shared and not is_own
        self._pool = self.engine.pool if self._borrows else self.engine.pool.recreate()
        self._turns = asyncio.Semaphore(1 if self.engine.name == "sqlite" else _CONNECTIONS)

    async def call[**P, T](
        self, work: Callable[Concatenate[sa.Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a function with a connection.

        Raises:
            Exception: of any class, because SQLAlchemy does not wrap all errors of drivers.
        """

        def run() -> T:
            with sa.Connection(self.engine, self._pool.connect()) as db:
                _use_autocommit(db)
                result = work(db, *args, **kwargs)
                db.commit()  # an application's event may have begun a transaction all the same
                return result

        async with self._turns:
            return await self._without_blocking(run)

    async def close(self) -> None:
        """Close the connections, unless they are the application's."""
        if not self._borrows:
            await self._without_blocking(self._pool.dispose)

    async def _without_blocking[T](self, work: Callable[[], T]) -> T:
        if not self.engine.dialect.is_async:
            return await in_own_thread(work, TIMEOUT_S)
        async with asyncio.timeout(TIMEOUT_S):
            return await greenlet_spawn(work)


def _use_autocommit(db: sa.Connection) -> None:
    """Let each statement commit itself, so that a paused sender holds no lock."""
    try:
        db.execution_options(isolation_level="AUTOCOMMIT")
    except Exception:
        db.invalidate()  # here SQLAlchemy does not notice a lost connection
        raise


def _engine_of_url(url: str | sa.URL) -> sa.Engine:
    try:
        return sa.create_engine(url)
    except (sa.exc.ArgumentError, ValueError) as e:
        raise InvalidArgument(
            f"the database's URL is not valid: {e}",
            "Write it as for SQLAlchemy, for example sqlite:///shop.db",
        ) from None
