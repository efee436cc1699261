"""Faults, leaders and answers of a chaos run, for figures and report.

Times are in ns, from the same monotonic clock as those of the history.
"""

import time
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

LINES_KEPT = 2000
INTERRUPTED = 130
# The faults of `faults_program`. They need a user's program, so the catalogue does not have them.
DELIVER_AGAIN, STORE_TWICE = "deliver again", "store twice"
REBALANCE, KILL_PROXY = "rebalance", "kill the proxy"
DUPLICATES = (DELIVER_AGAIN, STORE_TWICE)
FOR_PROGRAMS = (*DUPLICATES, REBALANCE, KILL_PROXY)
# The faults of `faults_service`. In the catalogue they would change the faults of every seed.
KILL_WORKER, STOP_WORKER = "kill a worker", "SIGTERM of a worker"
LONG_OUTAGE, LOSE_RESPONSES = "long outage", "lose responses"
SLOW_COMMIT = "slow commit"
OF_WORKERS = (KILL_WORKER, STOP_WORKER)
FAILING_SENDS = (LONG_OUTAGE, LOSE_RESPONSES)
FOR_SERVICES = (*OF_WORKERS, *FAILING_SENDS, SLOW_COMMIT)
# These find the common bugs of a service, so they come first.
MAIN_FAULTS = (*DUPLICATES, KILL_WORKER, *FAILING_SENDS)
# The situations that expose those bugs.
REPEATED = "a handler gets a message again"
IN_HAND = "a worker is killed with a message in hand"
FAILED_SEND = "a send fails and stores nothing"
BACKLOG = "a consumer returns to a backlog"
CHECKED = "an open transaction is checked"


def clock_shift_ns() -> int:
    """Return what to add to a time of the wall clock to get that of the monotonic clock."""
    return time.monotonic_ns() - time.time_ns()


class Fault(NamedTuple):
    """An injected fault.

    Attributes:
        kind: its name in the catalogue, for example "kill the leader".
        victims: the affected nodes or links, for example "n1" or "n0-n2".
        begun_ns: time at which it was in effect.
        healed_ns: time of the repair; a killed node was started then.
    """

    kind: str
    victims: tuple[str, ...]
    begun_ns: int
    healed_ns: int


class LeaderSeen(NamedTuple):
    """A change of the ready leader; "" if there was none from then on."""

    at_ns: int
    node: str


class SendSeen(NamedTuple):
    """A send with its latency."""

    ms: float
    begun_ns: int
    is_acknowledged: bool


class CatchUp(NamedTuple):
    """A node received the part of the log that it had missed.

    Attributes:
        behind_bytes: length of the missing part.
        begun_ns: time at which the node was back.
        ended_ns: time at which it had this part.
    """

    node: str
    behind_bytes: int
    begun_ns: int
    ended_ns: int


class Printed(NamedTuple):
    """A line that a user's program printed."""

    at_ns: int
    text: str


class Exit(NamedTuple):
    """A command ended by itself."""

    at_ns: int
    code: int


class Place(NamedTuple):
    """Where a message is stored."""

    topic: str
    queue_id: int
    offset: int


class Span(NamedTuple):
    """The time between two moments; by default it is empty."""

    begun_ns: int = 0
    ended_ns: int = 0

    @property
    def length_ns(self) -> int:
        """Its length."""
        return self.ended_ns - self.begun_ns

    def overlaps(self, other: Span) -> bool:
        """Whether both have a moment in common."""
        return self.begun_ns <= other.ended_ns and other.begun_ns <= self.ended_ns


class Occurrence(NamedTuple):
    """A situation has occurred.

    Attributes:
        subject: a topic, or the result of `reading`.
        times: the number of messages that it concerned.
        doubt: why it may not have exposed the bug; "" if it has.
    """

    situation: str
    subject: str
    at_ns: int
    times: int = 1
    doubt: str = ""
    lasted_ns: int = 0


def reading(group: str, topic: str) -> str:
    """Return the name of a topic as one consumer group reads it."""
    return f"{topic} in group {group}"


@dataclass(slots=True)
class TopicAudit:
    """What a user's program stored in a topic.

    Attributes:
        messages: all of them, with the duplicates.
        injected: copies that the faults "store twice" and "deliver again" made.
        retried: further messages with the id of another: a client has repeated a send.
        resent: messages by which the program repeated a send that a fault may have made fail.
        sent_twice: other messages with the keys, tag and body of another, and an id of their own.
        gap: the longest time between two messages.
        usual_gap_ns: the median of these times.
        is_keyed: each message has a key for its order, and some share theirs.
    """

    name: str
    messages: int
    injected: int = 0
    retried: int = 0
    sent_twice: int = 0
    gap: Span = field(default_factory=Span)
    usual_gap_ns: int = 0
    resent: int = 0
    is_keyed: bool = False

    @property
    def duplicates(self) -> int:
        """The number of messages that repeat another."""
        return self.injected + self.retried + self.resent + self.sent_twice


@dataclass(slots=True)
class GroupAudit:
    """What a consumer group of a user's program did.

    Attributes:
        topics: those that it subscribed, without its retry topics.
        broadcasts: its members keep their offsets themselves, so the brokers have no statistics.
        finished: the number of messages before its highest committed offsets.
        left: messages that it never finished: unread, unacknowledged, or waiting for a retry.
        delivered_again: messages by which the fault "deliver again" moved its committed offsets
            back; it also repeats those that it had handled and not committed.
        stall: the longest time in which it had a backlog and its offsets did not move.
        backlog: samples, each a time and the number of unfinished messages.
        is_ordered: whether it consumes in order; None until a member has said so.
    """

    name: str
    topics: set[str] = field(default_factory=set)
    broadcasts: bool = False
    finished: int = 0
    left: int = 0
    retries: int = 0
    dead_letters: int = 0
    delivered_again: int = 0
    stall: Span = field(default_factory=Span)
    backlog: list[tuple[int, int]] = field(default_factory=list)
    is_ordered: bool | None = None


@dataclass(slots=True)
class Audit:
    """What the brokers have stored about a user's program at its end.

    Attributes:
        open_transactions: without a commit or rollback, also those that the brokers gave up.
        delayed: delayed messages that are not due yet.
        incomplete: why some figures may be too low; empty if all was counted.
        active_ns: times at which the program stored or consumed messages, ascending.
        transactional: the topics with transactions.
        occurrences: of the situations that expose bugs.
    """

    topics: list[TopicAudit] = field(default_factory=list)
    groups: list[GroupAudit] = field(default_factory=list)
    open_transactions: int = 0
    delayed: int = 0
    incomplete: list[str] = field(default_factory=list)
    active_ns: list[int] = field(default_factory=list)
    transactional: set[str] = field(default_factory=set)
    occurrences: list[Occurrence] = field(default_factory=list)

    @property
    def redeliveries(self) -> int:
        """The minimum number of messages that consumers got again."""
        return sum(group.delivered_again + group.retries for group in self.groups)


@dataclass(slots=True)
class CommandRecord:
    """What the set-up command, a worker or the check did during a run.

    Attributes:
        name: "setup", "worker 1" or "check".
        command: its command line.
        printed: its last lines.
        exits: when it ended by itself.
        times_ended: number of faults that ended it.
        has_failed: it has failed the run.
    """

    name: str
    command: str
    printed: deque[Printed] = field(default_factory=lambda: deque(maxlen=LINES_KEPT))
    exits: list[Exit] = field(default_factory=list)
    times_ended: int = 0
    has_failed: bool = False


@dataclass(slots=True)
class ProgramRecord:
    """What a user's program did during a run.

    Attributes:
        command: its command line.
        exit_code: as a shell has it, 128 and more after a signal; None while it runs.
        printed: its last lines.
        audit: its traffic.
        warnings: why the run may prove less than it seems to.
        was_stopped: chaos ended it, at the time limit or because a worker failed.
        shrunk: the result of `--shrink`, in a sentence.
    """

    command: str
    begun_ns: int
    ended_ns: int = 0
    exit_code: int | None = None
    printed: deque[Printed] = field(default_factory=lambda: deque(maxlen=LINES_KEPT))
    audit: Audit = field(default_factory=Audit)
    warnings: list[str] = field(default_factory=list)
    workers: list[CommandRecord] = field(default_factory=list)
    check: CommandRecord | None = None
    was_stopped: bool = False
    shrunk: str = ""
    setup: CommandRecord | None = None

    @property
    def commands(self) -> list[CommandRecord]:
        """The set-up command, the workers and the check."""
        return list(filter(None, [self.setup, *self.workers, self.check]))

    @property
    def is_service(self) -> bool:
        """Whether it has a worker or a check."""
        return bool(self.workers or self.check)

    @property
    def own_exit_code(self) -> int:
        """Its exit code; 0 if chaos has caused that."""
        return 0 if self.was_stopped else self.exit_code or 0


@dataclass(slots=True)
class DrillRecord:
    """What `ledgermq drill` has found, besides the sends and terms of its run.

    Attributes:
        leader, term: before the fault.
        new_leader, new_term: after it; "" and 0 if the broker group had no leader.
        limit_ms: the longest pause that passes; None for any.
        arrivals_ns: time of each first delivery, ascending.
        caught_up_ns: when the old leader had caught up; 0 if it has not.
        problems: what did not recover in time.
        warnings: what does not change the verdict.
        needs_failover: False for a change by `apply`, which may leave the leader alone.
    """

    cluster: str
    broker_group: str
    leader: str
    term: int
    limit_ms: int | None = None
    new_leader: str = ""
    new_term: int = 0
    arrivals_ns: list[int] = field(default_factory=list)
    caught_up_ns: int = 0
    lost: int = 0
    repeated: int = 0
    failed_sends: int = 0
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    needs_failover: bool = True


@dataclass(slots=True)
class RunRecord:
    """One run.

    Attributes:
        seed: random seed of the faults and their times.
        nodes: names of the brokers.
        impossible: kinds of faults that are not possible on this machine or for this user.
        calm_until_ns: time at which the first fault was started, 0 without faults. Its `begun_ns`
            is up to a second later.
        answers_ns: time of each acknowledgement, ascending.
        read: number of messages that consumers got.
        violations: violations found by the checker.
        again: the command that repeats the same faults.
        program: the user's program that ran meanwhile.
        drill: the run is one of `ledgermq drill`, and has no seed.
        shift_ns: see `clock_shift_ns`.
        send_error: the error of the last send; "" if it was acknowledged.
        terms: the terms that had a leader, each with that node and the time of its election.
        slowest_sends: by each tenth of a second, its slowest acknowledged send and failed send.
    """

    seed: int
    nodes: tuple[str, ...]
    begun_ns: int
    ended_ns: int = 0
    calm_until_ns: int = 0
    faults: list[Fault] = field(default_factory=list)
    leaders: list[LeaderSeen] = field(default_factory=list)
    catch_ups: list[CatchUp] = field(default_factory=list)
    impossible: set[str] = field(default_factory=set)
    answers_ns: list[int] = field(default_factory=list)
    read: int = 0
    violations: list[str] = field(default_factory=list)
    again: str = ""
    program: ProgramRecord | None = None
    drill: DrillRecord | None = None
    shift_ns: int = field(default_factory=clock_shift_ns)
    send_error: str = ""
    terms: dict[int, LeaderSeen] = field(default_factory=dict)
    slowest_sends: dict[tuple[int, bool], SendSeen] = field(default_factory=dict)

    @property
    def title(self) -> str:
        """Its name in the report."""
        return f"Drill of {self.drill.broker_group}" if self.drill else f"Run {self.seed:#x}"

    def note_term(self, term: int, node: str, begun_ns: int) -> None:
        """Note a broker's report of a term; the earliest time is the most exact one."""
        begun = LeaderSeen(begun_ns, node)
        self.terms[term] = min(begun, self.terms.get(term, begun))

    def with_send_error(self, text: str) -> str:
        """Add the error of the sends to a text, if they fail."""
        return f"{text}; sends fail: {self.send_error}" if self.send_error else text

    def note_send(self, begun_ns: int, ended_ns: int, *, is_acknowledged: bool) -> None:
        """Note the latency of a send."""
        send = SendSeen((ended_ns - begun_ns) / 1e6, begun_ns, is_acknowledged)
        key = begun_ns // 10**8, is_acknowledged
        self.slowest_sends[key] = max(send, self.slowest_sends.get(key, send))

    def note_leader(self, node: str, at_ns: int) -> None:
        """Note which node leads at this time."""
        if not self.leaders or self.leaders[-1].node != node:
            self.leaders.append(LeaderSeen(at_ns, node))
