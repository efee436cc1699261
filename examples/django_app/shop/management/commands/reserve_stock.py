"""The worker: `python manage.py reserve_stock`."""

from argparse import ArgumentParser

from django.core.management.base import BaseCommand
from opentelemetry.exporter.prometheus import PrometheusMetricReader
from opentelemetry.metrics import set_meter_provider
from opentelemetry.sdk.metrics import MeterProvider
from prometheus_client import start_http_server

from ...stock import handler, new_consumer


class Command(BaseCommand):
    """Consumes orders until SIGINT or SIGTERM."""

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the options."""
        parser.add_argument("--metrics-port", type=int, help="Serve Prometheus metrics here.")

    def handle(self, *_: object, metrics_port: int | None, **__: object) -> None:
        """Run the worker."""
        if metrics_port:
            set_meter_provider(MeterProvider([PrometheusMetricReader()]))
            start_http_server(metrics_port, "127.0.0.1")
        new_consumer().serve(handler)
