"""Models of the outbox's tables, so that `flush` and Django's tests empty them too."""

from typing import Any

from django.db import models

from ledgermq.client.outbox.sql.schema import LEASE, ROWS

from .fields import fields_of, options_of


def _model(name: str, table: Any) -> type:
    meta = type("Meta", (), options_of(table))
    return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields_of(table)})


OutboxRow = _model("OutboxRow", ROWS)
OutboxLease = _model("OutboxLease", LEASE)
