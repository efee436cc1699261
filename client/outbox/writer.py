"""`Outbox`: sends and cancels messages in the application's database transaction."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from typing import Any, Protocol
from uuid import uuid4

from ledgermq.base.clock import wall_ms
from ledgermq.client.arguments import Seconds, check_functions
from ledgermq.client.errors import InvalidArgument, WrongType
from ledgermq.client.hooks import Hooks, checked_hooks, observed
from ledgermq.client.outgoing import Serializer, make_message, prepare, serialized, with_delay
from ledgermq.client.result import MessageQueue, check_queue
from ledgermq.remoting.message import Message

from .rows import Values, lane_of, new_row

_LAST_MS = 2**63 - 1


class AsyncTransactional(Protocol):
    """An `AsyncSession` or `AsyncConnection` of SQLAlchemy, or psycopg's `AsyncConnection`."""

    async def commit(self) -> object:
        """The outbox never calls it."""


class Proxy(Protocol):
    """Django's `connection`, which declares none of the attributes that it forwards."""

    def __getattr__(self, item: str, /) -> Any: ...


class Writer:
    """What the two kinds of `Outbox` share: a message becomes a row."""

    def __init__(
        self, *, serializer: Serializer | None = None, hooks: Iterable[Hooks] = ()
    ) -> None:
        from .sql import callers, statements, watch  # noqa: PLC0415 (they need the extra)

        check_functions(serializer=serializer)
        self._serializer, self._hooks = serializer, checked_hooks(hooks)
        self._callers, self._statements, self._watch = callers, statements, watch

    @contextmanager
    def _new_row(
        self,
        topic: str | Message,
        body: Any,
        delay: Seconds,
        deliver_at: datetime | int | None,
        queue: MessageQueue | None,
        **parts: Any,
    ) -> Iterator[Values]:
        """Check a message as `Producer.send` does; the hooks wrap the block, which inserts it."""
        now_ms = wall_ms()
        due_ms = _due_ms(delay, deliver_at, now_ms)
        if queue is not None:
            check_queue(queue)
        if self._serializer is not None:
            body = serialized(self._serializer, body)
            topic = serialized(self._serializer, topic) if isinstance(topic, Message) else topic
        message = make_message(topic, body, **parts)
        if self._hooks:  # they add properties, and the message may be the caller's
            message = replace(message, properties=dict(message.properties))
        with observed(self._hooks, "sending", message.topic, message.properties, 1):
            # A producer's ids are unique only for a month, and handlers will store these.
            yield new_row(prepare(message, uuid4().hex.upper()), queue, now_ms, due_ms)


def _due_ms(delay: Seconds, deliver_at: datetime | int | None, now_ms: int) -> int | None:
    timer = with_delay(None, delay, deliver_at)
    if not timer:
        return None
    due_ms = int(timer.get("TIMER_DELIVER_MS") or now_ms + int(timer["TIMER_DELAY_MS"]))
    if due_ms > _LAST_MS:
        raise InvalidArgument(f"delay={delay}, deliver_at={deliver_at}", "Give an earlier time")
    return due_ms


def waiting_row(msg_id: object) -> Values:
    """Return the parameters that find a delayed message.

    Raises:
        WrongType: the id is no str.
    """
    if not isinstance(msg_id, str):
        kind = type(msg_id).__name__
        raise WrongType(f"a message id of type {kind}", "Give the str that `send` has returned")
    return {"held": lane_of(msg_id), "wanted": msg_id}


class Outbox(Writer):
    """Sends messages in a database transaction, so they commit or roll back with your rows.

    Example:
        outbox = Outbox(serializer=json.dumps)

        async with AsyncSession(engine) as session, session.begin():
            session.add(Order(id=4, amount=20))
            await outbox.send(session, "Orders", order, key="order-4")

    It has no connection of its own, so a module may create it at import. An `OutboxSender` must run
    for the database. It needs the extra `ledgermq[outbox]`; docs/outbox.md is its guide.

    Args:
        serializer, hooks: see `Producer`. The hooks run around the insert.
    """

    async def send(
        self,
        db: AsyncTransactional,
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
        """Insert a message in the transaction of `db`, and return its `msg_id`.

        The other arguments are those of `Producer.send`. With `delay` or `deliver_at`, the message
        waits in the table, for any length of time.

        Raises:
            InvalidArgument: no broker would take the message, or `db` is in autocommit.
        """
        labels = {"tag": tag, "keys": keys, "properties": properties, "key": key}
        parts = labels | {"delay_level": delay_level, "priority": priority}
        with self._new_row(topic, body, delay, deliver_at, queue, **parts) as row:
            insert = self._statements.INSERT
            await self._callers.execute_async(db, insert, row, self._watch.after_insert)
        return str(row["msg_id"])

    async def cancel(self, db: AsyncTransactional, msg_id: str) -> bool:
        """Remove a message that was sent with `delay` or `deliver_at`, in the transaction of `db`.

        Returns:
            True if the message is never sent, provided that the transaction commits. False if the
            sender has taken it, or no delayed message has this id.
        """
        execute, statements = self._callers.execute_async, self._statements
        found = await execute(db, statements.FIND_WAITING, waiting_row(msg_id))
        if not found:
            return False
        deleted = await execute(db, statements.CANCEL, {"number": found[0], "wanted": msg_id})
        return bool(deleted and deleted[0])
