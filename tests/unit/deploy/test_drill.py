"""The verdict and the page of `ledgermq drill`, and its handling of the user's commands."""

import time

import pytest

from ledgermq.deploy.drill import shell
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.report.drill_verdict import drill_json
from ledgermq.tooling.report.figures import MS, S
from ledgermq.tooling.report.record import DrillRecord, Fault, RunRecord
from ledgermq.tooling.report.report import as_html


def times(pause_ms: int) -> list[int]:
    """Events 20 ms apart for 10 s, with a pause after 2 s."""
    return [ms * MS for ms in range(0, 10_000, 20) if not 2000 < ms < 2000 + pause_ms]


def record_of(sends_ms: int = 300, deliveries_ms: int = 500, **found) -> RunRecord:
    values = {"new_leader": "n1", "new_term": 5, "caught_up_ns": 5 * S, "limit_ms": 1000} | found
    drill = DrillRecord("C", "<G>", "n0", 4, arrivals_ns=times(deliveries_ms), **values)
    faults = [Fault("kill <n0>", ("n0",), 2 * S, 5 * S)]
    return RunRecord(
        0, ("n0", "n1"), 0, 10 * S, 2 * S, faults, answers_ns=times(sends_ms), drill=drill
    )


def test_the_result_has_both_pauses_and_the_time_to_catch_up():
    record = record_of(repeated=2)
    result = drill_json(record, record.drill)
    wanted = {"send_pause_ms": 300, "delivery_pause_ms": 500, "caught_up_s": 3, "repeated": 2}
    assert result.items() >= (wanted | {"verdict": "passed"}).items()


@pytest.mark.parametrize(
    ("found", "verdict", "reason"),
    [
        ({"sends_ms": 1020}, "failed", "sends paused for 1.02 s"),
        ({"deliveries_ms": 9000}, "failed", "deliveries paused for 8.00 s"),
        ({"lost": 1}, "failed", "1 acknowledged message lost"),
        ({"problems": ["n0 is down"]}, "failed", "n0 is down"),
        ({"new_leader": "", "new_term": 0, "problems": ["no leader"]}, "failed", "no leader"),
        ({"new_leader": "n0", "new_term": 4}, "not tested", "the term did not rise"),
        ({"new_leader": "n0", "new_term": 4, "problems": ["n1 is down"]}, "not tested", "n1 is"),
        ({"new_leader": "n0", "new_term": 4, "lost": 2}, "failed", "2 acknowledged messages"),
    ],
)
def test_the_verdict_heads_the_page(found, verdict, reason):
    record = record_of(**found)
    result, page = drill_json(record, record.drill), as_html([record])
    assert (result["verdict"], reason in "; ".join(result["reasons"])) == (verdict, True)
    assert f"{verdict.capitalize()}</h1>" in page
    assert all(text in page for text in (reason, "limit 1.00 s", "deliveries per second"))
    assert not any(text in page for text in ("Every promise", "Run 0x0", "<G>", "<n0>"))


@pytest.mark.parametrize("host", ["10.0.0.1", "fd00::1", "::1", "mq-1.example.com", "a_b"])
def test_only_the_two_placeholders_are_filled(host):
    line = shell.filled("ssh {host} {node} ${host} {x} {}", {"host": host, "node": "n0"})
    assert line == f"ssh {host} n0 ${{host}} {{x}} {{}}"


@pytest.mark.parametrize(
    "value", ["a;b", "a b", "$(a)", "-oX", "a\n", "", "a'", "fe80::1%a", "ä", "*"]
)
def test_a_value_that_is_not_plain_is_refused_where_it_is_used(value):
    for name in ("host", "node"):
        with pytest.raises(CommandError, match="not a plain name"):
            shell.filled(f"echo {{{name}}}", {name: value})
    assert shell.filled("echo {node}", {"host": value, "node": "n0"}) == "echo n0"


def test_a_command_reports_its_failure_and_ends_in_time():
    assert (shell.run("true", 10), shell.run("exit 3", 10)) == ("", "ended with exit code 3")
    assert shell.run("kill -INT $$; kill -HUP $$", 10, must_finish=True) == ""
    begun = time.monotonic()
    assert shell.run("sleep 30; true", 0.05) == "did not end within 0.05 s"
    assert time.monotonic() - begun < 10
