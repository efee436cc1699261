"""The calls of a `Node` are linearizable under faults, and Porcupine notices when they are not."""

from pathlib import Path

import pytest

from .faults import FAULTS
from .run import run

pytestmark = pytest.mark.chaos


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("faults", "calls"),
    [pytest.param(22, 10_000, id="short"), pytest.param(200, 100_000, id="long")],
)
def test_histories_are_linearizable(tmp_path: Path, faults: int, calls: int) -> None:
    report = run(tmp_path, seed=faults, faults=faults, calls=calls)
    print(report)
    assert report.wrong == []
    assert report.registers.keys() == {"Ok"}
    assert report.faults.keys() == FAULTS.keys()
    assert report.calls["ok"] > 0.9 * calls
    assert report.snapshots_installed


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("planted", "kind"),
    [("stale-reads", "isolate"), ("blind-retries", "deafen"), ("early-retries", "kill")],
)
def test_porcupine_finds_a_planted_fault(tmp_path: Path, planted: str, kind: str) -> None:
    """Whether a wrong rule shows in a history depends on the timing, so it gets several runs."""
    reports = (
        run(tmp_path / str(seed), seed, faults=8, calls=0, kinds=[kind], planted=planted)
        for seed in range(20)
    )
    assert any("Illegal" in report.registers for report in reports)
