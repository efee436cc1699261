"""The Prometheus metrics of mqproxy."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from ledgermq.process.metrics import Figures

# The calls whose messages are counted, with the direction in the metric's name.
_DIRECTIONS: Final = {"SendMessage": "in", "ReceiveMessage": "out"}


class CallCounts:
    """Counts the calls since the start; `batched` has those that the batched path has ended."""

    def __init__(self) -> None:
        self._calls: defaultdict[tuple[str, int], int] = defaultdict(int)
        self.batched: defaultdict[str, int] = defaultdict(int)
        self._messages = dict.fromkeys(_DIRECTIONS, 0)
        self._seconds: defaultdict[str, float] = defaultdict(float)

    def record(self, call: str, code: int, messages: int, seconds: float, calls: int = 1) -> None:
        """Count a call, or several.

        Args:
            call: its name.
            code: the status of its response.
            messages: the number of messages that it has sent or received.
            seconds: from the request to the response.
            calls: the number of such calls; `messages` and `seconds` are their sums.
        """
        self._calls[call, code] += calls
        self._seconds[call] += seconds
        if messages:
            self._messages[call] += messages

    def add_to(self, figures: Figures) -> None:
        """Add the counters to the metrics of a scrape."""
        figures.counter(
            "ledgermq_proxy_calls_total",
            "Completed calls",
            [({"call": call, "code": str(code)}, n) for (call, code), n in self._calls.items()],
        )
        figures.counter(
            "ledgermq_proxy_call_seconds_total",
            "Time that completed calls took, long polls included",
            [({"call": call}, seconds) for call, seconds in self._seconds.items()],
        )
        figures.counter(
            "ledgermq_proxy_batched_calls_total",
            "Sends and acks that took the faster, batched path",
            [({"call": call}, n) for call, n in self.batched.items()],
        )
        for call, direction in _DIRECTIONS.items():
            name = f"ledgermq_proxy_messages_{direction}_total"
            what = "sent" if direction == "in" else "received"
            figures.counter(name, f"Messages that clients have {what}", self._messages[call])


@dataclass(slots=True)
class RelayCounts:
    """The relay's metrics; `add_to` explains them."""

    connections: int = 0
    leaders: dict[str, bool] = field(default_factory=dict)
    requests: int = 0
    repeats: int = 0
    failures: int = 0

    def add_to(self, figures: Figures) -> None:
        """Add them to the metrics of a scrape."""
        figures.gauge(
            "ledgermq_relay_connections", "Open connections of classic clients", self.connections
        )
        figures.gauge(
            "ledgermq_relay_has_leader",
            "1: the relay reaches the leader of this broker group",
            [({"broker_name": name}, int(found)) for name, found in sorted(self.leaders.items())],
        )
        for name, meaning, value in (
            ("requests", "Requests for leaders", self.requests),
            ("repeats", "Requests that the relay has sent again", self.repeats),
            ("failures", "Requests that the relay has ended with an error", self.failures),
        ):
            figures.counter(f"ledgermq_relay_{name}_total", meaning, value)


def figures_of(
    address: str, cluster: str, counts: CallCounts, languages: Iterable[str], connections: int
) -> Figures:
    """Return all metrics of an mqproxy.

    Args:
        address: its host:port.
        cluster: the name of its brokers' cluster.
        counts: its calls.
        languages: the language of each connected client.
        connections: the number of open connections.
    """
    figures = Figures(cluster=cluster, node_type="proxy", node_id=address)
    figures.gauge("rocketmq_proxy_up", "1: it runs", 1)
    figures.gauge(
        "ledgermq_proxy_clients",
        "Connected clients",
        [({"language": language}, n) for language, n in sorted(Counter(languages).items())],
    )
    figures.gauge("ledgermq_proxy_connections", "Open connections", connections)
    counts.add_to(figures)
    return figures
