"""Finds the moment at which a fault exposes a bug of a service.

Such a moment lasts a few milliseconds. So the user's processes run in short steps, between SIGCONT
and SIGSTOP, and the leader is examined while they stand still. That works with any client.
"""

import math
import re
import signal
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from ledgermq import MessageQueue
from ledgermq.local.chaos.auditing.traces import FIRST_CHECK_MS, real_topic
from ledgermq.local.chaos.auditing.traffic import Traffic, Unanswered, ask, queue_end
from ledgermq.local.chaos.auditing.watch import Watch
from ledgermq.local.chaos.running.children import Child
from ledgermq.local.chaos.running.workers import Worker
from ledgermq.local.cluster import FIRST_GROUP, Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.names import HALF_TOPIC
from ledgermq.tooling.report.record import (
    DUPLICATES,
    IN_HAND,
    KILL_WORKER,
    LOSE_RESPONSES,
    REPEATED,
    Span,
)
from ledgermq.tooling.servers import Server

from .acks import Ack, Acks

# Seconds that a worker runs at a time. In a much longer step, it may have finished the work too.
_STEP_S, _LONGEST_STEP_S = 0.003, 0.05
# Seconds of the wait, and the greatest age of a target until then. Afterwards any age will do.
_FRESH_MS = ((1.5, 70), (2.0, 120))
# After this wait, any subject will do.
_ANY_SUBJECT_S = 2.5
# Other workers stand still meanwhile, maybe with a lock for which SQLite waits only 5 s.
_AIM_S, _AIM_AMONG_WORKERS_S = 6.0, 3.0
# Time for the requests that frozen processes have sent; and for a send, and for its commit.
_SETTLE_S, _SEND_S, _COMMIT_S = 0.15, 0.03, 0.02
_RECENT_HALVES = 100
_MAX_PEEKED_BYTES = 1 << 20
# In a record, the topic and the length of the properties precede the properties.
_HALF = re.compile(HALF_TOPIC.encode() + rb"..[^\0]*?REAL_TOPIC\x01([^\x02]+)", re.DOTALL)
# The Python client pauses after a pull that was held for less than 20 ms.
_SHORT_POLLING = b"longPollingEnable=false\nshortPollingTimeMills=21\n"
# Longer than a round of transaction checks, and shorter than a client's default send timeout.
_HELD_S = 1.4
# The leader asks a random producer, which may be the frozen sender.
_EARLY_CHECKS = 4
_BY_OTHERS = (
    "the acknowledgement may have come from another process than the killed worker. Consume only in"
    " a --worker, and keep the default client ids, which name the process"
)


def target(acks: Iterable[Ack], lacking: Collection[str], waited_s: float) -> Ack | None:
    """Return the acknowledgement at which to kill; the longer the wait, the less it demands."""
    most_ms = next((ms for until_s, ms in _FRESH_MS if waited_s <= until_s), math.inf)
    for ack in sorted(acks, key=lambda ack: (ack.subject not in lacking, ack.age_ms)):
        is_wanted = not lacking or ack.subject in lacking or waited_s > _ANY_SUBJECT_S
        if is_wanted and ack.age_ms <= most_ms:
            return ack
    return None


def half_topics(log: bytes) -> set[str]:
    """Return the topics of the half messages in a part of the log, unless a check stored them."""
    if b"TRANSACTION_CHECK_TIMES" in log:
        return set()
    return {topic.decode(errors="replace") for topic in _HALF.findall(log)}


class Aim:
    """Aims the faults of one run.

    Attributes:
        program: the load, once it runs; None if it must not be frozen.
        halt: set it to end all waits.
    """

    def __init__(self, traffic: Traffic, watch: Watch, workers: Sequence[Worker]) -> None:
        self.traffic = traffic
        self.watch = watch
        self.workers = workers
        self.program: Child | None = None
        self.halt = threading.Event()
        # The topics with transactions, and those of which a half message was caught.
        self._transactional: set[str] = set()
        self._caught: set[str] = set()

    def lacks(self, kind: str) -> bool:
        """Whether a further fault of this kind may cause a situation that a subject lacks."""
        if kind == LOSE_RESPONSES:
            return bool(self._transactional - self._caught)
        situation = {KILL_WORKER: IN_HAND, **dict.fromkeys(DUPLICATES, REPEATED)}.get(kind)
        return bool(situation and self.watch.lacking(situation, surely=True))

    @contextmanager
    def at_ack(self, worker: Worker) -> Iterator[Ack | None]:
        """Freeze a worker for the block, just after an acknowledgement; None if it gives none.

        If its handler acknowledges first, it now has a message that nobody will get again.
        """
        with ExitStack() as stack:
            stack.enter_context(self._disturbing(self.workers))
            ack = None
            with suppress(*Unanswered):
                leader = stack.enter_context(self.traffic.leader())
                # A push consumer commits with its next pull, so end each pull within about 0.2 s.
                stack.enter_context(
                    _configured(leader, _SHORT_POLLING, b"longPollingEnable=true\n")
                )
                ack = self._step_to_ack(worker, leader)
            yield ack

    def _step_to_ack(self, worker: Worker, leader: Server) -> Ack | None:
        _signal(self.workers, signal.SIGSTOP)
        time.sleep(_SETTLE_S)
        acks, lacking = Acks(self.traffic, self.watch, leader), self.watch.lacking(IN_HAND)
        for waited_s in self._steps(_AIM_AMONG_WORKERS_S if self.workers[1:] else _AIM_S):
            begun_s = time.monotonic()
            worker.send_signal(signal.SIGCONT)
            time.sleep(_STEP_S)
            worker.send_signal(signal.SIGSTOP)
            was_short = time.monotonic() - begun_s <= _LONGEST_STEP_S
            if (ack := target(acks.new(), lacking, waited_s)) and was_short:
                return ack if self._is_only_sender(worker, ack) else ack._replace(doubt=_BY_OTHERS)
        return None

    def _is_only_sender(self, worker: Worker, ack: Ack) -> bool:
        """Whether the worker has a member of the consumer group, and the running load has none."""
        ids = [member.client_id for member in self.traffic.admin.members(ack.group)]
        is_in_load = self.program is not None and any(map(self.program.has_client, ids))
        return any(map(worker.has_client, ids)) and not is_in_load

    def catch_half(self, cluster: Cluster, leader: Node, followers: Sequence[Node]) -> bool:
        """Pause the followers while the leader has an uncommitted half message; False if none.

        Its producer waits for the response, so it has not begun the local transaction. The caller
        resumes the followers in any case.
        """
        with suppress(*Unanswered):
            self._transactional |= self._recent_half_topics()
        if self.program is None or not self._transactional:
            return False
        wanted = self._transactional - self._caught or self._transactional
        producers: list[Worker | Child] = [self.program, *self.workers]
        with self._disturbing(producers):
            # Producers and followers run in turns, so no new half message is committed unseen.
            for _ in self._steps(_AIM_S):
                cluster.send_signal(followers, signal.SIGSTOP)
                start = cluster.log_end(leader)
                _signal(producers, signal.SIGCONT)
                time.sleep(_SEND_S)
                _signal(producers, signal.SIGSTOP)
                if caught := wanted & half_topics(_log(leader, start, cluster.log_end(leader))):
                    self._caught |= caught
                    return True
                cluster.send_signal(followers, signal.SIGCONT)
                time.sleep(_COMMIT_S)
        return False

    def check_early(self, cluster: Cluster, leader: Node, followers: Sequence[Node]) -> bool:
        """Hold the load inside some transactions while they are checked; False if it has none.

        A pause of `transactionTimeOut` would fail the send, so the leader checks at once instead.
        """
        caught, held = self._caught.copy(), 0
        with suppress(*Unanswered), self.traffic.leader() as server:
            if self.program is None or not self._recent_half_topics():
                return False
            usual = b"transactionTimeOut=%d\n" % FIRST_CHECK_MS
            try:
                with _configured(server, b"transactionTimeOut=1\n", usual):
                    while held < _EARLY_CHECKS and self.catch_half(cluster, leader, followers):
                        with self._disturbing([self.program]):
                            self.program.send_signal(signal.SIGSTOP)
                            cluster.send_signal(followers, signal.SIGCONT)
                            self.halt.wait(_HELD_S)
                        held += 1
                        self.halt.wait(_SETTLE_S)
            finally:
                cluster.send_signal(followers, signal.SIGCONT)
                self._caught = caught  # these sends have not failed
        return held > 0

    def _recent_half_topics(self) -> set[str]:
        with self.traffic.leader() as leader:
            end = queue_end(leader, HALF_TOPIC)
        queue = MessageQueue(HALF_TOPIC, FIRST_GROUP, 0)
        return set(map(real_topic, self.traffic.read(queue, max(0, end - _RECENT_HALVES), end)))

    def _steps(self, limit_s: float) -> Iterator[float]:
        """Yield the seconds since the first step, until the limit or `halt`."""
        begun_s = time.monotonic()
        while (waited_s := time.monotonic() - begun_s) < limit_s and not self.halt.is_set():
            yield waited_s

    @contextmanager
    def _disturbing(self, commands: Sequence[Worker | Child]) -> Iterator[None]:
        """Resume the commands after the block; their sends may have timed out in it."""
        begun_ns = time.monotonic_ns()
        try:
            yield
        finally:
            _signal(commands, signal.SIGCONT)
            self.watch.frozen.append(Span(begun_ns, time.monotonic_ns()))


def _signal(commands: Iterable[Worker | Child], number: signal.Signals) -> None:
    for command in commands:
        command.send_signal(number)


@contextmanager
def _configured(leader: Server, during: bytes, afterwards: bytes) -> Iterator[None]:
    try:
        ask(leader, RequestCode.UPDATE_BROKER_CONFIG, None, during)
        yield
    finally:
        with suppress(*Unanswered):
            ask(leader, RequestCode.UPDATE_BROKER_CONFIG, None, afterwards)


def _log(node: Node, start: int | None, end: int | None) -> bytes:
    """Read a part of a broker's log from its file, since no request reads uncommitted entries."""
    if start is None or end is None or end <= start:
        return b""
    files = (path for path in node.store.glob("dledger-*/data/*") if path.name.isdecimal())
    if path := max((path for path in files if int(path.name) <= start), default=None):
        with suppress(OSError), path.open("rb") as file:
            file.seek(start - int(path.name))
            return file.read(min(end - start, _MAX_PEEKED_BYTES))
    return b""
