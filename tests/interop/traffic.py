"""Steady traffic of official clients, and what they notice of a fault; for tests and benchmarks.

    with Traffic(name_server, folder) as traffic:
        traffic.start("java5-orderly", "go-send")
        traffic.wait_steady()
        start = time.monotonic()
        ...  # kill the leader
        traffic.wait_steady()
        print(traffic.pauses_s(start), traffic.audit())

ledgermq's own producer feeds the consumers. It finds a new leader at once, so a consumer's pause is
not caused by its producer. Producers under test write to another topic.
"""

import itertools
import json
import subprocess
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import IO, NamedTuple, Self

from ledgermq import sync
from ledgermq.base.errors import LedgerMQError
from tests.interop.java_client import DefaultJavaClient, DrivenClient
from tests.interop.old_clients import CppClient, GoClient
from tests.support import wait_until

# The official clients with default settings; each takes a name server and a folder.
CLIENTS: dict[str, Callable[[str, Path], DrivenClient]] = {
    "java4": partial(DefaultJavaClient, "4.9.5"),
    "java5": partial(DefaultJavaClient, "5.3.3"),
    "go": partial(GoClient, "2.1.2"),
    "cpp": partial(CppClient, "0.4.4"),
}
QUEUES = 4
FEED_PAUSE_S = 0.025
# Traffic is steady once every producer and queue has had this many successes in a row. That takes
# about 2 s, which is longer than a client waits before it repeats a request.
STEADY_SENDS, STEADY_DELIVERIES = 50, 16
TIMEOUT_S = 120.0


class Delivery(NamedTuple):
    """A message that a consumer has received; `at_s` is the time of `time.monotonic`."""

    at_s: float
    body: str
    offset: int

    @property
    def queue(self) -> str:
        """The queue, which the feeder writes into the body."""
        return self.body.rpartition("-")[0]


class Audit(NamedTuple):
    """Numbers of messages that were acknowledged but are missing, came again, or came too late."""

    missing: int = 0
    repeated: int = 0
    out_of_order: int = 0


@dataclass
class Writer:
    """What a producer has reported: the times of its sends, with their bodies or errors."""

    acked: list[tuple[float, str]] = field(default_factory=list)
    errors: list[tuple[float, str]] = field(default_factory=list)

    def is_steady(self, since_s: float) -> bool:
        """Whether it has had many successes after that time and after its last error."""
        since_s = max([since_s, *(at_s for at_s, _ in self.errors[-1:])])
        return len(self.acked) >= STEADY_SENDS and self.acked[-STEADY_SENDS][0] > since_s

    def pause_s(self, since_s: float) -> float:
        """Return the longest time without an acknowledgement that ended after `since_s`."""
        return _longest_pause_s([at_s for at_s, _ in self.acked], since_s)


@dataclass
class Readers:
    """What the members of a consumer group have reported.

    Attributes:
        is_ordered: whether they promise the order of each queue.
        deliveries: in the order of arrival.
        first: by queue, the times at which a message came for the first time.
    """

    is_ordered: bool
    deliveries: list[Delivery] = field(default_factory=list)
    first: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    bodies: set[str] = field(default_factory=set)

    def add(self, delivery: Delivery) -> None:
        """Record a delivery."""
        self.deliveries.append(delivery)
        if delivery.body not in self.bodies:
            self.first[delivery.queue].append(delivery.at_s)
            self.bodies.add(delivery.body)

    def pause_s(self, since_s: float) -> float:
        """Return the longest time without a new message of a queue that ended after `since_s`."""
        return max(_longest_pause_s(times, since_s) for times in list(self.first.values()))

    def audit(self, acked: Iterable[str]) -> Audit:
        """Compare the deliveries with the acknowledged bodies."""
        seen: set[tuple[str, int]] = set()
        newest: dict[str, int] = defaultdict(int)
        repeated = late = 0
        for one in list(self.deliveries):
            if (one.queue, one.offset) in seen:
                repeated += 1
            elif one.offset < newest[one.queue]:
                late += self.is_ordered
            seen.add((one.queue, one.offset))
            newest[one.queue] = max(newest[one.queue], one.offset)
        return Audit(len(set(acked) - self.bodies), repeated, late)


def _longest_pause_s(times: list[float], since_s: float) -> float:
    return max(b - a for a, b in itertools.pairwise([*times, time.monotonic()]) if b >= since_s)


class Traffic:
    """Producers and consumers on two new topics; each client is one process.

    Attributes:
        topic: from which the consumers read.
        sent_topic: to which the producers write.
        clients: `CLIENTS`; a test may add others.
        writers: by label.
        groups: by name of the consumer group.
    """

    def __init__(self, name_server: str, folder: Path, topic: str = "Fed") -> None:
        """`folder` is for the clients' files."""
        self.topic, self.sent_topic = topic, f"{topic}-sent"
        self.clients = dict(CLIENTS)
        self.writers: dict[str, Writer] = {}
        self.groups: dict[str, Readers] = {}
        self._name_server, self._folder = name_server, folder
        self._members: dict[str, Readers] = {}
        self._inputs: dict[str, IO[str]] = {}
        self._fed: list[str] = []
        self._queues = self._first_audited = 0
        self._failures: list[str] = []
        self._output: deque[str] = deque(maxlen=30)
        self._over = threading.Event()
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        with sync.Admin(self._name_server) as admin:
            for topic in (self.topic, self.sent_topic):
                admin.create_topic(topic, queues=QUEUES)
        feeder = threading.Thread(target=self._feed)
        feeder.start()
        self._cleanup.callback(feeder.join)
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._cleanup.close()

    def start(self, *labels: str, group: str = "", **options: int) -> None:
        """Start producers and consumers.

        Args:
            labels: each is "CLIENT-KIND", or "CLIENT-KIND-ANYTHING", with a key of `clients`. The
                kinds "send" and "chosen" are producers; the drivers list the kinds of consumers.
            group: of the consumers; by default each has its own, named like its label.
            options: see the drivers.
        """
        for label in labels:
            kind = label.split("-")[1]
            if kind in {"send", "chosen"}:
                self.writers[label] = Writer()
                self.tell(label, "send", topic=self.sent_topic, kind=kind, **options)
                continue
            readers = Readers(is_ordered=kind in {"orderly", "lite"})
            self._members[label] = self.groups.setdefault(group or label, readers)
            self.tell(label, "read", topic=self.topic, group=group or label, kind=kind, **options)

    def tell(self, label: str, step: str, **options: object) -> None:
        """Run a step, such as "suspend" or "resume", in the process of a label."""
        name = label.partition("-")[0]
        if name not in self._inputs:
            client = self.clients[name](self._name_server, self._folder / name)
            process = self._cleanup.enter_context(client.running("-", stdin=subprocess.PIPE))
            threading.Thread(target=self._listen, args=[process.stdout], daemon=True).start()
            assert process.stdin is not None
            self._inputs[name] = process.stdin
        parts = [step, f"as={label}", *(f"{key}={value}" for key, value in options.items())]
        print(",".join(parts), file=self._inputs[name], flush=True)

    def pauses_s(self, since_s: float) -> dict[str, float]:
        """Return the longest pause of each producer and group that ended after that time."""
        return {name: one.pause_s(since_s) for name, one in (self.groups | self.writers).items()}

    def wait_steady(self, *names: str) -> None:
        """Wait until producers and groups, by default all, succeed with new messages."""
        since_s, start = time.monotonic(), len(self._fed)

        def is_steady(name: str) -> bool:
            if name in self.writers:
                return self.writers[name].is_steady(since_s)
            count = STEADY_DELIVERIES * self._queues
            latest = set(self._fed[start:][-2 * count :])
            fresh = latest & self.groups[name].bodies
            queues = {body.rpartition("-")[0] for body in fresh}
            return len(fresh) >= count and 0 < len(queues) == self._queues

        for name in names or [*self.writers, *self.groups]:
            self.until(partial(is_steady, name), f"steady traffic of {name}")

    def settle(self) -> None:
        """Wait for steady traffic; forget what failed, was skipped or repeated during the start."""
        self.wait_steady()
        self._first_audited = len(self._fed)
        for group in self.groups.values():
            group.deliveries.clear()
        for writer in self.writers.values():
            writer.errors.clear()

    def audit(self, timeout_s: float = TIMEOUT_S) -> dict[str, Audit]:
        """Check the messages that have been acknowledged so far, by producer and by group."""
        fed = set(self._fed[self._first_audited :])
        acked = {name: {body for _, body in list(w.acked)} for name, w in self.writers.items()}
        with suppress(AssertionError):
            wait_until(lambda: all(fed <= g.bodies for g in self.groups.values()), timeout_s)
        found = {name: group.audit(fed) for name, group in self.groups.items()}
        stored = self._stored()
        for name, bodies in acked.items():
            # A send that failed may be stored later than the next one.
            numbers = [[int(b.rpartition("-")[2]) for b in q if b in bodies] for q in stored]
            count, distinct = sum(map(len, numbers)), len(set().union(*numbers))
            late = sum(a > b for q in numbers for a, b in itertools.pairwise(dict.fromkeys(q)))
            found[name] = Audit(len(bodies) - distinct, count - distinct, late)
        return found

    def until(self, predicate: Callable[[], object], what: str) -> None:
        """Wait until `predicate()` is true.

        Raises:
            AssertionError: the timeout expired, or a client has failed; the text has its output.
        """
        with suppress(AssertionError):
            wait_until(lambda: self._failures or predicate(), TIMEOUT_S)
            if not self._failures:
                return
        errors = [f"{name}: {w.errors[-1][1]}" for name, w in self.writers.items() if w.errors]
        raise AssertionError("\n".join([f"no {what}", *self._failures, *errors, *self._output]))

    def _listen(self, output: IO[str]) -> None:
        with suppress(ValueError):  # the pipe was closed at the end
            for line in output:
                now_s = time.monotonic()
                match json.loads(line) if line.startswith('{"event":') else None:
                    case {"event": "received", "step": label, "body": body, "offset": offset}:
                        self._members[label].add(Delivery(now_s, body, offset))
                    case {"event": "acked", "step": label, "body": body}:
                        self.writers[label].acked.append((now_s, body))
                    case {"event": "error", "step": label, "error": error}:
                        self.writers[label].errors.append((now_s, error))
                    case {"event": "failed"}:
                        self._failures.append(line)
                    case _:
                        self._output.append(line.rstrip())
        self._failures.append("a client has ended")

    def _feed(self) -> None:
        topic = self.topic
        with sync.Producer("feeder", self._name_server) as producer:
            queues = producer.queues(topic)
            self._queues = len(queues)
            for number, queue in enumerate(itertools.cycle(queues)):
                if self._over.wait(FEED_PAUSE_S):
                    return
                body = f"{queue.broker_name}/{queue.queue_id}-{number}"
                with suppress(LedgerMQError):
                    producer.send(topic, body, keys=f"key{number}", queue=queue)
                    self._fed.append(body)

    def _stored(self) -> list[list[str]]:
        """Return the bodies in each queue of the producers' topic."""
        topic, stored = self.sent_topic, []
        with sync.PullConsumer("audit", topic, self._name_server) as consumer:
            for queue in consumer.queues(topic):
                bodies: list[str] = []
                while messages := consumer.read(queue, len(bodies)).messages:
                    bodies += [message.body.decode() for message in messages]
                stored.append(bodies)
        return stored
