"""`mqadmin benchmark`: send or consume as fast as possible, and measure.

Options and lines: the scripts benchmark/producer.sh and consumer.sh of RocketMQ 4.9.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from ledgermq.admin import output
from ledgermq.admin.chart import rate_chart
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.duration import Duration
from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather, start_task
from ledgermq.client.errors import AdminError
from ledgermq.remoting.names import BENCHMARK_TOPIC

_SHARES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p999": 0.999, "max": 1.0}
_STEPS_PER_MS = 10


@dataclass(slots=True)
class Measures:
    """Counts messages and their times.

    Attributes:
        times: number of messages by time, in tenths of a ms.
        rates: messages per second in each interval that has ended.
        failed: sends that failed.
    """

    times: Counter[int] = field(default_factory=Counter)
    rates: list[float] = field(default_factory=list)
    failed: int = 0
    _recent: Counter[int] = field(default_factory=Counter)
    _since_s: float = field(default_factory=time.monotonic)

    def add(self, ms: float) -> None:
        """Count a message that took so long."""
        self._recent[round(max(ms, 0.0) * _STEPS_PER_MS)] += 1

    @property
    def has_recent(self) -> bool:
        """Whether there are messages since the last interval."""
        return bool(self._recent)

    def end_interval(self) -> tuple[float, float, float]:
        """Return messages per second, mean and longest time in ms since the last call."""
        recent, self._recent = self._recent, Counter()
        now_s = time.monotonic()
        rate = recent.total() / max(now_s - self._since_s, 1e-9)
        self._since_s = now_s
        self.times += recent
        self.rates.append(rate)
        return rate, mean_ms(recent), max(recent, default=0) / _STEPS_PER_MS

    def percentiles(self) -> dict[str, float]:
        """Return the times in ms that the usual shares of messages do not exceed."""
        found: dict[str, float] = {}
        count, seen = self.times.total(), 0
        for step in sorted(self.times):
            seen += self.times[step]
            for name, share in _SHARES.items():
                if seen >= share * count:
                    found.setdefault(name, step / _STEPS_PER_MS)
        return found


def mean_ms(times: Counter[int]) -> float:
    """Return the mean of times that are counted in tenths of a ms; 0 for none."""
    total = sum(step * count for step, count in times.items())
    return total / max(times.total(), 1) / _STEPS_PER_MS


@subcommand(
    "benchmark",
    help_text="Send or consume as fast as possible, and show rate and times. Ctrl-C ends it. A new"
    " consumer gets what is sent meanwhile, so start it first.",
    examples="""
        mqadmin benchmark -n 127.0.0.1:9876 producer --duration 30 --chart rate.svg
        mqadmin benchmark -n 127.0.0.1:9876 producer -t TopicTest -w 32 -s 1024
        mqadmin benchmark -n 127.0.0.1:9876 consumer -t TopicTest
    """,
    modifies=True,
)
@click.argument("role", type=click.Choice(["producer", "consumer"]))
@click.option("-t", "--topic", default=BENCHMARK_TOPIC, show_default=True, help="Topic name.")
@click.option(
    "-w", "--threadCount", "tasks", type=click.IntRange(1), default=64, help="Messages at a time."
)
@click.option("-s", "--messageSize", "size", type=click.IntRange(1), default=128, help="Bytes.")
@click.option("-k", "--keyEnable", "with_key", type=bool, default=False, help="true: with keys.")
@click.option("-l", "--tagCount", "tags", type=click.IntRange(0), default=0, help="Number of tags.")
@click.option(
    "-q", "--messageQuantity", "quantity", type=click.IntRange(0), default=0, help="0: no limit."
)
@click.option(
    "-g", "--group", default="benchmark_consumer", show_default=True, help="Consumer group."
)
@click.option("--duration", "duration_s", type=Duration(0.1), help="How long it runs.")
@click.option(
    "--interval",
    "interval_s",
    type=Duration(0.1),
    default=1,
    help="The time between two lines of output.",
)
@click.option("--chart", type=click.Path(dir_okay=False, path_type=Path), help="Write an SVG file.")
async def benchmark(
    common: CommonOptions,
    role: str,
    duration_s: float | None,
    interval_s: float,
    chart: Path | None,
    **options: Any,
) -> None:
    """Run the load, print a line for each interval, then the sums."""
    measures = Measures()

    def end_interval() -> None:
        rate, mean, longest = measures.end_interval()
        if not common.as_json:
            output.print_line(_line(role, rate, mean, longest, measures.failed))

    load = _produce if role == "producer" else _consume
    where = ";".join(common.name_servers)
    interrupted = None
    try:
        await _run(load(where, measures, **options), duration_s, interval_s, end_interval)
    except asyncio.CancelledError as e:  # Ctrl-C
        interrupted = e
    if measures.has_recent:
        end_interval()
    _show_sums(common, role, measures)
    if chart is not None:
        _write(chart, rate_chart(f"{role}, {options['topic']}", measures.rates, interval_s))
    if interrupted is not None:
        raise interrupted


async def _run(
    load: Coroutine[Any, Any, None],
    duration_s: float | None,
    interval_s: float,
    end_interval: Callable[[], None],
) -> None:
    """Run the load until it ends, or for so long."""

    async def report() -> None:
        while True:
            await asyncio.sleep(interval_s)
            end_interval()

    reporting = start_task(report())
    try:
        async with asyncio.timeout(duration_s):
            await load
    except TimeoutError:
        pass
    finally:
        reporting.cancel()


async def _produce(
    where: str,
    measures: Measures,
    *,
    topic: str,
    tasks: int,
    size: int,
    with_key: bool,
    tags: int,
    quantity: int,
    group: str,
) -> None:
    from ledgermq.client.producer.producer import Producer  # noqa: PLC0415 (slow to import)

    del group
    body, sent = b"a" * size, 0

    async def send_one(producer: Producer) -> None:
        nonlocal sent
        sent += 1
        keys, tag = [str(sent)] if with_key else [], f"tag{sent % tags}" if tags else ""
        start = time.perf_counter()
        await producer.send(topic, body, keys=keys, tag=tag)
        measures.add((time.perf_counter() - start) * 1000)

    async def send_all(producer: Producer) -> None:
        while not quantity or sent < quantity:
            try:
                await send_one(producer)
            except LedgerMQError:
                measures.failed += 1

    async with Producer("benchmark_producer", where) as producer:
        await send_one(producer)  # creates the topic; an error ends the benchmark
        await gather(*(send_all(producer) for _ in range(tasks)))


async def _consume(
    where: str, measures: Measures, *, topic: str, group: str, quantity: int, **_: Any
) -> None:
    from ledgermq.client.consumer.push_consumer import Consumer  # noqa: PLC0415 (slow to import)

    count = 0
    async with Consumer(group, topic, where, start="latest") as consumer:
        async for message in consumer:
            measures.add(wall_ms() - message.born_timestamp_ms)
            count += 1
            if count == quantity:
                return


def _line(role: str, rate: float, mean: float, longest: float, failed: int) -> str:
    now = f"{datetime.now().astimezone():%Y-%m-%d %H:%M:%S}"
    if role == "producer":
        return (
            f"Current Time: {now} | Send TPS: {rate:.0f} | Max RT(ms): {longest:.0f}"
            f" | Average RT(ms): {mean:7.3f} | Send Failed: {failed}"
        )
    return (
        f"Current Time: {now} | TPS: {rate:.0f} | AVG(B2C) RT(ms): {mean:7.3f}"
        f" | MAX(B2C) RT(ms): {longest:.0f}"
    )


def _show_sums(common: CommonOptions, role: str, measures: Measures) -> None:
    total, percentiles = measures.times.total(), measures.percentiles()
    if common.as_json:
        output.show_json(
            {
                "role": role,
                "messages": total,
                "failed": measures.failed,
                "rates": [round(rate, 1) for rate in measures.rates],
                "meanMs": round(mean_ms(measures.times), 3),
                "percentilesMs": percentiles,
            }
        )
        return
    times = ", ".join(f"{name} {ms:.1f}" for name, ms in percentiles.items())
    output.print_line(f"[Complete] Total: {total} | Failed: {measures.failed} | RT(ms): {times}")


def _write(path: Path, text: str) -> None:
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as e:
        raise AdminError(f"{path} cannot be written: {e.strerror}", "Choose another file") from e
