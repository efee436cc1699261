"""The transactional outbox: a send is an insert, and a sender moves the rows to the brokers.

Only `sql` imports SQLAlchemy at its top, so the public names exist without the extra.
"""
