"""`OutboxSender`: the life cycle of a sender."""

import asyncio
from collections.abc import Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Protocol, Self

from ledgermq.base.tasks import shielded, start_task
from ledgermq.client.arguments import Seconds
from ledgermq.client.async_with import enter, leave
from ledgermq.client.connection.encryption import Tls
from ledgermq.client.consumer.handlers.stop_signals import run_until, stop_on_signal
from ledgermq.client.errors import ClientClosed, InvalidArgument
from ledgermq.client.outgoing import Compress
from ledgermq.client.producer.producer import DEFAULT_TIMEOUT_S
from ledgermq.client.routing.nameservers import NameServer
from ledgermq.client.sources import ProfilePath

from .row_producer import RowProducer
from .writer import Proxy

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.ext.asyncio import AsyncEngine


class DjangoConnection(Protocol):
    """`django.db.connection`, or one of `django.db.connections`."""

    @property
    def in_atomic_block(self) -> object:
        """The outbox knows Django's connections by it."""


type DatabaseSource = str | sa.URL | sa.Engine | AsyncEngine | DjangoConnection | Proxy


class OutboxSender:
    """Sends the messages of an `Outbox` to the brokers, and deletes their rows.

    Example:
        async with OutboxSender("shop", engine):  # in a web server's lifespan
            yield

    Any number may run for one database; one works at a time. A sender starts without the brokers
    and without the database, and outlasts their outages. It logs what fails.

    Args:
        group: the producer group.
        database: an engine of SQLAlchemy, blocking or for asyncio, or its URL; or a connection of
            Django, of which the sender takes only the settings.
        nameserver, profile, tls, timeout, compress, message_group_topics, access_key, secret_key:
            see `Producer`.
    """

    def __init__(
        self,
        group: str,
        database: DatabaseSource,
        nameserver: NameServer = None,
        *,
        profile: ProfilePath = None,
        tls: Tls = None,
        timeout: Seconds = DEFAULT_TIMEOUT_S,
        compress: Compress = True,
        message_group_topics: Iterable[str] = (),
        access_key: str | None = None,
        secret_key: str | None = None,
    ) -> None:
        from .pump import Pump  # noqa: PLC0415 (they need the extra)
        from .sql.engines import Database  # noqa: PLC0415

        if isinstance(message_group_topics, Iterator):  # each new producer reads them
            message_group_topics = list(message_group_topics)
        new_producer = partial(
            RowProducer,
            group,
            nameserver,
            profile=profile,
            tls=tls,
            timeout=timeout,
            compress=compress,
            message_group_topics=message_group_topics,
            access_key=access_key,
            secret_key=secret_key,
        )
        self.group = group
        self._database = Database(database)
        self._pump = Pump(self._database, new_producer)
        self._running: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._closed = asyncio.Event()

    async def start(self) -> Self:
        """Start to send in the background, and return at once; `async with` calls this.

        Raises:
            InvalidArgument: the engine has only one connection, as for SQLite in memory.
        """
        if self._database.is_shared:
            raise InvalidArgument(
                "the engine has no second connection, so the sender would see uncommitted rows",
                "Use a database in a file and the default pool; in tests, call drain_outbox",
            )
        self._start()
        return self

    async def close(self) -> None:
        """Stop within a few seconds, and leave the other rows to the next sender."""
        if self._closing is None and self._running is not None:
            self._closing = start_task(self._pump.stop(self._running))
            self._closing.add_done_callback(lambda _: self._closed.set())
        if self._closing is not None:
            await shielded(self._closing)

    __aenter__, __aexit__ = enter, leave

    async def run(self) -> None:
        """Send until `close` is called, or this call is cancelled."""
        async with self:
            await self._closed.wait()

    async def serve(self) -> None:
        """Like `run`, until SIGINT or SIGTERM.

        Example:
            asyncio.run(OutboxSender("shop", engine).serve())
        """
        with stop_on_signal() as stop:
            await run_until(stop, self, self.run, "outbox sender")

    def _start(self) -> None:
        if self._closing is not None:
            raise ClientClosed(f'OutboxSender "{self.group}" is closed', "Create a new one")
        if self._running is None:
            self._running = start_task(self._pump.run(), "ledgermq outbox sender")
