"""The parts of chaos for a user's program that need no cluster."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest

from ledgermq import MessageQueue, QueueLag
from ledgermq.local.chaos.auditing import watch
from ledgermq.local.chaos.catalogue import redelivery
from ledgermq.local.chaos.catalogue.aim import Aim
from ledgermq.local.chaos.catalogue.faults import KINDS, Kind
from ledgermq.local.chaos.catalogue.faults_service import service_faults
from ledgermq.local.chaos.catalogue.nemesis import Nemesis
from ledgermq.local.chaos.command import chaos
from ledgermq.local.chaos.plan import Plan
from ledgermq.local.chaos.running import program
from ledgermq.local.errors import WrongArgumentError
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.report import findings
from ledgermq.tooling.report.figures import MS, S, outage_ms
from ledgermq.tooling.report.record import (
    FOR_SERVICES,
    Audit,
    Fault,
    GroupAudit,
    ProgramRecord,
    RunRecord,
    Span,
    TopicAudit,
)
from ledgermq.tooling.report.report import as_html
from ledgermq.tooling.report.timeline import timeline_svg

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
FAULTS = [
    Fault("store twice", ("Orders",), 1 * S, 2 * S),
    Fault("kill the leader", ("n0",), 10 * S, 12 * S),
    Fault("bridge", ("n1",), 10 * S, 12 * S),
    Fault("rebalance", ("stock",), 13 * S, 16 * S),
]


def lag(committed: int, end: int, queue: int = 0) -> QueueLag:
    until = NOON if committed else None
    return QueueLag(MessageQueue("Orders", "RaftNode00", queue), committed, end, 0, until)


def sample(progress: watch.Progress, at_ns: int, offsets: QueueLag) -> None:
    progress.sample(at_ns, [offsets], offsets.lag)


def run_with(audit: Audit, ended_s: int = 20) -> RunRecord:
    shop = ProgramRecord("shop", 0, ended_s * S, 0, audit=audit)
    return RunRecord(1, ("n0", "n1", "n2"), 0, 20 * S, faults=FAULTS, answers_ns=[S], program=shop)


def unmet(audit: Audit, *expected: str, ended_s: int = 20) -> list[str]:
    record = run_with(audit, ended_s)
    return list(findings.unmet(record, record.program, expected))


@pytest.mark.parametrize(
    ("begun_ms", "ended_ms", "usual_ms", "expected"),
    [
        (9_950, 15_000, 50, ["kill the leader", "bridge"]),
        (2_500, 4_000, 50, ["store twice"]),
        (6_000, 11_000, 50, []),  # it began long before
        (10_000, 10_100, 10, []),  # too short to notice
        (10_000, 11_000, 900, []),  # the program's own pace
    ],
)
def test_cause_of_a_pause(begun_ms: int, ended_ms: int, usual_ms: int, expected: list[str]) -> None:
    assert findings.causes(FAULTS, Span(begun_ms * MS, ended_ms * MS), usual_ms * MS) == expected


def test_a_stall_needs_a_backlog_and_lasts_through_an_outage() -> None:
    progress = watch.Progress("stock")
    for second, offsets in enumerate([(5, 5), (5, 5), (5, 5), (6, 9), (7, 9), (7, 9)]):
        sample(progress, second * S, lag(*offsets))
    assert progress.audit.stall == Span(4 * S, 5 * S)
    progress.stand_still(8 * S)
    sample(progress, 9 * S, lag(2, 9))
    assert progress.audit.stall == Span(4 * S, 8 * S)
    assert progress.highest == {("Orders", 0): 7}


def test_the_backlog_is_bounded_and_keeps_its_peak() -> None:
    progress = watch.Progress("stock")
    for number in range(5 * watch.MAX_SAMPLES):
        sample(progress, number, lag(0, 999 if number == 1234 else 1))
    assert watch.MAX_SAMPLES / 2 <= len(progress.audit.backlog) <= watch.MAX_SAMPLES
    assert max(count for _, count in progress.audit.backlog) == 999


@pytest.mark.parametrize(
    ("offsets", "floor"),
    [
        pytest.param([(5, 6), (10, 11), (14, 15), (20, 21), (21, 21)], 5, id="steady"),
        pytest.param([(5, 900), (10, 900), (500, 900), (505, 900)], 500, id="long seek"),
        pytest.param([(10, 20), (20, 20), (21, 22)], 20, id="short seek to the end"),
        pytest.param([(5, 9), (10, 14), (6, 19), (15, 24)], 5, id="deliver again"),
    ],
)
def test_the_floor_is_the_last_jump(offsets: list[tuple[int, int]], floor: int) -> None:
    progress, queue = watch.Progress("stock"), lag(0, 0).queue
    for committed, end in offsets:
        until = NOON + timedelta(seconds=committed)
        progress.note_offsets([QueueLag(queue, committed, end, 0, until)])
    assert progress.floors == {"Orders": NOON + timedelta(seconds=floor)}


def test_no_reset_moves_a_queue_without_a_committed_offset_forward() -> None:
    lags = [lag(8, 9), lag(0, 9, queue=1)]
    admin = SimpleNamespace(offsets=lambda *_: {each.queue: 4 for each in lags})
    with pytest.raises(redelivery.NoVictimError, match="not committed all queues"):
        redelivery.deliver_again(SimpleNamespace(admin=admin), "stock", lags, 3)


def test_no_reset_reaches_messages_that_a_consumer_group_has_skipped() -> None:
    with pytest.raises(redelivery.NoVictimError):
        redelivery.deliver_again(None, "stock", [lag(8, 9)], 3, floor=NOON)


def test_only_the_programs_own_duplicates_violate_once() -> None:
    assert unmet(Audit([TopicAudit("Orders", 9, injected=2, retried=1)]), "once") == []
    assert unmet(Audit([TopicAudit("Orders", 9, sent_twice=2)]), "once") == [
        "--expect once: the program sent 2 messages twice to Orders"
    ]


def test_what_was_not_counted_does_not_pass() -> None:
    topics, groups = [TopicAudit("Orders", 9)], [GroupAudit("stock", finished=9)]
    assert unmet(Audit(topics, groups), "consumed", "once") == []
    assert len(unmet(Audit(topics, groups, incomplete=["stopped"]), "consumed", "once")) == 2
    assert unmet(Audit(topics, [GroupAudit("all", broadcasts=True)]), "consumed") == [
        "--expect consumed: no consumer group has committed a message; those that broadcast keep"
        " their offsets themselves, so omit this option for them"
    ]


def test_an_end_during_a_fault_is_named() -> None:
    audit = Audit([TopicAudit("Orders", 9)], [GroupAudit("stock", left=2)])
    [problem] = unmet(audit, "consumed", ended_s=11)
    assert "left 2 messages; the program ended during 'kill the leader'" in problem


def test_a_consumer_group_has_a_lane_with_its_faults() -> None:
    stock = GroupAudit(
        "stock", {"Orders"}, stall=Span(13 * S, 15 * S), backlog=[(S, 3), (2 * S, 7)]
    )
    record = run_with(Audit([TopicAudit("Orders", 9)], [stock]))
    picture = ElementTree.fromstring(timeline_svg(record))
    heights = {text.text: float(text.get("y")) for text in picture.findall(".//{*}text")}
    assert heights["n2"] < heights["stock"] < heights["store twice"] < heights["program"]
    assert heights["rebalance"] == heights["store twice"]
    assert "other" not in heights
    assert "<td>2.0 s (rebalance)</td>" in as_html([record])


class Planner(Nemesis):
    """Notes the faults of the cluster instead of injecting them."""

    def bring(self, kinds: Sequence[Kind], tell=None) -> None:
        self._record.faults += [Fault(kind.name, ("n0",), 0, 0) for kind in kinds]


def planned(for_program: Sequence[Kind], count: int, await_traffic=None) -> list[str]:
    record = RunRecord(5, (), 0)
    field = SimpleNamespace(links={}, brokers=[None] * 3)
    planner = Planner(field, Random(5), record, None, for_program, await_traffic)
    planner.run(count, 0, lambda _text: None)
    return [fault.kind for fault in record.faults]


def kind_with_victims_after(name: str, tries: int) -> Kind:
    victims = iter([()] * tries)

    @contextmanager
    def bring(_field, _rng) -> Iterator[tuple[str, ...]]:
        yield next(victims, ("stock",))

    return Kind(name, bring, 0, 0)


def test_a_fault_without_a_victim_comes_later_and_the_others_keep_their_order() -> None:
    own = [kind_with_victims_after("late", 2), kind_with_victims_after("early", 0)]
    mixed = planned(own, 20)
    assert [kind for kind in mixed if kind in {"late", "early"}][:4] == [
        *("early", "early", "late", "early")
    ]
    others = [kind for kind in mixed if kind not in {"late", "early"}]
    assert others == planned([], 20)[: len(others)]


def test_the_first_duplicate_does_not_wait_for_a_fault_of_the_cluster() -> None:
    own = [kind_with_victims_after("store twice", 1), kind_with_victims_after("rebalance", 0)]
    assert planned(own, 3)[:2] == ["rebalance", "store twice"]


def test_a_service_gets_each_of_its_faults_first_and_only_with_traffic() -> None:
    tries = {"late": 1, "early": 0, "never": 99, "last": 0}
    waits = []
    found = planned([kind_with_victims_after(*item) for item in tries.items()], 4, waits.append)
    assert found[:3] == ["early", "late", "last"]
    assert len(waits) == 5


def test_a_fault_that_lacks_its_situation_comes_again_after_the_main_ones() -> None:
    record, field = RunRecord(5, (), 0), SimpleNamespace(links={}, brokers=[None] * 3)
    own = [kind_with_victims_after(n, 0) for n in ("kill a worker", "store twice", "rebalance")]
    planner = Planner(field, Random(5), record, None, own, id, lacks="kill a worker".__eq__)
    planner.run(None, 0, lambda text: "rebalance" in text and planner.halt.set())
    assert [fault.kind for fault in record.faults] == [
        *("kill a worker", "store twice"),
        *["kill a worker"] * 3,
        "rebalance",
    ]


def test_responses_are_lost_before_an_outage_changes_the_leader() -> None:
    for seed in range(8):
        kinds = service_faults(Aim(None, None, []), seed, FOR_SERVICES)
        assert [kind.name for kind in kinds] == ["lose responses", "long outage", "slow commit"]


def test_a_command_line_without_a_service_keeps_the_faults_of_its_seed() -> None:
    field = SimpleNamespace(links={}, brokers=[None] * 3)
    nemesis = program._nemesis(Plan(("true",), 5), field, Aim(None, None, []), RunRecord(5, (), 0))
    assert [kind.name for kind in nemesis._for_program] == [
        "store twice",
        "deliver again",
        "rebalance",
        "kill the proxy",
    ]
    assert KINDS.keys().isdisjoint(FOR_SERVICES)


def test_a_run_without_a_duplicate_warns() -> None:
    audit = Audit([TopicAudit("Orders", 9)], [GroupAudit("stock", {"Orders"})])
    record = run_with(audit)
    assert findings.warnings(record, audit, None) == []
    record.faults = FAULTS[1:]
    [warning] = findings.warnings(record, audit, None)
    assert warning.startswith("no duplicate was injected")
    assert findings.warnings(record, audit, ["bridge"]) == []
    record.faults = []
    assert findings.warnings(record, audit, ["bridge"]) == [
        "no fault was injected; let the program run longer"
    ]


def test_a_topic_without_a_consumer_group_is_named() -> None:
    topics = [TopicAudit("Mail", 3), TopicAudit("Orders", 9)]
    audit = Audit(topics, [GroupAudit("stock", {"Orders"}, finished=9)])
    assert findings.unchecked(audit, ["once"]) == []
    assert findings.unchecked(audit, ["consumed"]) == [
        "--expect consumed does not cover the topic Mail, because no consumer group has read it"
    ]


def test_no_recovery_after_the_last_fault_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(program, "RECOVERY_S", 0)
    record, faults = RunRecord(1, (), 0), Future[None]()
    faults.set_result(None)
    assert "did not recover" in program._await_recovery(record, faults)
    assert record.violations == ["the group: No sends after the last fault within 0 s"]


def test_the_report_of_an_interrupted_run_has_no_check_mark() -> None:
    record = run_with(Audit())
    record.program.exit_code = program.INTERRUPTED
    assert "<h1>Interrupted</h1>" in as_html([record])


def test_an_interrupted_run_is_not_shrunk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record = run_with(Audit())
    record.program.exit_code = program.INTERRUPTED
    record.violations.append("--expect consumed: the consumer group stock left 2 messages")
    records = [record]
    monkeypatch.setattr(program, "run", lambda *_: records.pop())
    with pytest.raises(SystemExit, match="130"):
        chaos.main(["--shrink", "--only", "rebalance", "--out", str(tmp_path), "true"])


@pytest.mark.parametrize(
    ("option", "path", "expected"),
    [("--out", "file/report", "Cannot write the report"), ("--toxiproxy", "file", "chmod")],
)
def test_an_unusable_path_is_rejected_before_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: str, path: str, expected: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(program, "run", None)
    (tmp_path / "file").touch()
    with pytest.raises(CommandError, match=expected) as raised:
        chaos.main([option, path, "--only", "rebalance", "true"], standalone_mode=False)
    assert raised.value.exit_code == 2


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--only", "kill a worker"], "Name one with --worker"),
        (["--worker", " "], "is empty"),
        (["--check", ""], "is empty"),
        (["--setup", ""], "is empty"),
        (["--expect", "tested"], "is for a service"),
    ],
)
def test_an_unusable_service_is_rejected(options: list[str], expected: str) -> None:
    with pytest.raises(WrongArgumentError, match=expected):
        chaos.main([*options, "true"], standalone_mode=False)


def test_a_program_that_died_is_not_told_to_connect() -> None:
    record = run_with(Audit())
    assert findings.warnings(record, Audit(), None) == [findings.NO_TRAFFIC]
    [idle] = findings.warnings(record, Audit(groups=[GroupAudit("stock")]), None)
    record.program.exit_code = 1
    [died] = findings.warnings(record, Audit(), None)
    assert "connected, but it sent no message" in idle
    assert "ended before the program had stored a message" in died


def test_no_stall_is_assumed_while_the_probe_gets_acknowledgements() -> None:
    def groups() -> None:
        raise ConnectionError("the name servers are cut off")

    watching = watch.Watch(answers_ns=[time.monotonic_ns()])
    progress = watching.groups["stock"] = watch.Progress("stock")
    sample(progress, watching.answers_ns[0] - 9 * S, lag(6, 9))
    watching.look(SimpleNamespace(admin=SimpleNamespace(groups=groups)))
    assert progress.audit.stall.begun_ns == watching.answers_ns[0]


def test_a_fault_for_programs_is_not_charged_with_the_next_outage() -> None:
    faults = [Fault("deliver again", ("stock",), S, 2 * S), Fault("kill all", (), 2 * S, 3 * S)]
    record = RunRecord(1, (), 0, 6 * S, faults=faults, answers_ns=[1990 * MS, 5 * S])
    assert [outage_ms(record, fault) for fault in faults] == [0, 3010]
