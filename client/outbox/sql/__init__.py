"""The outbox's SQL, in SQLAlchemy Core."""

try:
    import sqlalchemy  # noqa: F401
except ModuleNotFoundError as e:
    if e.name != "sqlalchemy":
        raise
    message = "The outbox needs SQLAlchemy. Install it: pip install 'ledgermq[outbox]'"
    raise ModuleNotFoundError(message, name="sqlalchemy") from None
