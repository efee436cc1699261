"""The figures of a gRPC endpoint for Prometheus."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final

from ledgermq.remoting.process.metrics import Figures

from .status import Code

# Whose messages are counted, and as what.
_DIRECTIONS: Final = {"SendMessage": "in", "ReceiveMessage": "out"}
# Before the messages of a receive there is an answer with the status, and after them one more.
_WITHOUT_MESSAGE: Final = 2


class CallCounts:
    """Counts the calls since the start."""

    def __init__(self) -> None:
        self._calls: Counter[tuple[str, int]] = Counter()
        self._messages: Counter[str] = Counter(dict.fromkeys(_DIRECTIONS, 0))
        self._seconds: dict[str, float] = {}

    def record(self, call: str, answers: Sequence[Any], seconds: float) -> None:
        """Count a call.

        Args:
            call: its name.
            answers: the messages of gRPC that answer it; the first one has the status.
            seconds: from the request to the answer.
        """
        self._calls[call, answers[0].status.code] += 1
        self._seconds[call] = self._seconds.get(call, 0.0) + seconds
        if call == "SendMessage":
            self._messages[call] += sum(e.status.code == Code.OK for e in answers[0].entries)
        elif call == "ReceiveMessage":
            self._messages[call] += max(len(answers) - _WITHOUT_MESSAGE, 0)

    def add_to(self, figures: Figures) -> None:
        """Add the counts to the figures of an answer."""
        figures.counter(
            "ledgermq_proxy_calls_total",
            "Answered calls",
            [({"call": call, "code": str(code)}, n) for (call, code), n in self._calls.items()],
        )
        figures.counter(
            "ledgermq_proxy_call_seconds_total",
            "Time that answered calls took, long polls included",
            [({"call": call}, seconds) for call, seconds in self._seconds.items()],
        )
        for call, direction in _DIRECTIONS.items():
            name = f"ledgermq_proxy_messages_{direction}_total"
            what = "sent" if direction == "in" else "received"
            figures.counter(name, f"Messages that clients have {what}", self._messages[call])


def figures_of(
    address: str, cluster: str, counts: CallCounts, languages: Iterable[str], connections: int
) -> Figures:
    """Return the figures of the endpoint that listens on `address`.

    Args:
        address: host:port.
        cluster: to which its clients send.
        counts: its calls.
        languages: that of each connected client.
        connections: the number of open ones.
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
