"""Alembic generates the outbox's migration."""

import pytest
import sqlalchemy as sa

from .conftest import TABLES


@pytest.mark.slow
def test_a_migration_of_alembic_leaves_no_difference(db):
    from alembic import autogenerate
    from alembic.migration import MigrationContext
    from alembic.operations import Operations
    from sqlalchemy.dialects import mysql

    TABLES.drop_all(db.engine)
    with db.engine.begin() as connection:
        context = MigrationContext.configure(connection)
        steps = autogenerate.produce_migrations(context, TABLES).upgrade_ops
        code = autogenerate.render_python_code(steps)
        exec(f"if 1:\n    {code}", {"op": Operations(context), "sa": sa, "mysql": mysql})
        assert autogenerate.compare_metadata(context, TABLES) == []
