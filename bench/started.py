"""A started side, and what a load finds on it."""

import itertools
import statistics
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from . import proc
from .commands import Commands
from .shapes import Load
from .sides import Side

Values = dict[str, float]

# Name of the process of a proxy for gRPC clients.
PROXY = "proxy"

_topic_numbers = itertools.count()


@dataclass
class Bench:
    """One start of one side.

    Attributes:
        side: the started side.
        peer: the context that `side.open` returned, entered.
        folder: where the side writes.
        seconds: how long a send load is measured.
        commands: the command lines of the load programs.
        made: number of messages that loads have sent, by existing topic.
    """

    side: Side
    peer: Any
    folder: Path
    seconds: float
    commands: Commands
    made: dict[str, int] = field(default_factory=dict)

    def ready_topic(self, topic: str, load: Load) -> None:
        """Create the topic of the load; the generator creates NATS streams."""
        if self.side.protocol in {"remoting", "grpc"} and topic not in self.made:
            self.peer.create_topic(topic, load.queues)
            self.made[topic] = 0

    def new_topic(self, load: Load) -> str:
        """Return the name of a topic that no earlier load has used."""
        return f"{load.name}-{next(_topic_numbers)}"


@dataclass
class Found:
    """Result of a load.

    Attributes:
        values: by name, see `measures.py`.
        errors: number by error text.
        raw: output of the programs.
    """

    values: Values
    errors: dict[str, int] = field(default_factory=dict)
    raw: dict[str, Any] = field(default_factory=dict)

    def add_usage(
        self, used: proc.Usage, leaders: Collection[str], messages: float, load_cpu_s: float
    ) -> None:
        """Add the CPU time per message of the servers and of the load program.

        With several groups, a leader's and a follower's time are per message of their own group.
        """
        per_message = {name: s * 1e6 / messages for name, s in used.cpu_s.items()}
        others_s = used.machine_cpu_s - sum(used.cpu_s.values()) - used.jit_cpu_s - load_cpu_s
        self.raw["cpu_s"] = used.cpu_s
        self.values |= {
            "all_cpu_us": sum(per_message.values()),
            "load_cpu_us": load_cpu_s * 1e6 / messages,
            "jit_cpu": used.jit_cpu_s / used.seconds,
            "others_cpu": others_s / used.seconds,
        }
        if PROXY in per_message:
            self.values["proxy_cpu_us"] = per_message.pop(PROXY)
        if leaders and per_message.keys() >= set(leaders):
            self.values["leader_cpu_us"] = sum(map(per_message.pop, leaders))
            if followers := [us for name, us in per_message.items() if name[:7] != "namesrv"]:
                self.values["follower_cpu_us"] = statistics.mean(followers) * len(leaders)


def numbers(raw: dict[str, Any]) -> Values:
    """Return the numbers in a program's output, without latencies of 0, which were not measured."""
    found = {k: float(v) for k, v in raw.items() if isinstance(v, int | float)}
    return {k: v for k, v in found.items() if v or not k.endswith("_us")}
