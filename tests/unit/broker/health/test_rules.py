"""The pure rules about consumer groups: suspicions, their confirmation, and the state."""

from unittest.mock import Mock

import pytest

from ledgermq.broker.health.causes import suspicions
from ledgermq.broker.health.facts import GroupFacts, MemberFacts, Now, Obstacle, QueueFacts
from ledgermq.broker.health.restarts import Restarts
from ledgermq.broker.health.state import report_of, with_sample
from ledgermq.broker.health.track import Track
from ledgermq.client.admin.findings import health_of
from ledgermq.client.admin.health import combined
from ledgermq.dashboard.pages.consumer_health import state_badge
from ledgermq.dashboard.texts import catalogue
from ledgermq.remoting.acl.rejections import MAX_GROUPS, PAUSE_MS, Rejections
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, HandlerInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.health import Cause, GroupReport, Kind, State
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
    return QueueFacts("T", queue_id, lag=lag, stored_ms=stored_ms, waiting_ms=stored_ms, **values)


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


MOVING = queue(1, head_since_ms=38_000, moved_ms=38_000)
SILENT = MemberFacts("z", is_silent=True)
HANGS = {"running_ms": 40_000}
LATELY = {"last_consume_timestamp": 99_000, "last_pull_timestamp": 100_000, "language": "JAVA"}
LONG_AGO = LATELY | {"last_consume_timestamp": 0}
POPPER = MemberFacts("a")
CASES = {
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
    "the commit is late": (facts([queue()], [member(0, commit_offset=6)]), None),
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
    "a cut": (facts([queue()], [member(0)], Obstacle(cut="waits")), Kind.CUT),
    "a cut that it nears": (facts([queue(), MOVING], [member(0, 1)], Obstacle(cut="waits")), None),
    "closed": (facts([queue()], [member(0)], Obstacle(denial="no")), Kind.MISSING_RIGHTS),
    "rejected": (facts([queue()], [], rejection="no"), Kind.MISSING_RIGHTS),
    "a stranger is rejected": (facts([], [member(0)], rejection="no"), None),
    "no members": (facts([queue()], []), Kind.NO_MEMBERS),
    "no heartbeats, but progress": (facts([queue(), MOVING], []), None),
    "a popped retry waits": (facts([queue(is_popped=True)], [POPPER]), None),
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
        facts([queue(is_popped=True, lag=1, end=99), MOVING], [member(handler=HANGS)]),
        Kind.BLOCKING_MESSAGE,
    ),
    "a slow gRPC client has a buffer": (
        facts([queue(is_popped=True), MOVING], [member(handler=HANGS)]),
        None,
    ),
    "an ordered pop fails": (
        facts([queue(is_popped=True, lease_failures=3)], [POPPER]),
        Kind.RETRIED_MESSAGE,
    ),
}


@pytest.mark.parametrize(("group", "kind"), CASES.values(), ids=CASES)
def test_suspicions(group: GroupFacts, kind: Kind | None) -> None:
    found = [one.cause.kind for one in suspicions(group, at(40)) if one]
    assert found == ([kind] if kind else [])


def first_report_s(group: GroupFacts, is_shared: bool = False) -> int | None:
    track = Track({queue.place: queue for queue in group.queues})
    for seconds in range(0, 200, 5):
        if track.needs_inspection(7, at(seconds), is_shared=is_shared, is_rejected=False):
            track.inspected(filter(None, suspicions(group, at(seconds))), at(seconds))
        if track.causes():
            return seconds
    return None


def test_a_cause_must_outlast_what_a_rebalance_or_a_failover_explains() -> None:
    assert first_report_s(CASES["a handler hangs"][0]) == 45
    assert first_report_s(CASES["no reader"][0]) == 55
    assert first_report_s(CASES["no reader and no lag"][0], is_shared=True) == 55


def test_a_cause_ends_when_its_queue_moves() -> None:
    group = CASES["a handler hangs"][0]
    track = Track({("T", 0): queue()})
    for seconds in (30, 45):
        track.inspected(filter(None, suspicions(group, at(seconds))), at(seconds))
    assert track.causes()
    track.queues = {("T", 0): queue(head=6)}
    assert not track.causes()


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


def after(lags, age_s=60, members=1, kept_ms=None) -> GroupReport:
    samples = []
    for number, lag in enumerate(lags):
        now = at(5 * number)
        queues = [queue(lag=lag, age_s=age_s, moved_ms=now.ms)]
        samples = with_sample(samples, queues, now)
    return report_of(members, queues, [], samples, lambda _topic: kept_ms, now)


@pytest.mark.parametrize(
    ("report", "state", "left_s", "kinds"),
    [
        (after([10, 5000], age_s=0), State.KEEPING_UP, 0, []),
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


def test_a_leader_without_members_counts_only_for_subscribed_topics() -> None:
    here = GroupReport(state=State.KEEPING_UP, members=1, topics=["T"])

    def there(topic: str) -> GroupReport:
        cause = Cause(kind=Kind.NO_MEMBERS, topic=topic)
        return GroupReport(state=State.WITHOUT_MEMBERS, lag=9, causes=[cause])

    assert combined([here, there("Former")]) == here
    found = combined([here, there("T")])
    assert (found.state, found.lag, found.causes[0].kind) == (State.STUCK, 9, Kind.UNREAD_QUEUE)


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
