"""Creates the outbox's tables, from the definition that Alembic gets too."""

from typing import Any, ClassVar

from django.db import migrations, router
from django.db.migrations.operations.base import Operation

from ledgermq.client.outbox.sql.schema import LEASE, ROWS, definition
from ledgermq.django.fields import fields_of, options_of


class CreateTables(Operation):
    """Unlike the models, this has the indexes and the collation. `sqlmigrate` shows its SQL."""

    def state_forwards(self, app_label: str, state: Any) -> None:
        """Add the models."""
        for name, table in ("OutboxRow", ROWS), ("OutboxLease", LEASE):
            model = migrations.CreateModel(name, [*fields_of(table).items()], options_of(table))
            model.state_forwards(app_label, state)

    def database_forwards(self, app_label: str, schema_editor: Any, *_: Any) -> None:
        """Create the tables."""
        _execute(app_label, schema_editor, drop=False)

    def database_backwards(self, app_label: str, schema_editor: Any, *_: Any) -> None:
        """Drop the tables."""
        _execute(app_label, schema_editor, drop=True)

    def describe(self) -> str:
        """Return the text for `migrate --plan`."""
        return "Create the tables of the outbox"


def _execute(app_label: str, editor: Any, *, drop: bool) -> None:
    if router.allow_migrate(editor.connection.alias, app_label):
        for statement in definition(editor.connection.vendor, drop=drop):
            editor.execute(statement, None)


class Migration(migrations.Migration):
    """The first version of the tables."""

    initial = True
    operations: ClassVar = [CreateTables()]
