"""An official gRPC client sends keyed messages, and reads them in three consumer groups."""

import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from typing import Self

from ledgermq.local.chaos.auditing.calls import Call
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.interop.grpc_clients import grpc_client
from tests.interop.java_client import Event, Session
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, ask
from tests.support.users import SHOP

from .checker import check_keyed, hidden_within_lease
from .grpc_field import FAULTS, LEASE_S, GrpcField
from .history import Handling, Keyed, KeyedHistory

TOPIC = "Steps"
# The step of each consumer group.
CONSUMERS = {
    "fifo": "consume,pause=0.05",
    "push": "consume,pause=0.5",
    "simple": f"receive,invisible={LEASE_S}",
}
AT = f"-c {CLUSTER_NAME}"
# Commands of mqadmin. Push consumers have no retries, so any counted failure is a dead letter.
CREATE_USER = (
    f"createUser {AT} -u {SHOP.access_key} -p {SHOP.secret_key}",
    f"createAcl {AT} -s User:{SHOP.access_key} -r Topic:*,Group:* -a Pub,Sub -d Allow",
)
CREATE_TOPIC = f"updateTopic {AT} -t {TOPIC} -r 2 -w 2 -a +message.type=MIXED"
CREATE_GROUPS = (
    f"updateSubGroup {AT} -g push -r 0",
    f"updateSubGroup {AT} -g simple",
    f"updateSubGroup {AT} -g fifo -o true -r 0",
)
# A renewal lasts up to two leases. Clients pause after errors, and the machine may be busy.
HIDDEN_S = 2 * LEASE_S + 10
# Clients and proxies each keep a route for up to 30 s.
ROUTES_S = 60
_PAUSE_S = 0.05

_now = time.monotonic_ns


class GrpcLoad:
    """One client process, which runs within a `with` block. All methods block.

    Attributes:
        kind: of the next messages; "fifo" ones have keys, "normal" ones none.
        key_count: the number of messages in a batch; each has another key.
        numbers: those of the next messages.
        calls: the sends. An error names no message, so it counts for each one of its batch.
    """

    client: Session

    def __init__(self, field: GrpcField, history: KeyedHistory) -> None:
        self.field, self.history = field, history
        self.kind, self.key_count = "fifo", 6
        self._batches_left = 0
        history.hidden_ns, history.ordered = HIDDEN_S * 10**9, {"fifo"}
        self.numbers = count()
        self.calls: list[Call] = []
        # The messages of the running `send` step.
        self._batch: list[Keyed] = []
        self._lock = threading.Lock()
        self._last_error = ""
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        field, setup, done = self.field, self.field.setup, threading.Event()
        self.client = self._stack.enter_context(
            grpc_client(
                setup.language,
                field.endpoint,
                field.folder / setup.language,
                tls=setup.has_tls,
                keys=SHOP if setup.has_users else None,
                variables={"GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(field.authority.path)},
            )
        )
        thread = threading.Thread(target=self._work, args=(done,))
        thread.start()
        self._stack.callback(thread.join)
        self._stack.callback(done.set)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
        (self.field.folder / "client.out").write_text(self.client.report.output)

    def consume(self, consumers: Mapping[str, str] = CONSUMERS) -> None:
        """Let consumers start, without waiting for them."""
        for group, step in consumers.items():
            self.history.handled.setdefault(group, [])
            self.client.begin(f"{step},as={group},topic={TOPIC},group={group}")

    def start(self) -> None:
        """Start all consumers and the sends, and wait for the first deliveries."""
        self.consume()
        self.resume()
        with self.outage(HIDDEN_S):
            self.wait_for_sends()
        self.check()

    def _work(self, done: threading.Event) -> None:
        """Record the client's events, and send a message of each key at a time."""
        events, position = self.client.report.events, 0
        while not done.wait(_PAUSE_S):
            for event in events[position:]:
                position += 1
                self._record(event)
            self.history.observed_ns = _now()
            if self._batch:
                continue
            with self._lock:
                if not self._batches_left:
                    continue
                self._batches_left -= 1
                keys = [f"key{n}" if self.kind == "fifo" else "" for n in range(self.key_count)]
                self._batch = [Keyed(key, next(self.numbers)) for key in keys]
            bodies = " ".join(f"{key}_{number}" for key, number in self._batch)
            options = f"kind={self.kind},groups={self.key_count},pause=0.1,bodies={bodies}"
            self.client.begin(f"send,as=send,topic={TOPIC},{options}")

    def _record(self, event: Event) -> None:
        name, step = event["event"], event["step"]
        if name in ("error", "failed"):
            self._last_error = f"{step}: {event['error']}"
        if step == "send" and name in ("error", "end"):
            is_acknowledged = name == "end" and not self.history.failures
            self.calls += [Call(key, f"{key}_{n}", is_acknowledged) for key, n in self._batch]
        if name == "failed":
            self.history.failures.append(self._last_error)
        elif step == "send" and name == "end":
            if not self.history.failures:
                self.history.acked |= dict.fromkeys(self._batch, _now())
            self._batch = []
        elif step in self.history.handled and name in ("received", "handled"):
            key, _, number = event["body"].partition("_")
            handling = Handling(Keyed(key, int(number)), name == "handled", _now())
            self.history.handled[step].append(handling)

    @contextmanager
    def outage(self, after_s: int = 0) -> Iterator[None]:
        """Messages may wait while the block runs, and for `after_s` more."""
        outages, begun_ns = self.history.outages, _now()
        outages.append(running := (begun_ns, sys.maxsize))
        yield
        outages[outages.index(running)] = begun_ns, _now() + after_s * 10**9

    def suffer(self, fault: str, seconds: float = 1.5) -> None:
        """Let one of `FAULTS` last so long, wait for further sends, and check."""
        with self.outage(), FAULTS[fault](self.field):
            time.sleep(seconds)
        self.wait_for_sends()
        self.check()

    def resume(self, batches: int = sys.maxsize) -> None:
        """Send so many further batches."""
        with self._lock:
            self._batches_left = batches

    def pause(self) -> None:
        """Stop the sends, and wait for the last one."""
        self.resume(0)
        self.wait_until_idle()

    def wait_until_idle(self) -> None:
        """Wait until all batches are sent."""

        def is_idle() -> bool:
            with self._lock:
                return not (self._batches_left or self._batch)

        self._wait(is_idle, "the last send")

    def wait_for_sends(self, batches: int = 2) -> None:
        """Wait until further messages are acknowledged; the first batch may have begun earlier."""
        enough = len(self.history.acked) + batches * self.key_count
        self._wait(lambda: len(self.history.acked) >= enough, "acknowledged sends")

    def _wait(self, is_done: Callable[[], bool], what: str) -> None:
        with suppress(AssertionError):
            wait_until(lambda: is_done() or self.history.failures, HIDDEN_S + ROUTES_S)
        assert is_done(), f"progress: gRPC clients wait for {what}; {self._last_error}"

    def drain(self) -> None:
        """Wait until each group has all acknowledged messages, or one has been hidden too long."""
        history, acked = self.history, set(self.history.acked)

        def is_over() -> bool:
            if not any(acked - history.first_deliveries(g).keys() for g in history.handled):
                return True
            time.sleep(4 * _PAUSE_S)  # the rule takes long
            return bool(history.failures) or any(hidden_within_lease(history))

        wait_until(is_over, 5 * ROUTES_S, "the messages of gRPC clients")
        history.due |= acked
        history.dead_letters = [g for g in history.handled if self._has_topic(f"%DLQ%{g}")]

    def _has_topic(self, topic: str) -> bool:
        command = request(RequestCode.GET_ROUTEINFO_BY_TOPIC, {"topic": topic})
        codes = []
        for address in self.field.name_servers.split(";"):
            with suppress(OSError):
                codes.append(ask(address, command).code)
        assert codes, "no name server responds"
        return 0 in codes

    def check(self) -> None:
        """Drain, and raise AssertionError if the checker finds a violation."""
        self.drain()
        found = check_keyed(self.history)
        assert not found, "\n".join(f"{v.rule}: {v.text}" for v in found)
