"""The outbox's tables, for the migrations of an application."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import sqlalchemy as sa

type MetaData = sa.MetaData
type Tables = tuple[sa.Table, sa.Table]


def outbox_tables(metadata: MetaData) -> Tables:
    """Add the outbox's two tables to SQLAlchemy's metadata, for Alembic or `create_all`.

    Example:
        outbox_tables(Base.metadata)

    Returns:
        The table of the messages, and that of the senders' lease.
    """
    from .sql.schema import add_tables  # noqa: PLC0415 (needs the extra)

    return add_tables(metadata)
