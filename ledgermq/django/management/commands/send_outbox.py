"""`manage.py send_outbox GROUP` runs an `OutboxSender`."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections
from prometheus_client import start_http_server

from ledgermq import ClientError, sync


class Command(BaseCommand):
    """It needs neither the database nor the brokers to start."""

    help = (
        "Sends the outbox's messages to the brokers, until SIGINT or SIGTERM. NAMESRV_ADDR or"
        " LEDGERMQ_PROFILE names the cluster."
    )
    # Some checks of models query the database.
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the options."""
        add = parser.add_argument
        add("group", help="The producer group, for example the name of your application.")
        add("--database", default=DEFAULT_DB_ALIAS, choices=tuple(connections), help="Its alias.")
        add("--metrics-port", type=int, help="Serve Prometheus metrics on this port.")
        add("--metrics-host", default="127.0.0.1", help="Their address; 127.0.0.1 by default.")

    def handle(self, *_: object, **options: Any) -> None:
        """Run the sender."""
        try:
            sender = sync.OutboxSender(options["group"], connections[options["database"]])
        except ClientError as e:
            raise CommandError(e) from e
        if port := options["metrics_port"]:
            try:
                start_http_server(port, options["metrics_host"])
            except (OSError, OverflowError) as e:
                raise CommandError(
                    f"Cannot serve metrics: {e}. Give another --metrics-port."
                ) from e
        self.stdout.write("Sending the outbox's messages. Stop with Ctrl-C.")
        self.stdout.flush()
        sender.serve()
