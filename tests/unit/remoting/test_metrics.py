"""Many who ask for `/metrics` at once, or never read it, cost a server little."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from prometheus_client.parser import text_string_to_metric_families

from ledgermq.base.config.values import Secret
from ledgermq.process import http_server, metrics
from ledgermq.process.metrics import Figures, MetricsServer
from tests.support import free_ports, until

GET = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"


class Served:
    """A server whose figures are complete when `is_ready` is set."""

    def __init__(self) -> None:
        self.collected = 0
        self.is_ready = asyncio.Event()
        # More than the kernel buffers of both sockets hold.
        self.samples = [({"name": f"{n}" * 1000}, n) for n in range(4000)]
        self.server = MetricsServer(self.collect)
        [self.port] = free_ports(1)

    async def collect(self) -> Figures:
        self.collected += 1
        await self.is_ready.wait()
        figures = Figures()
        figures.gauge("rows", "Long rows", self.samples)
        return figures

    async def ask(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(GET)
        return reader, writer


@pytest.fixture
async def served() -> AsyncIterator[Served]:
    made = Served()
    await made.server.start("127.0.0.1", made.port)
    yield made
    await made.server.close()


@pytest.mark.thorough
async def test_all_who_ask_at_the_same_time_get_one_text(served: Served) -> None:
    clients = [await served.ask() for _ in range(20)]
    await until(lambda: len(served.server._connections) == 20)
    served.is_ready.set()
    for reader, writer in clients:
        assert (await reader.read()).startswith(b"HTTP/1.1 200 OK")
        writer.close()
    assert served.collected <= 2, "one for the first, one for those who came later"


@pytest.mark.parametrize(
    ("header", "status"),
    [("", 401), ("Authorization: Bearer t", 401), ("X-Authorization: Bearer token", 401),
     ("Authorization: Bearer token", 200), ("authorization:bearer token", 200)],
)  # fmt: skip
async def test_a_token_closes_the_metrics(served: Served, header: str, status: int) -> None:
    served.server._token, served.samples = Secret("token"), []
    served.is_ready.set()
    reader, writer = await asyncio.open_connection("127.0.0.1", served.port)
    writer.write(f"GET /metrics HTTP/1.1\r\n{header}\r\n\r\n".encode())
    assert (await reader.read()).startswith(b"HTTP/1.1 %d" % status)
    assert served.collected == (status == 200)
    writer.close()


async def test_who_never_reads_is_disconnected(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "_REQUEST_S", 0.5)
    served.is_ready.set()
    reader, writer = await served.ask()
    writer.transport.pause_reading()  # type: ignore[attr-defined]
    await until(lambda: served.collected == 1)
    await until(lambda: not served.server._connections, what="the end of the connection")
    writer.transport.resume_reading()  # type: ignore[attr-defined]
    assert len(await reader.read()) < sum(len(labels["name"]) for labels, _ in served.samples)
    writer.close()


def test_long_labels_are_shortened_and_stay_distinct() -> None:
    figures = Figures()
    figures.gauge("clients", "Clients", [({"language": "x" * 9999 + end}, 1) for end in "ab"])
    lines = b"".join(metrics._lines(figures)).splitlines()[2:]
    assert [len(line) < 300 for line in set(lines)] == [True, True]


async def test_prometheus_reads_any_labels_and_values() -> None:
    figures = Figures(common="c")
    labels = {"plain": "T", "marks": 'a"b\\n\nc\\'}
    figures.counter("things_total", "Things", iter([(labels, 12345678)]))
    figures.gauge("share", "A share", 0.25)
    text = b"".join(metrics._lines(figures)).decode()
    found = {s.name: s for family in text_string_to_metric_families(text) for s in family.samples}
    assert found["things_total"].labels == {"common": "c", **labels}
    assert (found["things_total"].value, found["share"].value) == (12345678, 0.25)
