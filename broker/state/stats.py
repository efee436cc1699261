"""Counters of a broker: totals and rates, for the whole broker and by topic or group.

No I/O: the clock is injected. A counter is updated once per batch of messages, not per message.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from itertools import chain
from typing import Final, NamedTuple

from ledgermq.base.clock import mono_ms
from ledgermq.base.latency import Histogram
from ledgermq.remoting.names import (
    DLQ_PREFIX,
    PARCEL_TOPIC,
    RECALL_TOPIC,
    RETRY_PREFIX,
    TOOLS_GROUP,
    TRACE_TOPIC,
)

# What clients send to these topics is about other messages, or repeats them.
_NOT_FROM_USERS = (RETRY_PREFIX, DLQ_PREFIX, RECALL_TOPIC, TRACE_TOPIC)

# The buckets of RocketMQ's rocketmq_rpc_latency, and more between 10 ms and 1 s.
_SEND_BUCKETS_MS: Final = (1, 3, 5, 7, 10, 25, 50, 100, 250, 500, 1000, 2000, 3000)

# Windows of the rates in request 28, seconds; clusterList shows the first.
WINDOWS_S = (10, 60, 600)
_SECOND_MS: Final = 1000
_MINUTE_MS: Final = 60 * _SECOND_MS
# Spans of upstream's statistics: a minute, an hour, a day. For each, the time between two samples
# and the number of samples kept.
_SPANS: Final = ((10 * _SECOND_MS, 7), (10 * _MINUTE_MS, 7), (60 * _MINUTE_MS, 25))


class Counter:
    """A total, its rates over `WINDOWS_S`, and its values at the last two midnights.

    Attributes:
        total: since the start.
        today_morning: the total at the last midnight, or at the start.
        yesterday_morning: the total at the midnight before.
    """

    def __init__(self) -> None:
        self.total = 0
        self.today_morning = 0
        self.yesterday_morning = 0
        # (time, total), at most one per second; oldest first.
        self._samples: deque[tuple[int, int]] = deque(maxlen=WINDOWS_S[-1] + 1)

    def add(self, count: int) -> None:
        """Increase the total."""
        self.total += count

    def sample(self, now_ms: int) -> None:
        """Store the total for the rates; call it about once a second."""
        if not self._samples or now_ms - self._samples[-1][0] >= _SECOND_MS:
            self._samples.append((now_ms, self.total))

    def roll_day(self) -> None:
        """Store the total at midnight."""
        self.yesterday_morning, self.today_morning = self.today_morning, self.total

    def rate(self, now_ms: int, window_s: int) -> float:
        """Mean per second over the window, or since the first sample if that is later."""
        start_ms, start_total = now_ms, self.total
        for at_ms, total in reversed(self._samples):
            if at_ms < now_ms - window_s * _SECOND_MS:
                break
            start_ms, start_total = at_ms, total
        elapsed_ms = now_ms - start_ms
        return (self.total - start_total) * _SECOND_MS / elapsed_ms if elapsed_ms > 0 else 0.0

    def rates(self, now_ms: int) -> str:
        """The rates over all windows, separated by blanks."""
        return " ".join(f"{self.rate(now_ms, window_s):.2f}" for window_s in WINDOWS_S)


class Growth(NamedTuple):
    """How much a total grew within a span, and its mean per second."""

    number: int
    per_second: float


class NamedCounters:
    """A total for each name, with its growth over `_SPANS`; names idle for a day are removed."""

    def __init__(self, now_ms: Callable[[], int] = mono_ms) -> None:
        self._now_ms = now_ms
        self._totals: dict[str, int] = {}
        # For each span, oldest first: the time of a sample, and all totals at that time.
        self._samples: list[deque[tuple[int, dict[str, int]]]] = [
            deque([(now_ms(), {})], kept) for _, kept in _SPANS
        ]

    def add(self, name: str, count: int) -> None:
        """Increase the total of a name."""
        self._totals[name] = self._totals.get(name, 0) + count

    def sample(self) -> None:
        """Store the totals for each span that is due; call it about once a second."""
        now_ms = self._now_ms()
        for (interval_ms, kept), samples in zip(_SPANS, self._samples, strict=True):
            if now_ms - samples[-1][0] >= interval_ms:
                samples.append((now_ms, self._totals.copy()))
                if samples is self._samples[-1] and len(samples) == kept:
                    self._remove_idle(samples[0][1])

    def _remove_idle(self, yesterday: dict[str, int]) -> None:
        for name in [n for n, total in self._totals.items() if yesterday.get(n) == total]:
            del self._totals[name]
            for _, totals in chain(*self._samples):
                totals.pop(name, None)

    def total(self, name: str) -> int:
        """Return the total of a name."""
        return self._totals.get(name, 0)

    def totals(self) -> dict[str, int]:
        """Return the total of each name."""
        return self._totals.copy()

    def growth(self, name: str) -> list[Growth] | None:
        """Growth in the last minute, hour and day; None: no count since yesterday."""
        total = self._totals.get(name)
        if total is None:
            return None
        return [
            self._growth(samples, total - samples[0][1].get(name, 0)) for samples in self._samples
        ]

    def all_growth(self) -> list[Growth]:
        """Growth of all names together."""
        if not self._totals:
            return []
        total = sum(self._totals.values())
        return [
            self._growth(samples, total - sum(samples[0][1].values())) for samples in self._samples
        ]

    def _growth(self, samples: deque[tuple[int, dict[str, int]]], number: int) -> Growth:
        """Growth by `number` since the first sample."""
        elapsed_ms = self._now_ms() - samples[0][0]
        return Growth(number, number * _SECOND_MS / elapsed_ms if elapsed_ms > 0 else 0.0)

    def per_second(self, name: str) -> float:
        """Mean per second in the last minute."""
        growth = self.growth(name)
        return growth[0].per_second if growth else 0.0


class BrokerStats:
    """All counters of a broker.

    Attributes:
        put: messages that producers have sent, without traces.
        put_bytes: size of their records, bytes.
        got: messages delivered to consumers.
        found: pulls that found messages.
        missed: pulls that found none.
        topic_puts: records stored, by topic; also the broker's own notes and copies.
        topic_put_bytes: size of their records, by topic.
        group_gets: messages delivered, by "topic@group".
        group_get_bytes: size of their records, by "topic@group".
        on_next_get: by "topic@group", what to call once at the next delivery.
        send_backs: messages that consumers gave back, by "topic@group".
        send_latency: milliseconds from a send request to its acknowledgement.
        boot_ms: start of the broker, ms since 1970.
    """

    def __init__(self, now_ms: Callable[[], int], boot_ms: int) -> None:
        self.put = Counter()
        self.put_bytes = Counter()
        self.got = Counter()
        self.found = Counter()
        self.missed = Counter()
        self.topic_puts = NamedCounters(now_ms)
        self._sent = NamedCounters(now_ms)
        self.topic_put_bytes = NamedCounters(now_ms)
        self.group_gets = NamedCounters(now_ms)
        self.group_get_bytes = NamedCounters(now_ms)
        self.on_next_get: dict[str, Callable[[], object]] = {}
        self.send_backs = NamedCounters(now_ms)
        self.send_latency = Histogram(_SEND_BUCKETS_MS)
        # By upstream's names, for request 315. Sizes are in bytes.
        self._named = {
            "BROKER_PUT_NUMS": self._sent,
            "TOPIC_PUT_NUMS": self.topic_puts,
            "TOPIC_PUT_SIZE": self.topic_put_bytes,
            "GROUP_GET_NUMS": self.group_gets,
            "GROUP_GET_SIZE": self.group_get_bytes,
            "SNDBCK_PUT_NUMS": self.send_backs,
        }
        self.boot_ms = boot_ms
        self._now_ms = now_ms
        self._day: date | None = None

    def on_put(self, topic: str, count: int, size_bytes: int, *, is_send: bool = True) -> None:
        """Count records of a topic; `is_send`: a client has sent them."""
        if is_send and not topic.startswith(_NOT_FROM_USERS):
            self.put.total += count
            self.put_bytes.total += size_bytes
            self._sent.add("", count)
        elif topic == PARCEL_TOPIC:
            return
        self.topic_puts.add(topic, count)
        self.topic_put_bytes.add(topic, size_bytes)

    def on_get(self, topic: str, group: str, count: int, size_bytes: int, pulls: int = 1) -> None:
        """Count responses to pulls with `count` messages; what tools look at does not count."""
        if group == TOOLS_GROUP:
            return
        self.got.add(count)
        (self.found if count else self.missed).add(pulls)
        if count:
            self.group_gets.add(name := f"{topic}@{group}", count)
            self.group_get_bytes.add(name, size_bytes)
            if name in self.on_next_get:
                self.on_next_get.pop(name)()

    def growth(self, name: str, key: str) -> list[Growth] | None:
        """Growth in the last minute, hour and day, by upstream's names; None: nothing to count."""
        if name == "BROKER_PUT_NUMS":
            return self._sent.all_growth() or None
        if name == "BROKER_GET_NUMS":
            return self.group_gets.all_growth() or None
        return self._named[name].growth(key) if name in self._named else None

    def tick(self, today: date) -> None:
        """Sample all counters; call it about once a second. `today` is the local date."""
        now_ms = self._now_ms()
        for counter in (self.put, self.put_bytes, self.got, self.found, self.missed):
            counter.sample(now_ms)
            if self._day is not None and today != self._day:
                counter.roll_day()
        self._day = today
        for counters in self._named.values():
            counters.sample()

    def items(self) -> dict[str, str]:
        """The entries of request 28 that come from counters."""
        now_ms = self._now_ms()
        mean_bytes = self.put_bytes.total / self.put.total if self.put.total else 0.0
        total_rates = " ".join(
            f"{self.found.rate(now_ms, w) + self.missed.rate(now_ms, w):.2f}" for w in WINDOWS_S
        )
        return {
            "putTps": self.put.rates(now_ms),
            "getTransferredTps": self.got.rates(now_ms),
            "getTransferedTps": self.got.rates(now_ms),  # spelling of 4.x, which clusterList reads
            "getFoundTps": self.found.rates(now_ms),
            "getMissTps": self.missed.rates(now_ms),
            "getTotalTps": total_rates,
            "putMessageTimesTotal": str(self.put.total),
            "putMessageSizeTotal": str(self.put_bytes.total),
            "putMessageAverageSize": f"{mean_bytes:.2f}",
            **_day_items("msgPut", self.put),
            **_day_items("msgGet", self.got),
        }


def _day_items(prefix: str, counter: Counter) -> dict[str, str]:
    return {
        f"{prefix}TotalYesterdayMorning": str(counter.yesterday_morning),
        f"{prefix}TotalTodayMorning": str(counter.today_morning),
        f"{prefix}TotalTodayNow": str(counter.total),
    }


@dataclass(frozen=True, slots=True)
class StoreInfo:
    """The state of the log, as request 28 reports it.

    Attributes:
        min_physical_offset: oldest byte kept.
        max_physical_offset: end of the committed log, bytes.
        earliest_store_time_ms: store time of the oldest message, ms since 1970; -1 for none.
        dispatch_behind_bytes: committed bytes that are not in the queues yet.
        disk_used_ratio: used share of the log's file system, 0 to 1.
        disk_state, disk_refusal: see `DiskGauge`.
        pending_sends: sends that wait for their commit.
        log_disk_bytes: size of the log's file system, and its free space.
    """

    min_physical_offset: int = 0
    max_physical_offset: int = 0
    earliest_store_time_ms: int = -1
    dispatch_behind_bytes: int = 0
    disk_used_ratio: float = 0.0
    pending_sends: int = 0
    log_disk_bytes: tuple[int, int] = (0, 0)
    disk_state: str = ""
    disk_refusal: str = ""
