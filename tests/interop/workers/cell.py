"""One promise for one client library. Each step applies to topics of several shapes."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from threading import Barrier
from typing import NamedTuple

from ledgermq import sync
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.interop.grpc_clients import Program, running
from tests.interop.java_client import Event, Session
from tests.support.cluster import GROUP, Cluster, ask
from tests.support.requests import topic_request

BROKER_GROUPS = GROUP, "RaftNode01"
WAIT_S = 90
_numbers = count()


class Shape(NamedTuple):
    prefetch: int
    queues: int
    broker_groups: int


# Each pair of values of two settings occurs once.
SHAPES = Shape(1024, 1, 1), Shape(1024, 16, 2), Shape(8, 1, 2), Shape(8, 16, 1)
# Each value occurs once; for the rows that are about leases.
TWO_SHAPES = Shape(1024, 1, 1), Shape(8, 16, 2)


class BrokenPromiseError(AssertionError):
    """The result ✗. Other errors are faults of the test, and never a result."""


class Step(NamedTuple):
    """What a handler has reported: `begin`, `done` or `abort`."""

    name: str
    key: str
    number: int
    time_ms: int
    member: int


@dataclass
class Site:
    """What the cells of a library share. When all cells wait at `fault`, a server is killed."""

    cluster: Cluster
    producer: sync.Producer
    admin: sync.Admin
    program: Program
    home: Path
    together: Barrier
    fault: Barrier

    def worker(self) -> AbstractContextManager[Session]:
        """Run a further worker, which is killed after the block."""
        argv, variables = self.program
        return running([*argv, self.cluster.proxies[0].address], variables, self.home)


class Cell:
    """Topics with a consumer group each. A *member* is one consumer in each of these groups."""

    def __init__(self, site: Site, worker: Session, *, is_lite: bool) -> None:
        self.site, self._worker, self._is_lite = site, worker, is_lite
        self.topics: dict[str, Shape] = {}
        self._members: list[Session] = []
        self._sent = defaultdict[str, int](int)

    def create(
        self,
        shapes: Sequence[Shape] = SHAPES,
        *,
        retries: int = 16,
        by_key: bool = True,
        model: str = "Shared",
    ) -> None:
        """Create the topics and consumer groups."""
        self.topics = {f"T{next(_numbers)}": shape for shape in shapes}
        cluster, kind = self.site.cluster, "LITE" if self._is_lite else "FIFO"
        leaders = [cluster.broker_ids(name)[0] for name in BROKER_GROUPS]
        for topic, shape in self.topics.items():
            lite = {"+lite.bind.topic": topic, "+lite.sub.model": model}
            group = SubscriptionGroupConfig(
                group_name=topic,
                retry_max_times=retries,
                consume_message_orderly=not by_key,
                attributes=lite if self._is_lite else {"+order.by": "key"} if by_key else {},
            )
            for leader in leaders[: shape.broker_groups]:
                for command in (
                    topic_request(topic, shape.queues, attributes=f"+message.type={kind}"),
                    request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, body=group.encode()),
                ):
                    reply = ask(leader, command, WAIT_S)
                    assert reply.code == 0, reply.remark
        assert _poll(lambda: all(map(self._has_route, self.topics)), WAIT_S), "no route"

    def _has_route(self, topic: str) -> bool:
        route = self.site.cluster.route(topic) or {}
        return len(route.get("queueDatas", ())) == self.topics[topic].broker_groups

    def send(self, keys: Sequence[str], each: int = 1, *, ms: int = 0, failures: int = 0) -> None:
        """Send the next messages of these keys; their handlers take `ms`."""
        for key in [*keys] * each:
            for topic in self.topics:
                self.site.producer.send(topic, f"{key} {self._sent[key]} {ms} {failures}", key=key)
            self._sent[key] += 1

    def start(self, keys: Sequence[str], worker: Session | None = None, kind: str = "") -> int:
        """Start a member, and return its number. In a lite topic it subscribes to the keys."""
        member = len(self._members)
        self._members.append(worker or self._worker)
        step = f"lite{kind}" if self._is_lite else kind or "push"
        self._run(member, step, lambda topic: (topic, self.topics[topic].prefetch))
        if self._is_lite:
            self.tell(member, "subscribe", *keys)
        return member

    def tell(self, member: int, step: str, *arguments: str) -> None:
        """Run a step of a member to its end."""
        self._run(member, step, lambda _topic: arguments)

    def _run(self, member: int, step: str, arguments: Callable[[str], Iterable[object]]) -> None:
        worker, labels = self._members[member], {t: str(next(_numbers)) for t in self.topics}
        for topic, label in labels.items():
            worker.begin(" ".join([step, label, f"{topic}/{member}", *map(str, arguments(topic))]))
        for label in labels.values():
            assert _poll(partial(_events, worker, label), WAIT_S), f"{step} did not end"
            first = _events(worker, label)[0]
            assert first["event"] == "end", f"{step} has failed: {first['text']}"

    def steps(self, topic: str, name: str = "") -> list[Step]:
        """Return the steps in a topic, in the order of their times."""
        found = []
        for member, worker in enumerate(self._members):
            for event in _events(worker, f"{topic}/{member}"):
                key, number, *_ = event["text"].split()
                found.append(Step(event["event"], key, int(number), event["ms"], member))
        return sorted((s for s in found if name in {"", s.name}), key=lambda step: step.time_ms)

    def expect(self, what: str, holds: Callable[[str], object], within_s: float = 0) -> None:
        """Raise `BrokenPromiseError` unless a condition holds for each topic in time."""
        for topic, shape in self.topics.items():
            if not _poll(partial(holds, topic), within_s):
                last = [tuple(step) for step in self.steps(topic)[-12:]]
                raise BrokenPromiseError(f"{what}: {topic}, {shape}: {last}")

    def begun(self, keys: Sequence[str]) -> None:
        """Wait until handlers have begun these keys."""
        self.expect("a start", lambda t: {s.key for s in self.steps(t)} >= {*keys}, WAIT_S)

    def finished(self, keys: Sequence[str], within_s: float = WAIT_S, first: int = 0) -> None:
        """Wait until all messages of these keys are done, from the number `first` on."""
        wanted = {(key, n) for key in keys for n in range(first, self._sent[key])}
        self.expect(
            "all done",
            lambda topic: wanted <= {(s.key, s.number) for s in self.steps(topic, "done")},
            within_s,
        )

    def ran_in_order(self, keys: Sequence[str]) -> None:
        """Check that the handlers of a key never overlapped, and never went back."""

        def is_ordered(topic: str) -> bool:
            steps = self.steps(topic)
            return all(
                a.number <= b.number and (a.name == "begin") != (b.name == "begin")
                for key in keys
                for a, b in pairwise(step for step in steps if step.key == key)
            )

        self.expect("order", is_ordered)


def _events(worker: Session, label: str) -> list[Event]:
    return [event for event in worker.report.events if event["step"] == label]


def _poll(condition: Callable[[], object], timeout_s: float) -> bool:
    """Like `wait_until`, with pauses that leave the cores to many cells."""
    end_s = time.monotonic() + timeout_s
    while not (holds := bool(condition())) and time.monotonic() < end_s:
        time.sleep(0.5)
    return holds
