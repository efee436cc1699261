"""Django's fields for the outbox's columns, which are defined only once, in SQLAlchemy."""

from typing import Any

from django.db import models

_FIELDS = {
    "BigInteger": models.BigIntegerField,
    "Integer": models.IntegerField,
    "LargeBinary": models.BinaryField,
    "String": models.CharField,
    "Text": models.TextField,
}


def fields_of(table: Any) -> dict[str, Any]:
    """Return a new field for each column."""
    found = {}
    for column in table.columns:
        is_automatic = column is table.autoincrement_column
        kind = models.BigAutoField if is_automatic else _FIELDS[type(column.type).__name__]
        length = getattr(column.type, "length", None)
        is_key = column.primary_key
        found[column.name] = kind(
            primary_key=is_key, serialize=not is_key, null=column.nullable, max_length=length
        )
    return found


def options_of(table: Any) -> dict[str, Any]:
    """Return the options of a table's model."""
    return {"db_table": table.name, "default_permissions": ()}
