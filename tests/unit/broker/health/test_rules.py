"""The pure rules about consumer groups: suspicions, their confirmation, and the state."""

from unittest.mock import Mock

import pytest

from ledgermq.broker.consumers.health import rules
from ledgermq.broker.consumers.health.facts import (
    GroupFacts,
    MemberFacts,
    Now,
    Obstacle,
    QueueFacts,
)
from ledgermq.broker.consumers.health.outcomes import Outcomes, Totals
from ledgermq.broker.consumers.health.progress import Progress, with_sample
from ledgermq.broker.consumers.health.restarts import Restarts
from ledgermq.broker.consumers.health.stalls import StalledGroup
from ledgermq.broker.consumers.health.track import Track
from ledgermq.client.admin.findings import health_of
from ledgermq.client.admin.health import combined
from ledgermq.dashboard.pages.consumer_health import state_badge
from ledgermq.dashboard.texts import catalogue
from ledgermq.remoting.acl.rejections import MAX_GROUPS, PAUSE_MS, Rejections
from ledgermq.remoting.bodies.consumer import (
    ConsumerRunningInfo,
    HandlerInfo,
    Holdup,
    ProcessQueueInfo,
)
from ledgermq.remoting.bodies.health import Cause, GroupReport, Kind, State
from ledgermq.remoting.bodies.heartbeat import SubscriptionData
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request

HOUR_MS = 3_600_000
EPOCH_MS = 1000 * HOUR_MS


def at(seconds: float) -> Now:
    return Now(int(seconds * 1000), EPOCH_MS + int(seconds * 1000), 5000)


def key(queue_id: int) -> MessageQueue:
    return MessageQueue(broker_name="b", topic="T", queue_id=queue_id)


def queue(queue_id=0, *, lag=10, age_s=0, **more) -> QueueFacts:
    """A queue whose head, offset 5, has stayed since the time 0."""
    stored_ms = EPOCH_MS - age_s * 1000
    values = {"head": 5, "fetched": 5 + lag, "end": 5 + lag} | more
    values.setdefault("in_flight", lag - (values["end"] - values["fetched"]))
    return QueueFacts("T", queue_id, stored_ms=stored_ms, waiting_ms=stored_ms, **values)


def member(*queue_ids, name="a", language="PYTHON", handler=None, orderly=False, **state):
    state = {"commit_offset": 5, "cached_msg_min_offset": 5, "cached_msg_count": 3} | state
    info = ConsumerRunningInfo(
        properties={"PROP_CONSUMEORDERLY": str(orderly).lower()},
        mq_table={key(number): ProcessQueueInfo(**state) for number in queue_ids},
        handlers=handler and [HandlerInfo(queue=key(0), offset=5, **handler)],
    )
    return MemberFacts(name, language, info)


def facts(queues, members, obstacle=None, shared=0, rejection="") -> GroupFacts:
    obstacles = {("T", 0): obstacle} if obstacle else {}
    places = [("T", number) for number in range(shared)]
    return GroupFacts("b", queues, members, obstacles, places, rejection)


def suspicions(group: GroupFacts, now: Now) -> list[rules.Suspicion]:
    subject = StalledGroup(group, now)
    found = filter(None, map(rules.of_stall, subject.stalls()))
    return [*found, *rules.of_group(rules.OF_MEMBERS, subject)]


def track_of(group: GroupFacts, max_wait_ms: int = 0) -> Track:
    track = Track()
    track.measured(group.queues, max_wait_ms, at(0))
    return track


def popping_at_a_full_disk(*others: QueueFacts) -> GroupFacts:
    return facts([queue(is_popped=True), *others], [POPPER], Obstacle(full_disk="95%"))


def held_up(kind, lasted_ms) -> MemberFacts:
    holdup = Holdup(kind=kind, topic="T", lasted_ms=lasted_ms)
    return MemberFacts("p", info=ConsumerRunningInfo(holdups=[holdup]))


MOVING = queue(1, head_since_ms=38_000, moved_ms=38_000)
SILENT = MemberFacts("z", is_silent=True)
HANGS = {"running_ms": 40_000}
IN_TIME = HANGS | {"timeout_ms": 600_000}
LATELY = {"last_consume_timestamp": 99_000, "last_pull_timestamp": 100_000, "language": "JAVA"}
LONG_AGO = LATELY | {"last_consume_timestamp": 0}
POPPER = MemberFacts("a")
CASES = {
    "a short pause": (facts([queue(is_popped=True)], [held_up(Kind.PAUSED_HANDLER, 9000)]), None),
    "a handler hangs": (facts([queue()], [member(0, handler=HANGS)]), Kind.BLOCKING_MESSAGE),
    "it hangs in a busy member": (
        facts([queue(), MOVING], [member(0, 1, handler=HANGS)]),
        Kind.BLOCKING_MESSAGE,
    ),
    "it hangs before a hand-over": (
        facts([queue()], [member(handler=HANGS)]),
        Kind.BLOCKING_MESSAGE,
    ),
    "Java has overtaken it": (
        facts([queue(), MOVING], [member(0, 1, **LATELY)]),
        Kind.BLOCKING_MESSAGE,
    ),
    "a slow member has not reached it": (facts([queue(), MOVING], [member(0, 1)]), None),
    "nor has a slow Java member": (facts([queue(), MOVING], [member(0, 1, **LONG_AGO)]), None),
    "another member moves": (
        facts([queue(), MOVING], [member(0), member(1, name="b")]),
        Kind.BLOCKING_MESSAGE,
    ),
    "its turn has just come": (facts([queue()], [member(0, handler={"running_ms": 9})]), None),
    "it waits for a delay": (facts([queue()], [member(0, handler={"failures": 1})]), None),
    "it fails": (facts([queue()], [member(0, handler={"failures": 3})]), Kind.RETRIED_MESSAGE),
    "it fails in Java": (
        facts([queue()], [member(0, orderly=True, **LATELY)]),
        Kind.RETRIED_MESSAGE,
    ),
    "no commit": (facts([queue()], [member(0, commit_offset=6)]), Kind.NOT_COMMITTING),
    "no commit, and no report": (
        facts([queue(is_uncommitted=True)], [POPPER]),
        Kind.NOT_COMMITTING,
    ),
    "no poll": (facts([queue(is_uncommitted=True)], [member(0)]), Kind.BLOCKING_MESSAGE),
    "no read queue": (facts([queue(is_readable=False)], [member(1)]), Kind.UNREADABLE_QUEUE),
    "within its timeout": (facts([queue()], [member(0, handler=IN_TIME)]), rules.IN_TIME),
    "within it, after a long wait": (facts([queue(age_s=60)], [member(0, handler=IN_TIME)]), None),
    "behind such a handler": (facts([queue(1)], [member(0, 1, handler=IN_TIME)]), None),
    "beyond its timeout": (
        facts([queue()], [member(0, handler=HANGS | {"timeout_ms": 30_000})]),
        Kind.BLOCKING_MESSAGE,
    ),
    "it times out again and again": (
        facts([queue()], [member(0, handler=IN_TIME | {"failures": 3})]),
        Kind.RETRIED_MESSAGE,
    ),
    "a slow member without reports": (facts([queue(), MOVING], [POPPER]), None),
    "it hangs without reports": (facts([queue()], [POPPER]), Kind.BLOCKING_MESSAGE),
    "paused without reports": (facts([queue(fetched=5)], [POPPER]), Kind.NOT_FETCHING),
    "Java may lack the lock": (
        facts([queue()], [member(0, orderly=True, **LONG_AGO)]),
        Kind.BLOCKING_MESSAGE,
    ),
    "ordered pops are busy": (
        facts([queue(is_popped=True, lease_failures=0), MOVING], [POPPER]),
        None,
    ),
    "too many keys wait": (
        facts([queue(is_popped=True, lease_failures=0, is_at_key_limit=True)], [POPPER]),
        Kind.KEY_LIMIT,
    ),
    "pops by key have stopped": (
        facts([queue(is_popped=True, lease_failures=0, in_flight=0, passed=10)], [POPPER]),
        Kind.NOT_FETCHING,
    ),
    "an ordered pop hangs": (
        facts([queue(is_popped=True, lease_failures=0)], [POPPER]),
        Kind.BLOCKING_MESSAGE,
    ),
    "paused": (facts([queue()], [member(0, cached_msg_count=0)]), Kind.NOT_FETCHING),
    "a new group starts at the end": (
        facts([queue(has_offset=False)], [member(0, cached_msg_count=0)]),
        None,
    ),
    "no reader": (facts([queue()], [member(1)]), Kind.UNREAD_QUEUE),
    "no reader and no lag": (facts([], [member(1)], shared=2), Kind.UNREAD_QUEUE),
    "two readers": (facts([], [member(0), member(0)], shared=1), Kind.SHARED_QUEUE),
    "a spare member": (facts([], [member(0), member(name="b")], shared=1), Kind.IDLE_MEMBERS),
    "shares are not known": (facts([], [member(1), SILENT], shared=2), None),
    "silent": (facts([queue()], [member(1), SILENT]), Kind.SILENT_MEMBER),
    "silent with a lock": (facts([queue()], [SILENT], Obstacle(lock="z")), Kind.VANISHED_LOCK),
    "left with a lock": (facts([queue()], [member(1)], Obstacle(lock="z")), Kind.VANISHED_LOCK),
    "a filter": (facts([queue()], [member(0)], Obstacle(filter_wait=True)), Kind.FILTER_WAIT),
    "a cut": (facts([queue()], [member(0)], Obstacle(cut="waits")), Kind.CUT),
    "a cut that it nears": (facts([queue(), MOVING], [member(0, 1)], Obstacle(cut="waits")), None),
    "a full disk": (popping_at_a_full_disk(), Kind.FULL_DISK),
    "acks work at a full disk": (popping_at_a_full_disk(MOVING), None),
    "closed": (facts([queue()], [member(0)], Obstacle(denial="no")), Kind.MISSING_RIGHTS),
    "rejected": (facts([queue()], [], rejection="no"), Kind.MISSING_RIGHTS),
    "a stranger is rejected": (facts([], [member(0)], rejection="no"), None),
    "no members": (facts([queue()], []), Kind.NO_MEMBERS),
    "no heartbeats, but progress": (facts([queue(), MOVING], []), None),
    "a popped retry waits": (facts([queue(is_popped=True)], [POPPER]), None),
    "pops go on without an ack": (
        facts([queue(is_popped=True, moved_ms=38_000)], [POPPER]),
        Kind.BLOCKING_MESSAGE,
    ),
    "pops go on, and a few messages wait": (
        facts([queue(is_popped=True, lag=9, moved_ms=38_000)], [POPPER]),
        None,
    ),
    "pops go on, and later messages are finished": (
        facts([queue(is_popped=True, lag=20, in_flight=19, moved_ms=38_000)], [POPPER]),
        None,
    ),
    "pops have stopped": (facts([queue(is_popped=True, fetched=5)], [POPPER]), Kind.NOT_FETCHING),
    "a held pop skips them": (
        facts([queue(is_popped=True, fetched=5, is_awaited=True)], [POPPER]),
        None,
    ),
    "pops take other queues": (facts([queue(is_popped=True, fetched=5), MOVING], [POPPER]), None),
    "no pop is finished": (
        facts([queue(is_popped=True, fetched=6)], [POPPER]),
        Kind.BLOCKING_MESSAGE,
    ),
    "one gRPC handler hangs": (
        facts([queue(is_popped=True, lag=1, fetched=99, end=99), MOVING], [member(handler=HANGS)]),
        Kind.BLOCKING_MESSAGE,
    ),
    "a slow gRPC client has a buffer": (
        facts([queue(is_popped=True), MOVING], [member(handler=HANGS)]),
        None,
    ),
    "a collected batch has just started": (
        facts([queue(is_popped=True, lease_failures=0)], [member(handler={"batch_size": 9})]),
        None,
    ),
    "a batch worker backs off": (
        facts([queue(is_popped=True)], [member(handler={"batch_size": 9, "failures": 3})]),
        Kind.RETRIED_MESSAGE,
    ),
    "an ordered pop fails": (
        facts([queue(is_popped=True, lease_failures=3)], [POPPER]),
        Kind.RETRIED_MESSAGE,
    ),
}


@pytest.mark.parametrize(("group", "kind"), CASES.values(), ids=CASES)
def test_suspicions(group: GroupFacts, kind: Kind | None) -> None:
    found = [one.cause.kind for one in suspicions(group, at(40))]
    assert found == ([kind] if kind else [])


def test_each_rule_about_stalls_decides_a_case(monkeypatch) -> None:
    deciding, every = set(), set()

    def watched(rule):
        def condition(stall):
            if result := rule.condition(stall):
                deciding.add(rule)
            return result

        every.add(rule)
        return rules.Rule(condition, rule.delay, rule.cause)

    for name in ("OF_ANY_STALL", "OF_ORDERED_POPS", "OF_POPS", "OF_PULLS"):
        monkeypatch.setattr(rules, name, [*map(watched, getattr(rules, name))])
    for group, *_ in (*CASES.values(), *KINDS.values()):
        suspicions(group, at(40))
    assert [rule.condition.__code__.co_firstlineno for rule in every - deciding] == []


def pulling(**report) -> GroupFacts:
    return facts([queue()], [member(0, **report)])


def popping(handler=None, protocol="gRPC", **state) -> GroupFacts:
    popper = member(handler=handler)
    popper.info.properties["protocol"] = protocol
    return facts([queue(is_popped=True, **state)], [popper])


BLOCKS, RETRIED = Kind.BLOCKING_MESSAGE, Kind.RETRIED_MESSAGE
IN_LISTENER = {"transaction_msg_count": 1, "transaction_msg_min_offset": 5, "orderly": True}
IN_LISTENER |= {"cached_msg_min_offset": 6, "locked": True}
CPP_ORDERED = {"language": "CPP", "orderly": True, "cached_msg_min_offset": 6}
# What each kind of consumer shows while the message at offset 5 is unfinished: its cause, and
# whether the evidence must leave open if the handler hangs or fails.
KINDS = {
    "Consumer hangs": (pulling(handler=HANGS), BLOCKS, False),
    "ordered Consumer fails": (pulling(handler={"failures": 3}, orderly=True), RETRIED, False),
    "PullConsumer hangs before its commit": (pulling(commit_offset=9), Kind.NOT_COMMITTING, False),
    "SimpleConsumer hangs": (popping(None, "", fetched=6), BLOCKS, False),
    "ordered SimpleConsumer hangs": (popping(HANGS, "", lease_failures=0), BLOCKS, False),
    "Celery task hangs": (popping(HANGS, ""), BLOCKS, False),
    "Java hangs": (pulling(**LONG_AGO), BLOCKS, False),
    "ordered Java hangs": (pulling(**LONG_AGO, **IN_LISTENER), BLOCKS, False),
    "ordered Java fails": (pulling(**LATELY, **IN_LISTENER), RETRIED, False),
    "Go hangs": (pulling(language="GO"), BLOCKS, False),
    "ordered Go is in its handler": (pulling(language="GO", **IN_LISTENER), BLOCKS, True),
    "ordered Go fails": (pulling(language="GO", orderly=True, locked=True), RETRIED, False),
    "ordered Go has no report": (facts([queue()], [POPPER], Obstacle(lock="a")), BLOCKS, True),
    "C++ hangs": (pulling(language="CPP"), BLOCKS, False),
    "ordered C++ has later messages": (pulling(**CPP_ORDERED), BLOCKS, True),
    "ordered C++ has no other": (pulling(**CPP_ORDERED, cached_msg_count=0), BLOCKS, True),
    "gRPC push hangs": (popping(HANGS), BLOCKS, False),
    "gRPC FIFO hangs or fails": (popping(HANGS, lease_failures=0), BLOCKS, True),
    "gRPC by key hangs or fails": (
        popping(HANGS, lease_failures=0, in_flight=1, passed=3, moved_ms=38_000),
        BLOCKS,
        True,
    ),
    "gRPC by key never acknowledges": (popping(lease_failures=3, in_flight=1), RETRIED, False),
    "gRPC simple hangs": (popping(fetched=6), BLOCKS, False),
    "gRPC simple FIFO never acknowledges": (popping(lease_failures=3), RETRIED, False),
}


@pytest.mark.parametrize(("group", "kind", "is_open"), KINDS.values(), ids=KINDS)
def test_each_kind_of_consumer(group: GroupFacts, kind: Kind, is_open: bool) -> None:
    [(cause, *_)] = suspicions(group, at(40))
    assert (cause.kind, cause.offset, cause.clients) == (kind, 5, ["a"])
    assert ("hangs or fails" in cause.detail) == is_open


def test_no_message_is_named_behind_the_filter_of_an_ordered_cpp_consumer() -> None:
    [(cause, *_)] = suspicions(pulling(**CPP_ORDERED)._replace(filtered={"T"}), at(40))
    assert (cause.kind, cause.offset) == (BLOCKS, -1)


def test_a_handler_that_fails_slowly_is_one_suspicion() -> None:
    groups = [KINDS[f"ordered Go {what}"][0] for what in ("is in its handler", "fails")]
    track = track_of(groups[0])
    for number in range(4):
        track.inspected.replace(suspicions(groups[number % 2], at(40)), at(40 + 5 * number))
    assert [cause.kind for cause in track.causes()] == [RETRIED]


@pytest.mark.parametrize(
    ("pops", "other", "is_found"),
    [(False, "U:*", True), (True, "U:*", False), (True, "T:paid", True), (True, "T:*", False)],
)
def test_members_that_pop_may_read_different_topics(pops, other, is_found) -> None:
    members = [member(), member(name="b")]
    for one, (topic, tags) in zip(members, (("T", "*"), other.split(":")), strict=True):
        one.info.subscription_set = [SubscriptionData(topic=topic, sub_string=tags)]
    assert bool(suspicions(facts([], members)._replace(pops=pops), at(40))) == is_found


def first_report_s(group: GroupFacts, is_shared: bool = False) -> int | None:
    track = track_of(group)
    for seconds in range(0, 200, 5):
        if track.needs_inspection(7, at(seconds), is_shared=is_shared, is_rejected=False):
            track.inspected.replace(suspicions(group, at(seconds)), at(seconds))
        if track.causes():
            return seconds
    return None


def test_a_cause_must_outlast_what_a_rebalance_or_a_failover_explains() -> None:
    assert first_report_s(CASES["a handler hangs"][0]) == 45
    assert first_report_s(CASES["no reader"][0]) == 55
    assert first_report_s(CASES["no reader and no lag"][0], is_shared=True) == 55


def test_a_cause_ends_when_its_queue_moves() -> None:
    group = CASES["a handler hangs"][0]
    track = track_of(group)
    for seconds in (30, 45):
        track.inspected.replace(suspicions(group, at(seconds)), at(seconds))
    assert track.causes()
    track.measured([queue(head=6)], 0, at(50))
    assert not track.causes()


def test_a_wait_limit_or_a_handlers_timeout_excuses_a_queue() -> None:
    old = facts([queue(age_s=3000)], [])
    assert [len(track_of(old, limit_ms).late()) for limit_ms in (HOUR_MS, 60_000, 0)] == [0, 1, 1]
    track = track_of(group := CASES["within its timeout"][0])
    track.inspected.replace(suspicions(group, at(40)), at(40))
    assert (track.late(), track.causes()) == ([], [])


def test_members_are_asked_again_while_a_report_is_missing() -> None:
    track = Track(lacks_reports=True)
    due = [
        track.needs_inspection(7, at(5 * n), is_shared=True, is_rejected=False) for n in range(7)
    ]
    assert [n for n, is_due in enumerate(due) if is_due] == [0, 3, 6]


# By survey: the growth of first deliveries, repeated ones, retries and dead letters.
OUTCOMES = {
    "all are rejected": ([(4, 0, 0, 4)] * 5, False, True),
    "one a minute is rejected": (([(1, 0, 0, 1)] + [(0, 0, 0, 0)] * 11) * 10, False, True),
    "a few are rejected": ([(100, 0, 0, 20)] * 9, False, False),
    "the database is down": ([(50, 0, 50, 0), (50, 50, 100, 0)], True, True),
    "it is up again": ([(50, 0, 50, 0)] * 9 + [(50, 50, 0, 0)] * 2, True, False),
    "it is up, and no new message comes": ([(50, 400, 450, 0), (0, 50, 0, 0)], False, False),
    "each fails twice": ([(50, 100, 100, 0)] * 9, True, False),
    "one fails again and again": ([(20, 0, 1, 0)] + [(0, 1, 1, 0)] * 16, True, False),
    "the only one does": ([(1, 0, 1, 0)] + [(0, 1, 1, 0)] * 16, True, False),
    "long ago": ([(50, 0, 0, 50)] + [(0, 0, 0, 0)] * 120, False, False),
}


@pytest.mark.parametrize(("growths", "has_backlog", "is_failing"), OUTCOMES.values(), ids=OUTCOMES)
def test_outcomes(growths, has_backlog, is_failing) -> None:
    outcomes, totals = Outcomes(), (7, 7, 7, 7)
    for number, growth in enumerate([(0, 0, 0, 0), *growths]):
        totals = tuple(map(sum, zip(totals, growth, strict=True)))
        outcomes.add(Totals(0, *totals), at(5 * number))
    assert bool(outcomes.failures(has_backlog=has_backlog)) == is_failing


@pytest.mark.parametrize(
    ("surveys", "verdicts"),
    [
        ([(12, 0, 12, 0), (12, 12, 12, 12), (12, 12, 24, 0)], [True, True, True]),
        ([(12, 0, 12, 0), (12, 12, 12, 12), (12, 12, 12, 0)], [True, True, False]),
        ([(500, 0, 1, 500)], [False]),
        ([(12, 12 * n, 12 * n + 12, 0) for n in range(130)], [True] * 130),
    ],
    ids=["retries fail", "retries succeed", "a late commit", "no new messages"],
)
def test_only_successes_end_a_finding(surveys, verdicts) -> None:
    outcomes = Outcomes(Totals(0))
    for number, (*totals, uncommitted) in enumerate(surveys):
        outcomes.add(Totals(0, *totals, uncommitted=uncommitted), at(5 * number))
        assert bool(outcomes.failures(has_backlog=True)) == verdicts[number]


@pytest.mark.parametrize("later", [{"shape": 1}, {"shape": 0, "is_given_back": True}])
def test_another_topic_or_unhandled_messages_are_no_failures(later) -> None:
    outcomes = Outcomes()
    outcomes.add(Totals(0), at(0))
    outcomes.add(Totals(first=50, retries=50, **later), at(5))
    assert not outcomes.failures(has_backlog=True)


@pytest.mark.parametrize(
    ("surveys", "is_uncommitted"),
    [([(9, 0)], True), ([(0, 0)], False), ([(9, 5), (10, 5)], True), ([(9, 5), (10, 6)], False)],
    ids=["never", "nothing to commit", "no longer", "commits"],
)
def test_missing_commits(surveys, is_uncommitted) -> None:
    outcomes = Outcomes()
    for delivered, committed in surveys:
        outcomes.add(Totals(0, delivered=delivered, committed=committed), at(0))
    assert (outcomes.is_uncommitted(at(5)), outcomes.is_uncommitted(at(15))) == (
        False,
        is_uncommitted,
    )


def test_a_healthy_group_is_inspected_only_when_its_members_change() -> None:
    track, shapes = Track(), [0, 7, 7, 7, 7, 7, 8, 8, 0]
    due = [
        track.needs_inspection(s, at(5 * n), is_shared=s > 0, is_rejected=False)
        for n, s in enumerate(shapes)
    ]
    assert [n for n, is_due in enumerate(due) if is_due] == [1, 6]


@pytest.mark.parametrize(
    ("surveys", "step", "more", "is_found"),
    [
        ("a,,b,,c,", 0, {}, True),
        ("a,,a,,a,", 0, {}, True),
        ("a,b,c,d,e,f", 0, {}, True),
        ("a,b,c,d", 0, {}, False),
        ("a,,b,,c,", 1, {}, False),
        ("a,,b,,c,", 0, {"is_popped": True}, False),
        ("abcd,bcde,cdef,defg,efgh,efgh", 0, {}, False),
    ],
    ids=["crashes", "one id", "no gaps", "brief", "progress", "a pop", "a rolling restart"],
)
def test_restarts(surveys: str, step: int, more: dict, is_found: bool) -> None:
    restarts = Restarts()
    for number, ids in enumerate(surveys.split(",")):
        found = restarts.causes(ids, [queue(head=step * number, **more)], at(10 * number))
    assert bool(found) == is_found


def after(lags, age_s=60, members=1, kept_ms=None, **more) -> GroupReport:
    samples = []
    for number, lag in enumerate(lags):
        now = at(5 * number)
        queues = [queue(lag=lag, age_s=age_s, moved_ms=now.ms)]
        samples = with_sample(samples, queues, now)
    found = Progress(now, members, lag, queues, queues, samples, lambda _topic: kept_ms, **more)
    return found.report([one.cause for one in rules.of_group(rules.OF_PROGRESS, found)])


@pytest.mark.parametrize(
    ("report", "state", "left_s", "kinds"),
    [
        (after([10, 5000], age_s=0), State.KEEPING_UP, 0, []),
        (after([1], age_s=0, failures="all"), State.FAILING, 0, [Kind.FAILING_HANDLER]),
        (after([1, 1], age_s=9, max_wait_ms=5000), State.FALLING_BEHIND, 0, [Kind.OVERDUE]),
        (after([100]), State.UNKNOWN, 0, []),
        (after([100, 90, 80]), State.CATCHING_UP, 40, []),
        (after([1, *range(900, 790, -10)], age_s=0), State.CATCHING_UP, 400, []),
        (after([100, 110]), State.FALLING_BEHIND, 0, []),
        (after(range(100, 120)), State.FALLING_BEHIND, 0, [Kind.TOO_SLOW]),
        (after([1], members=0, age_s=2600, kept_ms=HOUR_MS), State.WITHOUT_MEMBERS, 0, []),
        (after([1, 1], age_s=2800, kept_ms=HOUR_MS), State.FALLING_BEHIND, 0, [Kind.RETENTION]),
        (after([100, 90], age_s=2800, kept_ms=HOUR_MS), State.CATCHING_UP, 45, []),
    ],
)
def test_state(report: GroupReport, state: State, left_s: int, kinds: list[Kind]) -> None:
    assert (report.state, report.left_ms) == (state, left_s * 1000)
    assert [cause.kind for cause in report.causes] == kinds


def test_a_leader_without_members_stalls_only_in_subscribed_topics() -> None:
    here = GroupReport(state=State.KEEPING_UP, members=1, topics=["T"])

    def there(topic: str) -> GroupReport:
        cause = Cause(kind=Kind.NO_MEMBERS, topic=topic)
        return GroupReport(state=State.WITHOUT_MEMBERS, lag=9, causes=[cause])

    found = combined([here, there("Former")])
    assert (found.state, found.lag) == (State.KEEPING_UP, 9)
    assert [(cause.kind, cause.topic) for cause in found.causes] == [(Kind.DROPPED_TOPIC, "Former")]
    found = combined([here, there("T")])
    assert (found.state, found.lag, found.causes[0].kind) == (State.STUCK, 9, Kind.UNREAD_QUEUE)
    for limit_ms, state in (0, State.UNKNOWN), (90_000, State.KEEPING_UP):
        new = GroupReport(state=State.WITHOUT_MEMBERS, lag=9, lag_ms=60_000, max_wait_ms=limit_ms)
        assert combined([here, new]).state == state


@pytest.mark.parametrize(
    ("age_s", "now_s", "moved_ms", "state"),
    [
        (600, 0, None, State.UNKNOWN),
        (600, 50, None, State.UNKNOWN),
        (600, 60, None, State.KEEPING_UP),
        (600, 50, 1, State.KEEPING_UP),
        (5, 50, None, State.KEEPING_UP),
    ],
)
def test_a_new_leader_must_watch_an_old_popped_message(age_s, now_s, moved_ms, state) -> None:
    queues = [queue(lag=1, age_s=age_s, is_popped=True, moved_ms=moved_ms)]
    queues[0].waiting_ms = 0  # nothing waits for a pop
    assert Progress(at(now_s), 1, 1, queues, queues, [], lambda _: None).report([]).state == state


def test_each_kind_and_state_has_its_texts() -> None:
    names = {f"{part}_{kind}" for kind in Kind for part in ("cause", "why", "repair")}
    assert names | {f"state_{state}" for state in State} <= set(catalogue())
    report = GroupReport(causes=[Cause(kind=kind) for kind in (*Kind, "future")])
    *known, newer = health_of("g", report, {}).findings
    assert len({finding.problem for finding in known}) == len(Kind)
    assert [finding.cause for finding in known].count(newer.cause) == 0


def test_a_group_that_loses_messages_is_not_green() -> None:
    for kind, tone in ((Kind.DIFFERENT_SUBSCRIPTIONS, "warn"), (Kind.IDLE_MEMBERS, "good")):
        report = GroupReport(state=State.KEEPING_UP, causes=[Cause(kind=kind)])
        assert state_badge(Mock(), health_of("g", report, {})).tone == tone


def test_a_client_id_is_one_word_of_the_command_in_a_repair() -> None:
    cause = Cause(kind=Kind.BLOCKING_MESSAGE, clients=["a; reboot"])
    [finding] = health_of("g", GroupReport(causes=[cause]), {}).findings
    assert finding.repair.endswith("-i 'a; reboot' -s")


def test_long_client_ids_are_shortened_and_stay_distinct() -> None:
    cause = Cause(kind=Kind.BLOCKING_MESSAGE, clients=["x" * 100_000 + end for end in "ab"])
    [finding] = health_of("g", GroupReport(causes=[cause]), {}).findings
    assert [len(client) for client in set(finding.clients)] == [255, 255]
    assert len(finding.evidence + finding.repair) < 2000


def test_rejections_are_bounded_and_end_after_a_pause() -> None:
    rejections = Rejections()
    for number in range(MAX_GROUPS + 1):
        rejections.add(request(RequestCode.POP_MESSAGE, {"consumerGroup": f"g{number}"}), "no", 0)
    rejections.add(request(RequestCode.HEART_BEAT, body=b"[nonsense"), "no", 0)
    assert (len(rejections), rejections.current("g0", 0)) == (MAX_GROUPS, None)
    assert rejections.current("g1", PAUSE_MS) == (0, 0, "no")
    assert rejections.current("g1", PAUSE_MS + 1) is None


@pytest.mark.parametrize("kind", [Kind.PAUSED_HANDLER, Kind.REQUEUED_TASK])
def test_only_a_holdup_that_lasts_is_a_cause(kind) -> None:
    assert suspicions(facts([], [held_up(kind, 29_000)]), at(40)) == []
    [found] = suspicions(facts([], [held_up(kind, 30_000), POPPER])._replace(pops=True), at(40))
    assert (found.cause.kind, found.cause.clients, found.cause.blocks) == (kind, ["p"], False)
    parts = [GroupReport(causes=[Cause(kind=kind, broker_name=name)]) for name in "ab"]
    assert len(combined(parts).causes) == 1
