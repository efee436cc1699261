"""`migrate` gives the account a statement timeout in the shop's database.

PgBouncer refuses a timeout among the options of a connection, and lends each transaction another
session. So the timeout is stored in PostgreSQL, which applies it to every new session.
"""

from django.apps import AppConfig
from django.db import connection
from django.db.models.signals import post_migrate


class ShopConfig(AppConfig):
    """Django finds this class by itself."""

    name = "shop"

    def ready(self) -> None:
        """Run once in each process, when the models are loaded."""
        post_migrate.connect(store_statement_timeout, sender=self)


def store_statement_timeout(**_: object) -> None:
    """Set the timeout for later sessions, and for this one, which a pool keeps open."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT quote_ident(current_database())")
        [database] = cursor.fetchone()
        cursor.execute(
            f"ALTER ROLE CURRENT_USER IN DATABASE {database} SET statement_timeout = '30s';"
            " SET statement_timeout = '30s'"
        )
