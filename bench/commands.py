"""Command lines of the load generator, for each side. Pure."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .programs import flags
from .shapes import Load
from .sides import Side

# Unmeasured time before each load.
WARM_UP_S = 1.0
_QUICK_SHARE = 0.4
_MANY_TOPICS_WARM_UPS = 4


@dataclass(frozen=True)
class Commands:
    """Builds the command lines.

    Attributes:
        lean: path of the load generator.
        cpu: processor to which the generator is pinned; None: any.
        quick: shorter warm-ups, with unreliable figures.
    """

    lean: Path
    cpu: int | None = None
    quick: bool = False

    @property
    def warm_up_s(self) -> float:
        """The seconds that a load runs before it is measured."""
        return WARM_UP_S * (_QUICK_SHARE if self.quick else 1)

    def send(self, side: Side, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send for `seconds`."""
        timing = flags(seconds=float(seconds), warm_up=self.warm_up_s)
        shape = flags(
            connections=load.connections, in_flight=load.in_flight, size=load.size, batch=load.batch
        )
        more = flags(queues=load.queues)
        return [str(self.lean), *_target(side, peer, topic), *shape, *more, *timing]

    def consume(self, peer: Any, load: Load, topic: str) -> list[str]:
        """Read the first `load.count` messages."""
        what = flags(name_server=peer.name_server, topic=topic, count=load.count)
        more = flags(connections=load.connections, queues=load.queues)
        return [str(self.lean), "pull", *what, *more]

    def flow(self, side: Side, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send for `seconds`, or `load.count` messages, while `load.groups` groups consume."""
        shape = flags(in_flight=load.in_flight, size=load.size, rate=load.rate, count=load.count)
        how = flags(queues=load.queues, groups=load.groups, variant=load.variant)
        timing = flags(seconds=float(seconds), warm_up=self.warm_up_s)
        entry = flags(address=peer.follower_address()) if load.at_follower else []
        return [str(self.lean), "flow", *_system(side, peer, topic), *shape, *how, *timing, *entry]

    def fleet(self, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send for `seconds` to `load.topics` topics with `load.connections` consumers in all."""
        where = flags(system="fleet", name_server=peer.name_server, address=peer.proxy_address)
        size = flags(topic=topic, topics=load.topics, connections=load.connections, size=load.size)
        how = flags(variant=load.variant, fifo=load.fifo, idle=load.idle, in_flight=load.in_flight)
        # Each of many topics gets its first messages during the warm-up.
        warm_up_s = self.warm_up_s * (_MANY_TOPICS_WARM_UPS if load.topics > 1 else 1)
        timing = flags(rate=load.rate, seconds=float(seconds), warm_up=float(warm_up_s))
        return [str(self.lean), "flow", *where, *size, *how, *timing]

    def backlog(
        self, side: Side, peer: Any, topic: str, count: int, variant: str = ""
    ) -> list[str]:
        """Read the `count` messages that a flow has sent."""
        what = flags(count=count, variant=variant)
        return [str(self.lean), "backlog", *_system(side, peer, topic), *what]

    def outage(self, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send while the leader changes."""
        what = flags(name_server=peer.name_server, topic=topic, queues=load.queues)
        how = flags(connections=load.connections, size=load.size, seconds=float(seconds))
        return [str(self.lean), "outage", *what, *how]


def _system(side: Side, peer: Any, topic: str) -> list[str]:
    if side.protocol == "remoting":
        return flags(name_server=peer.name_server, topic=topic)
    return flags(system=side.protocol, servers=peer.servers, topic=topic)


def _target(side: Side, peer: Any, topic: str) -> list[str]:
    match side.protocol:
        case "grpc":
            return ["grpc-send", *flags(address=peer.proxy_address, topic=topic)]
        case "nats":
            return ["nats-send", *flags(servers=peer.servers, topic=topic)]
        case _:
            return ["send", *flags(name_server=peer.name_server, topic=topic)]
