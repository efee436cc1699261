"""The causes of a consumer group's problems, as a table: condition, delay, cause. No I/O.

A rebalance, a failover or a slow handler looks like a problem for a while. So a rule that applies
is only a suspicion, which is reported once it has lasted for the rule's delay.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from ledgermq.remoting.bodies.health import Cause, Kind
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.shares import Report, different_subscriptions, wrong_shares

from .facts import CONFIRM, STALL, STUCK, GroupFacts, Now
from .holdups import lasting
from .progress import Progress
from .stalls import Stall, StalledGroup

# Java and Go consumers need up to 50 s for a new leader or queue: they refresh routes every 30 s,
# and rebalance and lock every 20 s. These rounds last 55 s by default.
_SETTLE: Final = 11
_AFTER_STALL: Final = _SETTLE - STALL
# In place of a cause: nothing is wrong, as far as is known.
_FINE: Final = ""
# In place of a cause: nothing is wrong, and the queue's messages do not count as waiting.
IN_TIME: Final = "in_time"


@dataclass(frozen=True, slots=True)
class Rule[S, R]:
    """A cause is reported once its condition has held for `delay` rounds."""

    condition: Callable[[S], R]
    delay: int
    cause: str


class Suspicion(NamedTuple):
    """A rule that applies.

    Attributes:
        delay: the rounds for which it must last.
        head: that of its stalled queue; it ends when the head moves. None: it needs no stall.
    """

    cause: Cause
    delay: int
    head: int | None = None

    @property
    def key(self) -> object:
        """Equal for two suspicions if the later one continues the earlier one."""
        cause = self.cause
        # A handler that fails slowly is seen now while it runs, now between two deliveries.
        kind = Kind.BLOCKING_MESSAGE if cause.kind == Kind.RETRIED_MESSAGE else cause.kind
        # The detail of a cut has the offset for which the group waits.
        progress = cause.detail if cause.kind == Kind.CUT else ""
        return kind, cause.topic, *cause.queue_ids, self.head, progress


# --- the table ------------------------------------------------------------------------------------
#
# For a queue whose head has not moved for `STALL` rounds, the first rule that applies decides. A
# condition that returns a text gives the evidence.

StallRules = Sequence[Rule[Stall, object]]

OF_ANY_STALL: Final[StallRules] = (
    Rule(lambda s: not s.queue.is_readable, CONFIRM, Kind.UNREADABLE_QUEUE),
    # Some clients consume without heartbeats. A rejection has its own rule.
    Rule(lambda s: not s.group.facts.members and s.group.moves, 0, _FINE),
    Rule(lambda s: not s.group.facts.members and s.group.facts.rejection, 0, _FINE),
    Rule(lambda s: not s.group.facts.members, _AFTER_STALL, Kind.NO_MEMBERS),
    Rule(lambda s: s.obstacle.denial, CONFIRM, Kind.MISSING_RIGHTS),
    Rule(lambda s: s.is_paused and not s.runs_long, 0, _FINE),  # a pause has its own rule
    Rule(lambda s: not s.runs_long and s.obstacle.filter_wait, CONFIRM, Kind.FILTER_WAIT),
    Rule(lambda s: s.obstacle.cut and s.group.moves, 0, _FINE),
    Rule(lambda s: s.obstacle.cut, CONFIRM, Kind.CUT),
    Rule(lambda s: s.queue.is_at_key_limit and not s.group.moves, CONFIRM, Kind.KEY_LIMIT),
    Rule(lambda s: s.is_within_timeout and s.has_failed_often, CONFIRM, Kind.RETRIED_MESSAGE),
    Rule(lambda s: s.is_within_timeout and s.has_waited, 0, _FINE),
    Rule(lambda s: s.is_within_timeout, 0, IN_TIME),
    Rule(lambda s: s.is_in_new_batch and s.has_failed_often, CONFIRM, Kind.RETRIED_MESSAGE),
    Rule(lambda s: s.is_in_new_batch, 0, _FINE),
    Rule(lambda s: not s.group.moves and s.obstacle.full_disk, CONFIRM, Kind.FULL_DISK),
)
OF_ORDERED_POPS: Final[StallRules] = (
    Rule(lambda s: s.has_failed_often, CONFIRM, Kind.RETRIED_MESSAGE),
    # Other keys may pass the message.
    Rule(lambda s: s.runs_long and s.is_overtaken, CONFIRM, Kind.BLOCKING_MESSAGE),
    Rule(lambda s: s.group.has_backlog, 0, _FINE),
    Rule(lambda s: s.queue.in_flight > 0, CONFIRM, Kind.BLOCKING_MESSAGE),
    Rule(lambda _: True, _AFTER_STALL, Kind.NOT_FETCHING),
)
OF_POPS: Final[StallRules] = (
    Rule(lambda s: s.group.only_receives and s.queue.in_flight > 0, CONFIRM, Kind.BLOCKING_MESSAGE),
    # A pop may take any queue, and a client may have a buffer.
    Rule(lambda s: s.group.moves and not s.is_overtaken, 0, _FINE),
    Rule(lambda s: s.runs_long, CONFIRM, Kind.BLOCKING_MESSAGE),
    # An invisible message may wait for its retry.
    Rule(lambda s: s.group.moves or s.queue.fetched == s.queue.end or s.queue.is_awaited, 0, _FINE),
    Rule(lambda s: s.queue.in_flight > 0, CONFIRM, Kind.BLOCKING_MESSAGE),
    Rule(lambda _: True, _AFTER_STALL, Kind.NOT_FETCHING),
)
OF_PULLS: Final[StallRules] = (
    Rule(lambda s: s.is_uncommitted, _AFTER_STALL, Kind.NOT_COMMITTING),
    # A member reports the handler of the message.
    Rule(lambda s: s.runs_long, CONFIRM, Kind.BLOCKING_MESSAGE),
    Rule(lambda s: s.has_failed_often, CONFIRM, Kind.RETRIED_MESSAGE),
    Rule(lambda s: s.handler, 0, _FINE),  # its turn has just come, or it waits for its delay
    # A member reports the queue. A new group may start at the end, and commits only later.
    Rule(lambda s: s.reader and s.held is None and not s.queue.has_offset, 0, _FINE),
    Rule(lambda s: s.reader and s.held is None, _AFTER_STALL, Kind.NOT_FETCHING),
    Rule(lambda s: s.is_suspended, CONFIRM, Kind.RETRIED_MESSAGE),
    Rule(lambda s: s.waits_for_its_turn, 0, _FINE),
    Rule(lambda s: s.may_lack_lock, _AFTER_STALL, Kind.BLOCKING_MESSAGE),
    Rule(lambda s: s.reader, CONFIRM, Kind.BLOCKING_MESSAGE),
    # No member reports the queue.
    Rule(lambda s: s.has_vanished_lock, CONFIRM, Kind.VANISHED_LOCK),
    Rule(lambda s: s.group.silent, CONFIRM, Kind.SILENT_MEMBER),
    Rule(lambda s: not s.group.unknown, _AFTER_STALL, Kind.UNREAD_QUEUE),
    Rule(lambda s: s.group.has_backlog or not s.queue.has_offset, 0, _FINE),
    Rule(lambda s: s.queue.in_flight > 0, _AFTER_STALL, Kind.BLOCKING_MESSAGE),
    Rule(lambda _: True, _AFTER_STALL, Kind.NOT_FETCHING),
)

# For a whole group, all rules apply. A condition yields the evidence of each cause.

OF_MEMBERS: Final[Sequence[Rule[StalledGroup, Iterable[Cause]]]] = (
    Rule(lambda g: _rejections(g.facts, g.now), 0, Kind.MISSING_RIGHTS),
    Rule(lambda g: lasting(g, Kind.PAUSED_HANDLER), CONFIRM, Kind.PAUSED_HANDLER),
    Rule(lambda g: lasting(g, Kind.REQUEUED_TASK), CONFIRM, Kind.REQUEUED_TASK),
    Rule(lambda g: _differences(g.facts), 0, Kind.DIFFERENT_SUBSCRIPTIONS),
    Rule(lambda g: _shares(g.facts, Kind.UNREAD_QUEUE), _SETTLE, Kind.UNREAD_QUEUE),
    Rule(lambda g: _shares(g.facts, Kind.SHARED_QUEUE), STUCK, Kind.SHARED_QUEUE),
    Rule(lambda g: _shares(g.facts, Kind.IDLE_MEMBERS), STUCK, Kind.IDLE_MEMBERS),
)
OF_PROGRESS: Final[Sequence[Rule[Progress, Iterable[Cause]]]] = (
    Rule(Progress.a_member_may_not_pull, CONFIRM, Kind.REJECTED_PULLS),
    Rule(lambda progress: progress.skipped, 0, Kind.SKIPPED_MESSAGES),
    Rule(Progress.most_deliveries_fail, CONFIRM, Kind.FAILING_HANDLER),
    Rule(Progress.a_retry_has_failed_often, 0, Kind.RETRIED_MESSAGE),
    Rule(Progress.members_crash, 0, Kind.CRASH_LOOP),
    Rule(Progress.the_lag_grows, 0, Kind.TOO_SLOW),
    Rule(Progress.a_message_exceeds_the_wait_limit, 0, Kind.OVERDUE),
    Rule(Progress.an_unread_message_expires_soon, 0, Kind.RETENTION),
    Rule(lambda progress: progress.holding, 0, Kind.HOLDS_DISK),
    Rule(lambda progress: progress.threatened, 0, Kind.FILLING_DISK),
    Rule(lambda progress: progress.losses(Kind.REMOVED_MESSAGES), 0, Kind.REMOVED_MESSAGES),
    Rule(lambda progress: progress.losses(Kind.REMOVED_WHILE_IDLE), 0, Kind.REMOVED_WHILE_IDLE),
    Rule(Progress.a_topic_is_dropped, 0, Kind.DROPPED_TOPIC),
    Rule(Progress.names_lack_a_subscriber, STUCK, Kind.UNREAD_NAMES),
    Rule(Progress.a_client_lacks_a_library, 0, Kind.MISSING_LIBRARY),
    Rule(Progress.a_client_is_outdated, 0, Kind.OUTDATED_CLIENT),
)


def _rejections(group: GroupFacts, now: Now) -> Iterator[Cause]:
    if group.rejection and (not group.members or any(q.is_stalled(now) for q in group.queues)):
        yield Cause(detail=group.rejection)


def _reports(group: GroupFacts) -> list[Report]:
    return [(member.client_id, member.info) for member in group.members if member.info]


def _differences(group: GroupFacts) -> Iterator[Cause]:
    return different_subscriptions(_reports(group), pops=group.pops)


def _shares(group: GroupFacts, kind: Kind) -> Iterator[Cause]:
    reports, name = _reports(group), group.broker_name
    if group.shared and reports and len(reports) == len(group.members):
        queues = (MessageQueue(broker_name=name, topic=t, queue_id=q) for t, q in group.shared)
        pulling = [r for r in reports if r[1].properties.get("PROP_CONSUME_TYPE") != "CONSUME_POP"]
        yield from (cause for cause in wrong_shares(pulling, queues) if cause.kind == kind)


# --- applying it ----------------------------------------------------------------------------------


def of_stall(readers: Sequence[Stall]) -> Suspicion | None:
    """Return why a queue does not move; None if one of its readers has a harmless reason."""
    found = [_first_rule(stall) for stall in readers]
    return found[0] if all(found) else None


def _first_rule(stall: Stall) -> Suspicion | None:
    queue = stall.queue
    own = OF_POPS if queue.is_unordered_pop else OF_ORDERED_POPS if queue.is_popped else OF_PULLS
    rule, result = next(
        (r, result) for r in (*OF_ANY_STALL, *own) if (result := r.condition(stall))
    )
    if rule.cause == _FINE:
        return None
    cause = stall.evidence(rule.cause)
    if isinstance(result, str):
        cause.detail = result
    return Suspicion(cause, rule.delay, queue.head)


def of_group[S](rules: Sequence[Rule[S, Iterable[Cause]]], subject: S) -> Iterator[Suspicion]:
    """Yield the suspicions of all rules that apply."""
    for rule in rules:
        for cause in rule.condition(subject):
            cause.kind = rule.cause
            yield Suspicion(cause, rule.delay)
