"""What a sender does in the database. Each function gets a connection in autocommit."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import batched, starmap
from typing import Final

import sqlalchemy as sa

from ledgermq.base.clock import wall_ms
from ledgermq.client.outbox.rows import Row, State, Values

from . import statements
from .schema import MYSQL

# The rows of a topic in one read, and their bytes. The next read takes the others.
BATCH_ROWS: Final = 1000
BATCH_BYTES: Final = 8 << 20
# Retries and delayed rows take only a part of a batch, so that new rows have room.
WAKE_ROWS: Final = BATCH_ROWS // 2
MAX_BACKOFF_MS: Final = 30_000
# From 1,000 values on, MariaDB turns a list into a subquery, which changes the locks.
_LIST_ROWS: Final = 500
_TOPICS_PER_POLL: Final = 100


def read_state(db: sa.Connection) -> State:
    """Return the times for the metric and the warning."""
    return State(*db.execute(statements.STATE).one())


def take_lease(db: sa.Connection, owner: str, length_ms: int, longest_ms: int) -> str | None:
    """Take or renew the lease; return its previous owner, or None if another sender keeps it."""
    held, now_ms = db.execute(statements.READ_LEASE).first(), wall_ms()
    mine = {"owner": owner, "until_ms": now_ms + length_ms}
    if held is None:
        try:
            db.execute(statements.CREATE_LEASE, mine)
        except sa.exc.IntegrityError:
            return None
        return ""
    # A lease that ends too far ahead comes from a wrong clock.
    if held.owner != owner and 0 < held.until_ms - now_ms < 2 * longest_ms:
        return None
    old = {"old_owner": held.owner, "old_until_ms": held.until_ms}
    return held.owner if db.execute(statements.CHANGE_LEASE, mine | old).rowcount else None


def find_topics(db: sa.Connection, after: str) -> tuple[list[str], str]:
    """Return topics that may have rows to send, and the `after` of the next call."""
    found: list[str] = []
    for _ in range(_TOPICS_PER_POLL):
        first = db.execute(statements.NEXT_TOPIC, {"after": after}).first()
        if first is None:
            return found, ""
        after = first.topic
        if first.wake_ms <= wall_ms():
            found.append(after)
    return found, after


def read_batch(db: sa.Connection, topic: str) -> tuple[list[Row], bool]:
    """Return a topic's next rows in the order of their ids, and whether more may be ready."""
    wanted = {"name": topic, "now_ms": wall_ms()}
    if overdue := db.scalars(statements.OVERDUE, wanted | {"count": WAKE_ROWS}).all():
        db.execute(statements.WAKE, {"ids": overdue, "now_ms": wanted["now_ms"]})
    _hide_uncommitted_rows(db)
    with _by_indexes(db):
        ready = db.execute(statements.READY, {"name": topic, "count": BATCH_ROWS}).all()
    rows, size = [], 0
    for row in starmap(Row, ready):
        rows.append(row)
        if (size := size + row.size) >= BATCH_BYTES:
            break
    has_more = len(overdue) == WAKE_ROWS or len(ready) == BATCH_ROWS or len(rows) < len(ready)
    return _with_bodies(db, rows), has_more


def _hide_uncommitted_rows(db: sa.Connection) -> None:
    """Protect the next query; in MySQL, autocommit keeps the level of the engine or server."""
    if db.dialect.name in MYSQL and db.get_isolation_level() == "READ UNCOMMITTED":
        db.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")


@contextmanager
def _by_indexes(db: sa.Connection) -> Iterator[None]:
    """Set PostgreSQL's planner for one transaction, because others may share the session."""
    if db.dialect.name != "postgresql":
        yield
        return
    db.exec_driver_sql("BEGIN")
    try:
        db.execute(statements.USE_INDEXES)
        yield
        db.exec_driver_sql("COMMIT")
    except BaseException:
        db.invalidate()  # the pool does not know this transaction
        raise


def _with_bodies(db: sa.Connection, rows: list[Row]) -> list[Row]:
    """Read the large bodies; leave out the rows that were deleted meanwhile."""
    large = {row.msg_id: row for row in rows if row.size > statements.INLINE_BYTES}
    for names in _named([*large.values()]):
        for msg_id, body in db.execute(statements.BODIES, names):
            large.pop(msg_id).body = body
    return [row for row in rows if row.msg_id not in large] if large else rows


def settle(db: sa.Connection, sent: Sequence[Row], failed: Sequence[tuple[Row, str]]) -> None:
    """Delete the rows that were sent, and let those with an error wait."""
    for names in _named(sent):
        db.execute(statements.DELETE, names)
    alike = defaultdict[tuple[str, int], list[Row]](list)
    for row, error in failed:
        alike[error, min(1000 << min(row.attempts, 10), MAX_BACKOFF_MS)].append(row)
    for (error, backoff_ms), rows in alike.items():
        change = {"error": error, "wake_ms": wall_ms() + backoff_ms}
        for names in _named(rows):
            db.execute(statements.POSTPONE, names | change)


def _named(rows: Sequence[Row]) -> Iterator[Values]:
    for some in batched(rows, _LIST_ROWS, strict=False):
        yield {"ids": [row.id for row in some], "msg_ids": [row.msg_id for row in some]}
