"""Command lines of the load programs, for each side and client. Pure."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .programs import flags, python
from .shapes import Client, Load
from .sides import Side

# Unmeasured time before each load. A JVM client is a new process, which first compiles its code.
WARM_UP_S: dict[Client, float] = {"lean": 1.0, "java": 5.0, "python": 1.0, "blocking": 1.0}
_QUICK_SHARE = 0.4
_MANY_TOPICS_WARM_UPS = 4
# The Python client by protocol and kind of client.
_LIBRARIES = {
    ("remoting", "python"): "ledgermq",
    ("remoting", "blocking"): "ledgermq.sync",
    ("kafka", "python"): "aiokafka",
    ("kafka", "blocking"): "confluent-kafka",
}


@dataclass(frozen=True)
class Commands:
    """Builds the command lines.

    Attributes:
        lean: path of the load generator.
        cpu: processor to which the generator is pinned; None: any.
        quick: shorter warm-ups, with unreliable figures.
        kafka_clients: folder with the Python clients of Kafka.
    """

    lean: Path
    cpu: int | None = None
    quick: bool = False
    kafka_clients: Path | None = None

    def warm_up_s(self, load: Load) -> float:
        """Return the seconds that a load runs before it is measured."""
        return WARM_UP_S[load.client] * (_QUICK_SHARE if self.quick else 1)

    def send(self, side: Side, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send for `seconds`."""
        if load.client == "java":
            return self._java_send(peer, load, topic, seconds)
        timing = flags(seconds=float(seconds), warm_up=float(self.warm_up_s(load)))
        shape = flags(
            connections=load.connections, in_flight=load.in_flight, size=load.size, batch=load.batch
        )
        if load.client == "python":
            target = flags(name_server=peer.name_server, topic=topic)
            tls = ["--tls"] if load.tls else []
            return python("bench.python_load", *target, *shape, *timing, *tls)
        more = flags(queues=load.queues, topics=load.topics, rate=load.rate)
        return [str(self.lean), *_target(side, peer, topic), *shape, *more, *timing]

    def _java_send(self, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        what = flags(name_server=peer.name_server, topic=topic, batch=load.batch, size=load.size)
        many = load.in_flight > 1
        shape = flags(async_in_flight=load.in_flight) if many else flags(threads=load.connections)
        # The Java program accepts only whole seconds.
        timing = flags(seconds=max(1, round(seconds)), warm_up=round(self.warm_up_s(load)))
        return python("bench.java_load", "send", *what, *shape, *timing)

    def consume(self, peer: Any, load: Load, topic: str) -> list[str]:
        """Read the first `load.count` messages."""
        what = flags(name_server=peer.name_server, topic=topic, count=load.count)
        if load.client == "java":
            return python("bench.java_load", "consume", *what)
        more = flags(connections=load.connections, queues=load.queues)
        return [str(self.lean), "pull", *what, *more]

    def flow(self, side: Side, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send for `seconds`, or `load.count` messages, while `load.groups` groups consume."""
        shape = flags(in_flight=load.in_flight, size=load.size, rate=load.rate, count=load.count)
        how = flags(queues=load.queues, groups=load.groups, variant=load.variant)
        timing = flags(seconds=float(seconds), warm_up=float(self.warm_up_s(load)))
        entry = flags(address=peer.follower_address()) if load.at_follower else []
        return [str(self.lean), "flow", *_system(side, peer, topic), *shape, *how, *timing, *entry]

    def fleet(self, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send for `seconds` to `load.topics` topics with `load.connections` consumers in all."""
        where = flags(system="fleet", name_server=peer.name_server, address=peer.proxy_address)
        size = flags(topic=topic, topics=load.topics, connections=load.connections, size=load.size)
        how = flags(variant=load.variant, fifo=load.fifo, idle=load.idle, in_flight=load.in_flight)
        # Each of many topics gets its first messages during the warm-up.
        warm_up_s = self.warm_up_s(load) * (_MANY_TOPICS_WARM_UPS if load.topics > 1 else 1)
        timing = flags(rate=load.rate, seconds=float(seconds), warm_up=float(warm_up_s))
        return [str(self.lean), "flow", *where, *size, *how, *timing]

    def backlog(
        self, side: Side, peer: Any, topic: str, count: int, variant: str = ""
    ) -> list[str]:
        """Read the `count` messages that a flow has sent."""
        what = flags(count=count, variant=variant)
        return [str(self.lean), "backlog", *_system(side, peer, topic), *what]

    def python_client(self, verb: str, side: Side, peer: Any, load: Load, topic: str) -> list[str]:
        """Return the start of a command of `python_clients.py`, with the side's own library."""
        library = _LIBRARIES[side.protocol, load.client]
        argv = python("bench.python_clients", verb, *flags(library=library, topic=topic))
        if side.protocol == "kafka":
            return ["env", f"PYTHONPATH={self.kafka_clients}", *argv, *flags(servers=peer.servers)]
        return [*argv, *flags(servers=peer.name_server)]

    def outage(self, peer: Any, load: Load, topic: str, seconds: float) -> list[str]:
        """Send while the leader changes."""
        what = flags(name_server=peer.name_server, topic=topic, queues=load.queues)
        how = flags(connections=load.connections, size=load.size, seconds=float(seconds))
        return [str(self.lean), "outage", *what, *how]

    def raft(self, side: Side, load: Load, folder: Path, seconds: float) -> list[str]:
        """Run only a Raft core, in three processes."""
        assert side.module, f"{side.title} is no Raft core"
        timing = flags(seconds=float(seconds), warm_up=float(self.warm_up_s(load)))
        shape = flags(in_flight=load.in_flight, size=load.size, folder=folder)
        return python(side.module, *shape, *timing)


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
        case "echo":
            return ["echo", *flags(address=peer.address, topic=topic)]
        case _:
            return ["send", *flags(name_server=peer.name_server, topic=topic)]
