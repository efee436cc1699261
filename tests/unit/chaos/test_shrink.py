"""The search of `--shrink`."""

import pytest

from ledgermq.local.chaos.shrink import MAX_RUNS, fails_alike, shrink
from ledgermq.tooling.report.record import RunRecord


def search(kinds: str, culprits: str) -> tuple[str, bool, int]:
    runs = []

    def fails(chosen: tuple[str, ...]) -> bool:
        runs.append(chosen)
        return set(culprits) <= set(chosen)

    found = shrink(list(kinds), fails)
    assert len(set(runs)) == len(runs)
    return "".join(found.kinds), found.is_minimal, len(runs)


@pytest.mark.parametrize("culprits", ["", "a", "d", "g", "ag", "cd", "bdf", "abcdefg"])
def test_it_finds_the_faults_that_fail_together(culprits: str) -> None:
    assert search("abcdefg", culprits)[:2] == (culprits, True)


def test_the_first_suspect_takes_few_runs() -> None:
    assert search("abcdefgh", "a") == ("a", True, 4)


def test_the_number_of_runs_is_bounded() -> None:
    letters = "abcdefghijklmnopqrstuvwxyz"
    assert search(letters, letters) == (letters, False, MAX_RUNS)


def test_only_the_same_failure_counts() -> None:
    def run(*violations: str) -> RunRecord:
        return RunRecord(1, (), 0, violations=list(violations))

    first = run("the consumer group stock left 1 message; the program ended during 'bridge'")
    assert fails_alike(first, run("the consumer group stock left 1,200 messages"))
    assert not fails_alike(first, run("the check ended with exit code 1"))
    assert not fails_alike(first, run())
