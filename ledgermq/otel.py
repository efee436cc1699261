"""Traces and metrics for OpenTelemetry; install the extra `ledgermq[otel]`.

    from ledgermq import Consumer, Producer
    from ledgermq.otel import OpenTelemetry

    telemetry = OpenTelemetry()
    producer = Producer("shop", hooks=[telemetry])
    consumer = Consumer("stock", "Orders", hooks=[telemetry])

The span of a handler continues the trace of the send, whose context travels in the properties of
the message. Names follow OpenTelemetry's conventions for messaging.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from time import perf_counter

from opentelemetry import metrics, propagate, trace, version

from ledgermq import __version__
from ledgermq.client.hooks import Hooks
from ledgermq.remoting.message import MessageExt

__all__ = ["OpenTelemetry"]

_NAME = "ledgermq"
# The SDK's default bounds suit milliseconds. These are the conventions' bounds, with further ones
# for quick sends and long tasks.
_BOUNDS_S = (
    *(0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75),
    *(1, 2.5, 5, 7.5, 10, 25, 50, 100, 250, 1000),
)


class OpenTelemetry(Hooks):
    """Hooks that make a span of each send and each handler, and count and time them.

    Args:
        tracer_provider, meter_provider: by default the global ones.
    """

    def __init__(
        self,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
    ) -> None:
        self._tracer = trace.get_tracer(_NAME, __version__, tracer_provider)
        meter = metrics.get_meter(_NAME, __version__, meter_provider)
        self._send_s = _durations(meter, "messaging.client.operation.duration")
        self._process_s = _durations(meter, "messaging.process.duration")
        self._sent = meter.create_counter("messaging.client.sent.messages", "{message}")
        self._consumed = meter.create_counter("messaging.client.consumed.messages", "{message}")

    @contextmanager
    def sending(self, topic: str, properties: dict[str, str], count: int) -> Iterator[None]:
        """Put the context of the span into the properties."""
        attributes = _attributes("send", topic)
        batch = {"messaging.batch.message_count": count} if count > 1 else {}
        with (
            self._tracer.start_as_current_span(
                f"send {topic}", kind=trace.SpanKind.PRODUCER, attributes=attributes | batch
            ),
            _measured(self._send_s, self._sent, attributes, count),
        ):
            propagate.inject(properties)
            yield

    @contextmanager
    def handling(self, group: str, message: MessageExt) -> Iterator[None]:
        """Continue the trace whose context is in the properties."""
        attributes = _attributes("process", message.topic)
        attributes["messaging.consumer.group.name"] = group
        with (
            self._tracer.start_as_current_span(
                f"process {message.topic}",
                context=propagate.extract(message.properties),
                kind=trace.SpanKind.CONSUMER,
                attributes={**attributes, "messaging.message.id": message.msg_id},
            ),
            _measured(self._process_s, self._consumed, attributes, 1),
        ):
            yield


def _durations(meter: metrics.Meter, name: str) -> metrics.Histogram:
    """Before OpenTelemetry 1.32, only a view of the application can set the bounds.

    1.30 and 1.31 take advice, but may apply it to the application's histograms instead. Each SDK
    requires the API of its own version.
    """
    if tuple(map(int, version.__version__.split(".")[:2])) < (1, 32):
        return meter.create_histogram(name, "s")
    return meter.create_histogram(name, "s", explicit_bucket_boundaries_advisory=_BOUNDS_S)


def _attributes(operation: str, topic: str) -> dict[str, str | int]:
    return {
        "messaging.system": "rocketmq",
        "messaging.operation.name": operation,
        "messaging.destination.name": topic,
    }


@contextmanager
def _measured(
    duration: metrics.Histogram,
    counter: metrics.Counter,
    attributes: dict[str, str | int],
    count: int,
) -> Iterator[None]:
    start_s = perf_counter()
    error: dict[str, str | int] = {}
    try:
        yield
    except BaseException as e:
        error["error.type"] = type(e).__qualname__
        raise
    finally:
        duration.record(perf_counter() - start_s, attributes | error)
        counter.add(count, attributes | error)
