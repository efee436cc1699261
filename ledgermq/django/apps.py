"""The app's configuration."""

from django.apps import AppConfig


class OutboxConfig(AppConfig):
    """The default label would be "django"."""

    name = "ledgermq.django"
    label = "ledgermq"
