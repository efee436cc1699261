"""The metrics of consumer groups for Prometheus: their backlog in messages and in time, and state.

Names and labels of the backlog: BrokerMetricsManager and ConsumerLagCalculator of RocketMQ.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import filterfalse
from typing import Final

from msgspec import Struct

from ledgermq.base import budget
from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.state import topics
from ledgermq.process.metrics import Figures, Sample
from ledgermq.remoting.bodies.health import GroupReport

from .backlog import Reading
from .messages import read_store_time
from .watch import ConsumerWatch


class _Row(Struct, gc=False):
    """The backlog of a consumer group in a topic; the ages are in ms."""

    group: str
    reading: Reading
    lag: int = 0
    in_flight: int = 0
    ready: int = 0
    lag_ms: int = 0
    queueing_ms: int = 0


_GAUGES: Final[tuple[tuple[str, str, Callable[[_Row], int]], ...]] = (
    ("lag_messages", "Messages that a consumer group has not finished", lambda r: r.lag),
    (
        "inflight_messages",
        "Of these, messages that its consumers have pulled or popped",
        lambda r: r.in_flight,
    ),
    ("ready_messages", "Of these, messages that wait for a pull or a pop", lambda r: r.ready),
    (
        "lag_latency",
        "Age of the oldest message that a consumer group has not finished, ms",
        lambda r: r.lag_ms,
    ),
    (
        "queueing_latency",
        "Age of the oldest message that no consumer has pulled or popped, ms",
        lambda r: r.queueing_ms,
    ),
)


async def add_consumer_groups(
    figures: Figures, config: BrokerConfig, watch: ConsumerWatch, reader: MessageReader
) -> None:
    """Add the metrics; no states while a new leader recovers the popped messages."""
    with suppress(PeerError):
        reports = await watch.reports()
        figures.gauge(
            "ledgermq_consumer_group_state",
            "1 for the state of a consumer group, once for each cause of its problems",
            _states(reports),
        )
        # A key is part of a message, so it is as secret.
        is_public = not (config.acl_enable or config.authentication_enabled)
        if is_public and (keys := list(_stuck_keys(reports))):
            figures.gauge(
                "ledgermq_consumer_stuck_key", "1 for each of the oldest stuck keys", keys
            )
    if removed := await watch.removed.samples():
        meaning = "Upper bound of the unread messages that retention has recently removed"
        figures.gauge("ledgermq_consumer_removed_messages", meaning, removed)
    if held := watch.holds.samples():
        meaning = "Bytes of the log that unread messages keep on a disk that will soon need room"
        figures.gauge("ledgermq_consumer_held_bytes", meaning, held)
    rows = await _Scrape(watch, reader).rows()
    for kind, meaning, value in _GAUGES:
        # RocketMQ 5.2 to 5.3.3 append the unit, 5.1 does not.
        for unit in ("_milliseconds", "") if kind.endswith("latency") else ("",):
            figures.gauge(f"rocketmq_consumer_{kind}{unit}", meaning, _samples(rows, value, config))


class _Scrape:
    """Measures all consumer groups once.

    It reads the store time of a message at most once, and not at all if the last survey knows it.
    So a backlog that does not move costs no reads.
    """

    def __init__(self, watch: ConsumerWatch, reader: MessageReader) -> None:
        self._watch = watch
        self._reader = reader
        self._stored_ms: dict[tuple[str, int, int], int] = {}

    async def rows(self) -> list[_Row]:
        backlogs, rows = self._watch.backlogs, []
        await backlogs.prepare()
        for group in filterfalse(backlogs.is_deleted, backlogs.groups()):
            rows += [await self._row(group, reading) for reading in list(backlogs.readings(group))]
            await budget.pause()
        return rows

    async def _row(self, group: str, reading: Reading) -> _Row:
        row = _Row(group, reading)
        for queue in await self._watch.backlogs.of_topic(group, reading):
            row.lag += queue.lag
            row.in_flight += queue.in_flight
            row.ready += queue.end - queue.fetched + queue.passed
            if queue.head < queue.end:
                row.lag_ms = max(row.lag_ms, await self._age_ms(group, queue.place, queue.head))
            if queue.fetched < queue.end:
                age_ms = await self._age_ms(group, queue.place, queue.fetched)
                row.queueing_ms = max(row.queueing_ms, age_ms)
        return row

    async def _age_ms(self, group: str, place: tuple[str, int], offset: int) -> int:
        key = *place, offset
        if key not in self._stored_ms:
            known_ms = self._watch.known_store_time(group, place, offset)
            self._stored_ms[key] = known_ms or await read_store_time(self._reader, *key)
        await budget.pause()
        return self._watch.now().age_ms(self._stored_ms[key])


def _samples(
    rows: Iterable[_Row], value: Callable[[_Row], int], config: BrokerConfig
) -> Iterator[Sample]:
    for row in rows:
        labels = {
            "topic": row.reading.origin,
            "is_system": str(topics.is_system(row.reading.origin, config)).lower(),
            "consumer_group": row.group,
            "is_retry": str(topics.is_retry(row.reading.topic)).lower(),
        }
        yield labels, value(row)


def _states(reports: Mapping[str, GroupReport]) -> Iterator[Sample]:
    for group, report in reports.items():
        for kind in dict.fromkeys(cause.kind for cause in report.causes) or [""]:
            yield {"consumer_group": group, "state": report.state, "cause": kind}, 1


def _stuck_keys(reports: Mapping[str, GroupReport]) -> Iterator[Sample]:
    for group, report in reports.items():
        keys = ((cause.topic, key) for cause in report.causes for key in cause.stuck_keys)
        for topic, key in dict.fromkeys(keys):
            yield {"consumer_group": group, "topic": topic, "key": key}, 1
