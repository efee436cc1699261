"""The metrics of consumer groups for Prometheus: their lag in time, and their state.

Names and labels of the two latencies: BrokerMetricsManager and ConsumerLagCalculator of RocketMQ.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.state import topics
from ledgermq.process.metrics import Figures, Sample
from ledgermq.remoting.bodies.health import GroupReport

from .queues import Reading
from .watch import ConsumerWatch

# Consumer group, topic, whether the row is for the topic's retries, and the two latencies.
_Row = tuple[str, str, bool, int, int]
_LATENCIES = (
    ("lag", "Age of the oldest message that a consumer group has not finished, ms"),
    ("queueing", "Age of the oldest message that no consumer has pulled or popped, ms"),
)


async def add_consumer_groups(figures: Figures, config: BrokerConfig, watch: ConsumerWatch) -> None:
    """Add the metrics; none while a new leader recovers the popped messages."""
    with suppress(PeerError):
        reports = await watch.reports()
        await watch.queues.count_pops()
        rows = [
            await _row(watch, group, reading)
            for group in reports
            if watch.is_watched(group)
            for reading in watch.queues.readings(group)
            if not topics.is_retry(reading.origin)
        ]
        for column, (kind, meaning) in enumerate(_LATENCIES):
            name = f"rocketmq_consumer_{kind}_latency"
            # RocketMQ 5.2 to 5.3.3 append the unit, 5.1 does not.
            for spelling in (f"{name}_milliseconds", name):
                figures.gauge(spelling, meaning, _latencies(rows, column, config))
        figures.gauge(
            "ledgermq_consumer_group_state",
            "1 for the state of a consumer group, once for each cause of its problems",
            _states(reports),
        )


async def _row(watch: ConsumerWatch, group: str, reading: Reading) -> _Row:
    """Read the store times from the log, so that they need no history."""
    lag_ms = queueing_ms = 0
    now = watch.now()
    for queue in await watch.queues.measure(group, reading):
        age_ms = now.age_ms((await watch.queues.message(queue.place, queue.head)).stored_ms)
        lag_ms = max(lag_ms, age_ms)
        if queue.head < queue.fetched < queue.end:
            age_ms = now.age_ms((await watch.queues.message(queue.place, queue.fetched)).stored_ms)
        if queue.fetched < queue.end:
            queueing_ms = max(queueing_ms, age_ms)
    return group, reading.origin, reading.origin != reading.topic, lag_ms, queueing_ms


def _latencies(rows: list[_Row], column: int, config: BrokerConfig) -> Iterator[Sample]:
    for group, topic, is_retry, *values in rows:
        labels = {
            "topic": topic,
            "is_system": str(topics.is_system(topic, config)).lower(),
            "consumer_group": group,
            "is_retry": str(is_retry).lower(),
        }
        yield labels, values[column]


def _states(reports: Mapping[str, GroupReport]) -> Iterator[Sample]:
    for group, report in reports.items():
        for kind in dict.fromkeys(cause.kind for cause in report.causes) or [""]:
            yield {"consumer_group": group, "state": report.state, "cause": kind}, 1
