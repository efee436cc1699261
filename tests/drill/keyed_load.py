"""Producers of keyed messages, ordered consumers, and the checker for loss and order.

A producer sends the bodies `LABEL-0`, `LABEL-1`, … one after the other, with `KEYS` keys in turn.
Clients in other processes report events; those of the Python client are recorded in the same form.
"""

import itertools
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple, Self

from ledgermq import sync
from tests.interop.java_client import Event, Session
from tests.support import wait_until

# A prime, so that every number of queues maps them differently.
KEYS = 13
_SEND_PAUSE_S = 0.02
_TIMEOUT_S = 120


class Audit(NamedTuple):
    """The acknowledged messages that a consumer group never got, or got after a newer one."""

    lost: list[str]
    late: list[str]


def audit(acked: Iterable[str], received: Sequence[str]) -> Audit:
    """Check the first delivery of each acknowledged message; a failed send has no place."""
    expected = set(acked)
    newest: dict[tuple[str, int], int] = defaultdict(int)
    late = []
    for body in dict.fromkeys(received):
        if body in expected:
            label, _, digits = body.rpartition("-")
            number = int(digits)
            key = label, number % KEYS
            late += [body] if number < newest[key] else []
            newest[key] = max(newest[key], number)
    return Audit(sorted(expected.difference(received)), late)


class KeyedLoad:
    """The clients of one topic; use it with `with`."""

    def __init__(self, name_server: str, topic: str) -> None:
        self._name_server, self._topic = name_server, topic
        self._own: list[Event] = []
        # By label: the events of the client's process.
        self._producers: dict[str, list[Event]] = {}
        self._consumers: dict[str, list[Event]] = {}
        self._unkeyed: set[str] = set()
        # By label: the numbers of acknowledged and of failed sends at the last report.
        self._reported: dict[str, tuple[int, int]] = {}
        self._sessions: dict[str, Session] = {}
        self._stopped, self._resumed = threading.Event(), threading.Event()
        self._resumed.set()
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop the clients of this process."""
        self._stopped.set()
        self._resumed.set()
        self._cleanup.close()

    def produce(self, label: str, send: Callable[[int], object], *, is_keyed: bool = True) -> None:
        """Call `send` with each number in a thread; `is_keyed`: it sends to the topic."""

        def run() -> None:
            for number in itertools.count():
                if self._stopped.wait(_SEND_PAUSE_S):
                    return
                try:
                    send(number)
                    self._note("acked", label, body=f"{label}-{number}")
                except Exception as e:  # noqa: BLE001 - the report names it
                    self._note("error", label, error=repr(e))

        self._add_producer(label, self._own, is_keyed=is_keyed)
        thread = threading.Thread(target=run)
        thread.start()
        self._cleanup.callback(thread.join)

    def add_python_writer(self) -> None:
        """Start a producer of the Python client."""
        producer = self._cleanup.enter_context(sync.Producer("shop", self._name_server))
        send = partial(producer.send, self._topic)
        self.produce("python", lambda n: send(f"python-{n}", key=f"k{n % KEYS}"))

    def add_python_reader(self) -> None:
        """Start an ordered consumer of the Python client."""

        def handle(message: sync.MessageExt) -> None:
            self._resumed.wait()
            self._note("received", "python_reader", body=message.body.decode())
            time.sleep(0.01)  # without a cut, the new queues would overtake the old ones

        label, where = "python_reader", (self._topic, self._name_server)
        consumer = sync.Consumer(label, *where, start="earliest", ordered=True)
        self._cleanup.enter_context(consumer)
        threading.Thread(target=consumer.run, args=[handle], daemon=True).start()
        self._consumers[label] = self._own

    def add_reader(self, label: str, session: Session, step: str) -> None:
        """Start an ordered consumer in another process; its consumer group is named `label`."""
        session.run(f"{step},as={label},group={label},topic={self._topic}")
        self._consumers[label], self._sessions[label] = session.report.events, session

    def add_writer(self, label: str, session: Session, step: str, other_topic: str = "") -> None:
        """Start a producer in another process; with `other_topic` its messages have no order."""
        session.begin(f"{step},as={label},topic={other_topic or self._topic}")
        self._add_producer(label, session.report.events, is_keyed=not other_topic)

    def suspend(self) -> None:
        """Let all consumers stop processing, and wait until they have a backlog."""
        self._resumed.clear()
        self._tell_readers("suspend")
        self.wait_for_sends(6 * KEYS)

    def resume(self) -> None:
        """Let all consumers continue."""
        self._resumed.set()
        self._tell_readers("resume")

    def wait_for_sends(self, count: int = 3 * KEYS) -> None:
        """Wait until every producer has sent so many further messages."""
        goals = {label: len(self.acked(label)) + count for label in self._producers}
        for label, goal in goals.items():
            what = f"{count} further messages of {label}"
            wait_until(lambda: len(self.acked(label)) >= goal, _TIMEOUT_S, what)  # noqa: B023

    def acked(self, label: str) -> list[str]:
        """Return the bodies that a producer has sent."""
        return [event["body"] for event in _of(self._producers[label], "acked", label)]

    def report(self, phase: str) -> set[str]:
        """Print what each producer has noticed since the last call; return those with errors."""
        failing = set()
        for label, events in self._producers.items():
            acked, errors = (_of(events, kind, label) for kind in ("acked", "error"))
            old_acked, old_errors = self._reported.get(label, (1, 0))
            self._reported[label] = len(acked), len(errors)
            times = [event["atMs"] for event in acked[old_acked - 1 :]]
            pause_s = max(b - a for a, b in itertools.pairwise(times)) / 1000
            line = f"{len(times) - 1} sent, longest pause {pause_s:.2f} s"
            if failed := errors[old_errors:]:
                failing.add(label)
                line += f", {len(failed)} failed, first with {failed[0]['error']!r}"
            print(f"{phase}: {label}: {line}")
        return failing

    def check(self) -> None:
        """Assert that each consumer group gets all that was acknowledged so far, in order."""
        acked = [body for p in self._producers.keys() - self._unkeyed for body in self.acked(p)]

        def audits() -> dict[str, Audit]:
            return {
                label: audit(acked, [event["body"] for event in _of(events, "received", label)])
                for label, events in self._consumers.items()
            }

        with suppress(AssertionError):
            wait_until(lambda: not any(found.lost for found in audits().values()), _TIMEOUT_S)
        wrong = {label: found for label, found in audits().items() if found != Audit([], [])}
        assert not wrong, wrong

    def _add_producer(self, label: str, events: list[Event], *, is_keyed: bool) -> None:
        self._producers[label] = events
        if not is_keyed:
            self._unkeyed.add(label)

    def _tell_readers(self, step: str) -> None:
        for label, session in self._sessions.items():
            session.begin(f"{step},as={label}")

    def _note(self, event: str, label: str, **fields: str) -> None:
        self._own.append({"event": event, "step": label, "atMs": time.monotonic() * 1000, **fields})


def _of(events: list[Event], kind: str, label: str) -> list[Event]:
    return [event for event in list(events) if event["event"] == kind and event["step"] == label]
