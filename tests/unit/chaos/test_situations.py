"""Which situations a run has tested, and which bug it suggests."""

import json
from pathlib import Path

import pytest

from ledgermq.local.chaos.command import chaos
from ledgermq.local.chaos.running import program
from ledgermq.tooling.report import findings, verdict
from ledgermq.tooling.report.figures import S
from ledgermq.tooling.report.record import (
    BACKLOG,
    CHECKED,
    FAILED_SEND,
    IN_HAND,
    REPEATED,
    Audit,
    CommandRecord,
    Exit,
    Fault,
    GroupAudit,
    Occurrence,
    Printed,
    ProgramRecord,
    RunRecord,
    TopicAudit,
    reading,
)
from ledgermq.tooling.report.report import as_html, as_json
from ledgermq.tooling.report.situations import BUGS, coverage
from ledgermq.tooling.report.suspects import likely_bugs
from tests.support.cluster import ROOT

BOOKS = reading("books", "Orders")


def full_run(seed: int = 1) -> RunRecord:
    """A passed run with each situation once, 10 s apart."""
    subjects = BOOKS, BOOKS, "Orders", BOOKS, "Orders"
    audit = Audit(
        [TopicAudit("Orders", 9, is_keyed=True)],
        [GroupAudit("books", {"Orders", "Unused"}, is_ordered=True)],
        transactional={"Orders"},
        occurrences=[
            Occurrence(bug.situation, subject, 10 * number * S)
            for number, (bug, subject) in enumerate(zip(BUGS, subjects, strict=True), 1)
        ],
    )
    check = CommandRecord("check", "true", exits=[Exit(60 * S, 0)])
    load = ProgramRecord("load", 0, 60 * S, 0, audit=audit, check=check)
    faults = [Fault("store twice", ("Orders",), S, 2 * S)]
    return RunRecord(seed, ("n0",), 0, 60 * S, faults=faults, answers_ns=[S], program=load)


def states(record: RunRecord) -> dict[str, str]:
    """The situations that are not tested in full."""
    return {each.bug.situation: each.state for each in coverage(record) if each.state != "tested"}


def test_a_run_with_every_situation_has_a_check_mark() -> None:
    record = full_run()
    assert verdict.verdict_text(record, record.program) == "passed"
    assert "&#10003;" in as_html([record])
    assert list(findings.unmet(record, record.program, ["tested"])) == []


def test_the_verdict_names_a_situation_that_never_occurred() -> None:
    record = full_run()
    record.program.audit.occurrences.pop()
    assert verdict.verdict_text(record, record.program) == f"passed. Not tested: {CHECKED}."
    assert verdict.exit_code(record, record.program) == 0
    assert "&#10003;" not in as_html([record]) + as_html([record, full_run(2)])
    [problem] = findings.unmet(record, record.program, ["tested"])
    assert problem.endswith("never occurred for Orders: the run had no 'lose responses'")
    found = as_json([record])["runs"][0]["program"]["situations"]
    assert [(each["state"], each["times"]) for each in found[3:]] == [
        ("tested", 1),
        ("not tested", 0),
    ]


def test_each_consumer_group_needs_the_situation() -> None:
    record = full_run()
    record.program.audit.groups.append(GroupAudit("mail", {"Orders"}))
    assert states(record) == dict.fromkeys((REPEATED, IN_HAND, BACKLOG), "not tested")
    record.program.audit.groups[1].broadcasts = True
    assert states(record) == dict.fromkeys((REPEATED, IN_HAND, BACKLOG), "cannot know")
    assert coverage(record)[0].text.endswith(f". It is tested for {BOOKS}")


@pytest.mark.parametrize(("is_keyed", "is_ordered"), [(False, True), (True, False), (True, None)])
def test_a_backlog_proves_no_order_without_keys(is_keyed: bool, is_ordered: bool | None) -> None:
    record = full_run()
    audit = record.program.audit
    audit.topics[0].is_keyed, audit.groups[0].is_ordered = is_keyed, is_ordered
    assert states(record) == {BACKLOG: "cannot know"}


def test_an_outage_without_a_missing_id_proves_nothing() -> None:
    record = full_run()
    record.faults.append(Fault("long outage", (), 3 * S, 13 * S))
    assert states(record) == {}
    del record.program.audit.occurrences[2]
    assert states(record) == {FAILED_SEND: "cannot know"}


def test_a_service_without_transactions_lacks_no_check() -> None:
    record = full_run()
    record.program.audit.transactional.clear()
    assert states(record) == {CHECKED: "does not apply"}
    assert verdict.verdict_text(record, record.program) == "passed"


@pytest.mark.parametrize(
    ("line", "at_s", "expected"),
    [
        ("order 7 was booked twice", 50, [REPEATED]),
        ("order 7 was never booked", 19, [IN_HAND]),
        ("order 7 was never booked", 29, [FAILED_SEND]),
        ("order 7 is missing", None, [IN_HAND, FAILED_SEND]),
        ("order 7 was booked after a later step", None, [BACKLOG]),
        ("refund 7 was booked, but never granted", None, [CHECKED]),
        ("duplicates: 0, lost: [], out of order: 3", None, [BACKLOG]),
        ("phantom=0 duplicates=2", None, [REPEATED]),
        ("0 duplicates; 2 phantoms", None, [CHECKED]),
        ("wrong", 41, [BACKLOG]),
        ("wrong", None, []),
    ],
)
def test_the_likely_bug(line: str, at_s: int | None, expected: list[str]) -> None:
    found = likely_bugs(coverage(full_run()), [line], at_s and at_s * S)
    assert [bug.situation for bug in found] == expected


def test_no_bug_is_suggested_whose_situation_never_occurred() -> None:
    record = full_run()
    del record.program.audit.occurrences[1]
    record.violations.append("the check ended with exit code 1")
    record.program.check.has_failed = True
    record.program.check.printed += [Printed(60 * S, "9 orders"), Printed(60 * S, "2 are lost")]
    assert (
        "Likely bug: the producer ignores a failed send; repeat the send, or fail the request.<"
        in as_html([record])
    )


def test_the_page_has_each_bug_with_its_situation() -> None:
    page = (ROOT / "docs" / "chaos.md").read_text()
    for bug in BUGS:
        [row] = [line for line in page.splitlines() if line.startswith(f"| {bug.name} |")]
        assert all(text in row.replace("`", "") for text in (bug.situation, bug.fix, *bug.faults))


def test_several_seeds_have_the_first_failing_exit_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(plan, _tell) -> RunRecord:
        record = full_run(plan.seed)
        record.program.check.exits = [Exit(60 * S, {8: 3, 9: 4}.get(plan.seed, 0))]
        return record

    monkeypatch.setattr(program, "run", run)
    options = ["--seed", "7", "--seeds", "3", "--setup", "prepare", "--only", "rebalance"]
    with pytest.raises(SystemExit, match="3"):
        chaos.main([*options, "--out", str(tmp_path), "true"])
    runs = json.loads((tmp_path / "report.json").read_text())["runs"]
    assert [run["seed"] for run in runs] == ["0x7", "0x8", "0x9"]
    assert runs[1]["again"].endswith("--seed 0x8 --only rebalance --setup prepare -- true")
    assert 'href="seed-0x8/report.html"' in (tmp_path / "report.html").read_text()
    assert (tmp_path / "seed-0x8" / "report.html").exists()
