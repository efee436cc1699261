"""The age of the oldest due row, in the default registry of prometheus_client."""

from collections.abc import Hashable, Iterator
from contextlib import suppress
from functools import cache
from typing import Final, Literal

from prometheus_client import REGISTRY
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from ledgermq.base.clock import mono_ms
from ledgermq.base.last_entries import LastEntries

NAME: Final = "ledgermq_outbox_oldest_due_seconds"
_MEANING: Final = "Age of the oldest message that is due, and still in the outbox."
_MAX_SOURCES: Final = 1000

# A writer reports only while it has messages to send, so its silence is no reason for an alert.
type Role = Literal["sender", "writer"]

# The last age that each source has read, the end of its validity, and the source's role.
_ages = LastEntries[Hashable, tuple[float, int, Role]](_MAX_SOURCES)


class _OldestDue(Collector):
    def describe(self) -> Iterator[GaugeMetricFamily]:
        yield GaugeMetricFamily(NAME, _MEANING)

    def collect(self) -> Iterator[GaugeMetricFamily]:
        now_ms = mono_ms()
        valid = [(age_s, role) for age_s, until_ms, role in [*_ages.values()] if now_ms < until_ms]
        if oldest := {role: age_s for age_s, role in sorted(valid)}:
            family = GaugeMetricFamily(NAME, _MEANING, labels=["role"])
            for role, age_s in oldest.items():
                family.add_metric([role], age_s)
            yield family


@cache
def _register() -> None:
    with suppress(ValueError):  # another thread was first
        REGISTRY.register(_OldestDue())


def report(role: Role, source: Hashable, age_s: float, *, valid_ms: int) -> None:
    """Export an age for some time; a process that cannot read the table then exports none."""
    _ages.put(source, (age_s, mono_ms() + valid_ms, role))
    _register()
