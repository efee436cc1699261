"""Serves the metrics of a process as `GET /metrics`, in the text format of Prometheus.

`prometheus_client` is imported with the first request, so a process without one needs no memory
for it.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from itertools import accumulate, islice
from types import SimpleNamespace
from typing import TYPE_CHECKING, NamedTuple, cast, override

from ledgermq.base import budget
from ledgermq.base.config.values import Secret
from ledgermq.base.errors import LedgerMQError, short_name
from ledgermq.base.latency import Histogram
from ledgermq.base.net.own_machine import Refusal, refuses_none
from ledgermq.base.net.tls.certificates import Certificate
from ledgermq.base.single_flight import SingleFlight

from .http_server import HttpServer, method_and_path, response
from .steps import longest_step_s

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

log = logging.getLogger(__name__)

_BEARER = re.compile(r"(?im)^authorization:[ \t]*bearer +([^\r ]+)")
# Lines per chunk: a response may have 50 MB, so it is built, kept and sent in chunks.
_LINES = 200
# Labels that only some samples have, and the value.
Sample = tuple[Mapping[str, str], float]


class Metric(NamedTuple):
    """Values of one kind; `kind` is "gauge", "counter" or "histogram".

    The samples of a histogram are its cumulative buckets; `total` is the sum of its values.
    """

    name: str
    meaning: str
    kind: str
    samples: Iterable[Sample]
    total: float = 0


class Figures:
    """The metrics of one response.

    Thousands of samples should come from a generator: it runs in chunks while the response is
    written, and other requests are served between the chunks.

    Attributes:
        common: labels that all samples have.
        metrics: in the order of the response.
    """

    def __init__(self, **common: str) -> None:
        self.common = common
        self.metrics: list[Metric] = []

    def gauge(self, name: str, meaning: str, samples: float | Iterable[Sample]) -> None:
        """Add a value that rises and falls."""
        self.metrics.append(Metric(name, meaning, "gauge", _samples(samples)))

    def counter(self, name: str, meaning: str, samples: float | Iterable[Sample]) -> None:
        """Add a total since the start; its name ends in _total."""
        self.metrics.append(Metric(name, meaning, "counter", _samples(samples)))

    def histogram(self, name: str, meaning: str, values: Histogram, **labels: str) -> None:
        """Add the distribution of all values since the start."""
        bounds = [*(str(float(bound)) for bound in values.bounds), "+Inf"]
        counts = accumulate(values.counts)
        buckets = [(labels | {"le": le}, count) for le, count in zip(bounds, counts, strict=True)]
        self.metrics.append(Metric(name, meaning, "histogram", buckets, values.total))


def _samples(samples: float | Iterable[Sample]) -> Iterable[Sample]:
    return [({}, samples)] if isinstance(samples, int | float) else samples


Collect = Callable[[], Awaitable[Figures]]


class MetricsServer(HttpServer):
    """Serves Prometheus; `collect` is called for each of its requests."""

    def __init__(
        self,
        collect: Collect,
        certificates: Callable[[], list[Certificate]] = list,
        token: Secret | None = None,
    ) -> None:
        super().__init__()
        self._token = token
        self._collect = collect
        self._certificates = certificates
        self._refusal: Refusal = refuses_none
        # Concurrent scrapes share one rendered text.
        self._texts = SingleFlight(self._make_text)

    async def start(self, host: str, port: int, refusal: Refusal = refuses_none) -> None:
        """Listen. A taken port is reported in the log: it must not keep a broker from serving."""
        self._refusal = refusal

        try:
            await self.listen(host, port)
        except OSError as e:
            log.warning(
                "no /metrics: cannot listen on port %d: %s. Choose another metricsPromExporterPort",
                port,
                e.strerror or e,
            )
        else:
            log.info("metrics: http://%s:%d/metrics", host, port)

    @override
    async def _answer(self, request: str, transport: asyncio.BaseTransport) -> list[bytes]:
        if reason := self._refusal(transport):
            return response("403 Forbidden", f"{reason}\n".encode())
        if not self._has_token(request):
            return response("401 Unauthorized", b"Send metricsToken as a bearer token\n")
        method, path = method_and_path(request)
        if path != "/metrics":
            return response("404 Not Found", b"The metrics are at /metrics\n")
        if method != "GET":
            return response("405 Method Not Allowed", b"Use GET\n")
        try:
            parts = await self._texts.run()
        except (LedgerMQError, OSError) as e:
            log.warning("no metrics for this request: %s", e)
            return response("503 Service Unavailable", f"{e}\n".encode())
        return response("200 OK", *parts)

    def _has_token(self, request: str) -> bool:
        found = _BEARER.search(request)
        given = found[1].encode("latin-1") if found else b""
        return not self._token or hmac.compare_digest(given, self._token.text.encode())

    async def _make_text(self) -> list[bytes]:
        figures = await self._collect()
        figures.gauge(
            "ledgermq_event_loop_longest_step_seconds",
            "Longest time in the last minute for which the process has served nothing new",
            round(longest_step_s(), 3),
        )
        if certificates := self._certificates():
            _add_certificates(figures, certificates)
        # In a thread, because the first import takes long.
        parts, lines = [await asyncio.to_thread(_about_process)], _lines(figures)
        while part := b"".join(islice(lines, _LINES)):
            parts.append(part)
            await budget.pause()
        return parts


def _add_certificates(figures: Figures, certificates: list[Certificate]) -> None:
    figures.gauge(
        "ledgermq_certificate_expiry_timestamp_seconds",
        "When a certificate in use expires, in seconds since 1970",
        [({"file": str(found.file)}, found.end.timestamp()) for found in certificates],
    )
    figures.gauge(
        "ledgermq_certificate_expiring",
        "1: the renewal of a certificate in use is overdue",
        [({"file": str(found.file)}, int(bool(found.warning()))) for found in certificates],
    )


def open_to_all(port: int) -> str:
    """Return a warning for a server with accounts: its metrics need no account."""
    return (
        f"accounts do not protect port {port} (metricsPromExporterPort): any host that"
        " reaches it can read metrics, with topic and group names. Set metricsToken"
    )


def _about_process() -> bytes:
    from prometheus_client import ProcessCollector, generate_latest  # noqa: PLC0415

    process = SimpleNamespace(collect=ProcessCollector(registry=None).collect)
    return generate_latest(cast("CollectorRegistry", process))


def _lines(figures: Figures) -> Iterator[bytes]:
    # `generate_latest` takes five times as long, and a broker may have 100,000 samples.
    common = _labels(figures.common)

    def line(name: str, own: Mapping[str, str], value: float) -> bytes:
        return f"{name}{{{','.join(common + _labels(own))}}} {float(value)}\n".encode()

    for name, meaning, kind, samples, total in figures.metrics:
        yield f"# HELP {name} {meaning}\n# TYPE {name} {kind}\n".encode()
        if kind != "histogram":
            yield from (line(name, *sample) for sample in samples)
            continue
        buckets = list(samples)
        yield from (line(f"{name}_bucket", *bucket) for bucket in buckets)
        labels, count = buckets[-1]
        labels = {key: text for key, text in labels.items() if key != "le"}
        yield line(f"{name}_count", labels, count)
        yield line(f"{name}_sum", labels, total)


def _labels(labels: Mapping[str, str]) -> list[str]:
    return [f'{name}="{_escaped(short_name(text))}"' for name, text in labels.items()]


def _escaped(text: str) -> str:
    if text.isalnum():  # most are; this halves the time of a long text
        return text
    return text.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")
