"""The report of a run with a user's program."""

from datetime import UTC, datetime

import pytest

from ledgermq.tooling.report import findings, verdict
from ledgermq.tooling.report.record import (
    CommandRecord,
    Exit,
    Fault,
    GroupAudit,
    Printed,
    ProgramRecord,
    RunRecord,
    TopicAudit,
)
from ledgermq.tooling.report.report import as_html, as_json

S = 1_000_000_000


def record_of(exit_code: int, *violations: str) -> RunRecord:
    """A program that prints a line while the leader is dead."""
    program = ProgramRecord("python <orders>.py", 1 * S, 9 * S, exit_code)
    program.printed.append(Printed(4 * S, "order <7> again"))
    program.audit.active_ns = [2 * S, 6 * S]
    return RunRecord(
        7, ("n0",), 0, 10 * S, faults=[Fault("kill the leader", ("n0",), 3 * S, 5 * S)],
        answers_ns=[2 * S, 6 * S], violations=list(violations), program=program,
    )  # fmt: skip


def test_output_is_shown_between_the_faults() -> None:
    page = as_html([record_of(0)])
    story = page[page.index("Output and faults") :]
    parts = ["kill the leader: n0<", "order &lt;7&gt; again", "n0, repaired", "exit code 0"]
    places = [story.index(part) for part in parts]
    assert places == sorted(places)
    assert "<orders>" not in page
    assert "<title>order &lt;7&gt; again</title>" in page


def test_the_report_begins_with_verdict_counts_and_timeline() -> None:
    record = record_of(0)
    result = "The consumer got 512 of 512 acknowledged messages."
    record.program.printed.append(Printed(8 * S, result))
    record.program.audit.topics = [TopicAudit("Drill", 512)]
    record.program.audit.groups = [GroupAudit("drill")]
    page = as_html([record]).partition("<body")[2]
    parts = ["Passed", result, "<dt>messages</dt><dd>512", "<svg", "<table", "Longest stall"]
    places = [page.index(part) for part in parts]
    assert places == sorted(places)


def test_verdict_is_the_exit_code() -> None:
    assert "&#10003;</span> Passed" in as_html([record_of(0)])
    assert "1 violation" in as_html([record_of(3, "the program ended with exit code 3")])


@pytest.mark.parametrize(
    ("active_s", "expected"),
    [([4], "passed"), ([2, 6], "passed"), ([1, 2], "not tested"), ([6, 7], "not tested")],
)
def test_a_run_passes_only_if_a_fault_hit_its_traffic(active_s: list[int], expected: str) -> None:
    record = record_of(0)
    program = record.program
    program.audit.active_ns = [second * S for second in active_s]
    assert verdict.verdict(record, program) == expected
    assert ("<h1>Not tested: no fault hit" in as_html([record])) == (expected == "not tested")
    assert verdict.exit_code(record, program) == 0
    program.check = CommandRecord("check", "true", exits=[Exit(9 * S, 0)])
    assert verdict.exit_code(record, program) == (expected == "not tested")


def test_a_fault_with_a_slow_recovery_has_hit_the_traffic() -> None:
    record = record_of(0)
    record.answers_ns, record.program.audit.active_ns = [2 * S, 30 * S], [2 * S, 31 * S]
    assert findings.hits(record, record.program.audit) == record.faults


def test_a_service_is_told_which_faults_it_lacked() -> None:
    record = record_of(0)
    program = record.program
    program.audit.topics = [TopicAudit("Orders", 9)]
    program.workers = [CommandRecord(f"worker {n}", "work", times_ended=2 - n) for n in (1, 2)]
    record.faults = [
        Fault("kill a worker", (), 3 * S, 4 * S),
        Fault("long outage", (), 9 * S, 10 * S),
    ]
    assert [text.partition(";")[0] for text in findings.warnings(record, program.audit, None)] == [
        "not tested: 'long outage', 'lose responses'",
        "not tested: no fault ended worker 2",
        "no command checked the workers' results",
    ]


def failed_check(*lines: str) -> RunRecord:
    """A run that began at noon, with a fault every 10 s."""
    record = record_of(0, "the check ended with exit code 4")
    record.shift_ns = -int(datetime(2026, 1, 1, 12, tzinfo=UTC).timestamp()) * S
    record.faults = [Fault(f"fault {n}", (), 10 * n * S, (10 * n + 2) * S) for n in range(1, 6)]
    record.program.audit.active_ns = [11 * S, 21 * S]
    record.program.audit.groups = [GroupAudit("stock", delivered_again=29, retries=2)]
    record.program.check = CommandRecord("check", "", exits=[Exit(59 * S, 4)], has_failed=True)
    record.program.check.printed.extend(Printed(59 * S, line) for line in lines)
    return record


def test_the_first_screen_leads_to_the_bug() -> None:
    record = failed_check(
        "2026-01-01T12:00:52Z order <9> is lost", "2026-01-01 13:00:31.5+01:00 order 7 is lost"
    )
    header = as_html([record]).partition("</header>")[0]
    assert "order &lt;9&gt; is lost\n" in header
    assert "at 31.5 s: fault 2 (20.0 to 22.0 s), fault 3 (30.0 to 32.0 s), fault 4 (" in header
    assert "<dt>redeliveries, at least</dt><dd>31</dd>" in header
    assert verdict.exit_code(record, record.program) == 4


@pytest.mark.parametrize(
    "time", ["", "2026-01-01T12:00:59Z", "2025-01-01T12:00:30Z", "2026-13-45T12:00:30Z"]
)
def test_a_failure_without_a_time_of_the_run_lists_the_faults_that_hit(time: str) -> None:
    record = failed_check(f"{time} order 7 is lost")
    assert "unknown. These faults hit the traffic: fault 1, fault 2.</p>" in as_html([record])


def test_json_has_the_output_with_its_times() -> None:
    [run] = as_json([record_of(3)])["runs"]
    assert run["program"]["exit_code"] == 3
    assert run["program"]["printed"] == [{"at_s": 4.0, "text": "order <7> again"}]
