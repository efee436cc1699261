"""The two tables; docs/internals/formats.md, "The outbox", describes their columns."""

from functools import partial

import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from ledgermq.client.outgoing import MAX_TOPIC_CHARS

MYSQL = "mysql", "mariadb"


def add_tables(metadata: sa.MetaData) -> tuple[sa.Table, sa.Table]:
    """Return the tables of the rows and of the lease, in the connection's default schema."""
    if "ledgermq_outbox" in metadata.tables:
        return metadata.tables["ledgermq_outbox"], metadata.tables["ledgermq_outbox_lease"]
    column = partial(sa.Column, nullable=False)
    blob = sa.LargeBinary().with_variant(mysql.LONGBLOB(), *MYSQL)
    # MySQL's default collation would take "Orders" and "orders" for one topic.
    exact = mysql.VARCHAR(MAX_TOPIC_CHARS, charset="ascii", collation="ascii_bin")
    rows = sa.Table(
        "ledgermq_outbox",
        metadata,
        column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
        column("msg_id", sa.String(32)),
        column("topic", sa.String(MAX_TOPIC_CHARS).with_variant(exact, *MYSQL)),
        sa.Column("queue", sa.Text),
        column("lane", sa.BigInteger),
        sa.Column("held_lane", sa.BigInteger),
        column("due_ms", sa.BigInteger),
        column("wake_ms", sa.BigInteger),
        column("attempts", sa.Integer),
        sa.Column("error", sa.Text),
        column("flag", sa.Integer),
        column("size", sa.Integer),
        column("properties", blob),
        column("body", blob),
        sa.Index("ledgermq_outbox_next", "topic", "wake_ms", "id"),
        sa.Index("ledgermq_outbox_held", "held_lane"),
        sa.Index("ledgermq_outbox_due", "due_ms"),
        schema=sa.BLANK_SCHEMA,
        mysql_engine="InnoDB",
        mariadb_engine="InnoDB",
    )
    lease = sa.Table(
        "ledgermq_outbox_lease",
        metadata,
        column("id", sa.Integer, primary_key=True, autoincrement=False),
        column("owner", sa.String(32)),
        column("until_ms", sa.BigInteger),
        schema=sa.BLANK_SCHEMA,
        mysql_engine="InnoDB",
        mariadb_engine="InnoDB",
    )
    return rows, lease


ROWS, LEASE = add_tables(sa.MetaData())


def definition(vendor: str, *, drop: bool) -> list[str]:
    """Return the statements that create or drop the tables in a kind of database."""
    found: list[str] = []
    dialect = sa.make_url(f"{vendor}://").get_dialect()()
    engine = sa.create_mock_engine(
        f"{vendor}://", lambda ddl, *_: found.append(str(ddl.compile(dialect=dialect)).strip())
    )
    (ROWS.metadata.drop_all if drop else ROWS.metadata.create_all)(engine, checkfirst=False)
    return found
