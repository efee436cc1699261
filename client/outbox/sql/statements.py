"""Every statement of the outbox, for all databases.

Each one reads or locks only the rows that it needs, whatever the size of the table.
"""

from typing import Any

import sqlalchemy as sa

from .schema import LEASE, MYSQL, ROWS

# Larger bodies take a second query, so that the size of a batch can be limited first.
INLINE_BYTES = 8192

_ROW, _LEASE, _HOLDER = ROWS.c, LEASE.c, ROWS.alias("holder").c
_ZERO, _ONE = sa.literal_column("0", sa.Integer), sa.literal_column("1", sa.Integer)
_THE_LEASE = _LEASE.id == _ONE


def _given(name: str) -> sa.BindParameter[Any]:
    return sa.bindparam(name)


def _by_primary_key[Write: (sa.Update, sa.Delete)](write: Write) -> Write:
    """Through another index or a scan, InnoDB locks gaps, and waits for uncommitted inserts."""
    for dialect in MYSQL:
        write = write.with_hint("FORCE INDEX (PRIMARY)", dialect_name=dialect)
        if isinstance(write, sa.Delete):  # only the form for several tables takes a hint
            write = write.prefix_with(ROWS.name, dialect=dialect)
    return write


# --- in the application's transaction -------------------------------------------------------------

INSERT = ROWS.insert().inline().values({c: _given(c.name) for c in _ROW if c is not _ROW.id})
_IS_WANTED = _ROW.msg_id == _given("wanted")
FIND_WAITING = sa.select(_ROW.id).where(_ROW.held_lane == _given("held"), _IS_WANTED)
CANCEL = _by_primary_key(ROWS.delete()).where(
    _ROW.id == _given("number"), _IS_WANTED, _ROW.wake_ms > _ZERO, _ROW.attempts == _ZERO
)

# --- monitoring -----------------------------------------------------------------------------------

STATE = sa.select(
    sa.select(sa.func.min(_ROW.due_ms)).scalar_subquery().label("due_ms"),
    sa.select(_LEASE.until_ms).where(_THE_LEASE).scalar_subquery().label("until_ms"),
)

# --- the lease ------------------------------------------------------------------------------------

READ_LEASE = sa.select(_LEASE.owner, _LEASE.until_ms).where(_THE_LEASE)
CREATE_LEASE = LEASE.insert().values(id=1)
CHANGE_LEASE = LEASE.update().where(
    _THE_LEASE, _LEASE.owner == _given("old_owner"), _LEASE.until_ms == _given("old_until_ms")
)

# --- the sender -----------------------------------------------------------------------------------

_IN_TOPIC = _ROW.topic == _given("name")
_IS_OVERDUE = sa.and_(_ROW.wake_ms > _ZERO, _ROW.wake_ms <= _given("now_ms"))
_IS_LISTED = _ROW.id.in_(_given("ids"))
# An id alone could name a newer row: SQLite reuses ids, and so does a promoted replica.
_IS_NAMED = sa.and_(_IS_LISTED, _ROW.msg_id.in_(_given("msg_ids")))

NEXT_TOPIC = (
    sa.select(_ROW.topic, _ROW.wake_ms)
    .where(_ROW.topic > _given("after"))
    .order_by(_ROW.topic, _ROW.wake_ms)
    .limit(_ONE)
)
# It skips a row that an open transaction has cancelled.
OVERDUE = (
    sa.select(_ROW.id)
    .where(_IN_TOPIC, _IS_OVERDUE)
    .order_by(_ROW.wake_ms, _ROW.id)
    .limit(sa.bindparam("count", type_=sa.Integer, literal_execute=True))
    .with_for_update(skip_locked=True)
)
WAKE = (
    _by_primary_key(ROWS.update()).where(_IS_LISTED, _IS_OVERDUE).values(wake_ms=0, held_lane=None)
)
# NOT EXISTS could become a join that reads the whole table.
_holder = sa.select(_ONE).where(_HOLDER.held_lane == _ROW.lane).limit(_ONE)
_IS_FREE = _holder.scalar_subquery().is_(None)
# As a range, the condition keeps the database from scanning all topics by the primary key.
_IS_AWAKE = _ROW.wake_ms <= _ZERO
READY = (
    sa.select(
        *(_ROW.id, _ROW.msg_id, _ROW.queue, _ROW.lane, _ROW.attempts, _ROW.flag, _ROW.size),
        _ROW.properties,
        sa.case((_ROW.size <= INLINE_BYTES, _ROW.body)),
    )
    .where(_IN_TOPIC, _IS_AWAKE, _IS_FREE)
    .order_by(_ROW.wake_ms, _ROW.id)
    .limit(sa.bindparam("count", type_=sa.Integer, literal_execute=True))
)
# PostgreSQL has no hints, and its statistics lag behind a backlog. It would sort the whole backlog
# for each batch, or spend a second on compiling the query.
USE_INDEXES = sa.select(
    *(sa.func.set_config(name, "off", True) for name in ("enable_sort", "enable_seqscan", "jit"))
)
BODIES = sa.select(_ROW.msg_id, _ROW.body).where(_IS_NAMED)
DELETE = _by_primary_key(ROWS.delete()).where(_IS_NAMED)
POSTPONE = (
    _by_primary_key(ROWS.update())
    .where(_IS_NAMED)
    .values(held_lane=_ROW.lane, attempts=_ROW.attempts + 1)
)
