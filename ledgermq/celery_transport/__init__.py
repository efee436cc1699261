"""The transport of Kombu and Celery; programs import `ledgermq.celery`."""
