"""The outbox for Django; install the extra `ledgermq[outbox]`.

    INSTALLED_APPS = ["ledgermq.django", ...]

`manage.py migrate` then creates the outbox's tables, and `manage.py send_outbox GROUP` runs a
sender. docs/outbox.md is the guide.
"""
