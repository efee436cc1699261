"""The outbox and its sender without asyncio."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Protocol

from ledgermq.client.arguments import Seconds
from ledgermq.client.consumer.handlers.stop_signals import run_until, stop_on_signal
from ledgermq.client.errors import ClientClosed, WrongType
from ledgermq.client.outbox import sender
from ledgermq.client.outbox.writer import Proxy, Writer, waiting_row
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.message import Message

from .blocking import BlockingClient, constructor_of


class Transactional(Protocol):
    """A session or connection of SQLAlchemy, or a connection of Django, sqlite3 or psycopg."""

    def commit(self) -> None:
        """The outbox never calls it."""


class Outbox(Writer):
    """The blocking twin of `ledgermq.Outbox`, with the same arguments. Threads may share it.

    Example:
        outbox = sync.Outbox(serializer=json.dumps)

        with Session(engine) as session, session.begin():
            session.add(Order(id=4, amount=20))
            outbox.send(session, "Orders", order, key="order-4")
    """

    def send(
        self,
        db: Transactional | Proxy,
        topic: str | Message,
        body: Any = None,
        *,
        tag: str | None = None,
        keys: str | Iterable[str] | None = None,
        properties: Mapping[str, str] | None = None,
        delay_level: int = 0,
        delay: Seconds = 0,
        deliver_at: datetime | int | None = None,
        key: str | None = None,
        priority: int | None = None,
        queue: MessageQueue | None = None,
    ) -> str:
        """Insert a message in the transaction of `db`; see `ledgermq.Outbox.send`."""
        labels = {"tag": tag, "keys": keys, "properties": properties, "key": key}
        parts = labels | {"delay_level": delay_level, "priority": priority}
        with self._new_row(topic, body, delay, deliver_at, queue, **parts) as row:
            caller = self._callers.blocking_caller(db)
            caller.execute(self._statements.INSERT, row)
            self._watch.after_insert(caller)
        return str(row["msg_id"])

    def cancel(self, db: Transactional | Proxy, msg_id: str) -> bool:
        """Remove a delayed message in the transaction of `db`; see `ledgermq.Outbox.cancel`."""
        execute, statements = self._callers.blocking_caller(db).execute, self._statements
        found = execute(statements.FIND_WAITING, waiting_row(msg_id))
        if not found:
            return False
        deleted = execute(statements.CANCEL, {"number": found[0], "wanted": msg_id})
        return bool(deleted and deleted[0])


class OutboxSender(BlockingClient[sender.OutboxSender]):
    """The blocking twin of `ledgermq.OutboxSender`, with the same arguments.

    Example:
        with sync.OutboxSender("shop", engine):  # it sends in a thread
            sync.SimpleConsumer("stock", "Orders").serve(reserve)
    """

    @constructor_of(sender.OutboxSender)
    def __init__(self, client: sender.OutboxSender) -> None:
        super().__init__(client, f'sync.OutboxSender "{client.group}"')
        if client._database.needs_callers_loop:
            raise WrongType("an asyncio engine", "Use ledgermq.OutboxSender, or give the URL")

    def run(self) -> None:
        """Send until another thread calls `close`, or until Ctrl-C."""
        with self, suppress(ClientClosed):
            self._call(self._client.run)

    def serve(self) -> None:
        """Like `run`, until SIGINT or SIGTERM.

        Example:
            sync.OutboxSender("shop", "sqlite:///shop.db").serve()
        """
        with stop_on_signal() as stop, self, suppress(ClientClosed):
            self._call(partial(run_until, stop, self._client, self._client.run, "outbox sender"))
