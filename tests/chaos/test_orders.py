"""The table of docs/chaos.md: default options find each bug of examples/orders.py."""

import re
from pathlib import Path
from typing import Any

import pytest

from ledgermq.tooling.report.situations import BUGS
from tests.support.cluster import ROOT
from tests.support.toxiproxy import toxiproxy

from .shop import make_shop, report, run

pytestmark = pytest.mark.chaos

PAGE = (ROOT / "docs" / "chaos.md").read_text()
# An odd and an even one; 10 has found a fault in the client.
SEEDS = (1, 10)
SYMPTOMS = {
    "not-idempotent": "was booked twice",
    "acknowledges-first": "was never booked",
    "ignores-failed-send": "was never booked",
    "no-key": "was booked after a later step",
    "always-commits": "was booked, but never granted",
}


def run_service(folder: Path, start: str, seed: int) -> tuple[int, dict[str, Any]]:
    """Run the page's command line from its `start`; odd seeds have toxiproxy on the PATH."""
    shop = make_shop(folder)
    if seed % 2:
        (shop / "bin" / "toxiproxy-server").symlink_to(toxiproxy())
    [options] = re.findall(r"ledgermq chaos (--worker .*?orders.py load)", PAGE, re.DOTALL)
    done = run(shop, f"env {start} --seed {seed} {options}")
    print(done.stdout, done.stderr)
    return done.returncode, report(shop)


@pytest.mark.parametrize("bug", SYMPTOMS)
def test_the_bug_is_found(tmp_path: Path, bug: str) -> None:
    code, found = run_service(tmp_path, f"BUG={bug} ledgermq chaos", SEEDS[-1])
    assert (code, found["violations"]) == (1, ["the check ended with exit code 1"])
    failure = found["program"]["failure"]
    assert SYMPTOMS[bug] in failure["output"][0]
    assert failure["at_s"] is not None
    assert failure["faults"]
    assert BUGS[list(SYMPTOMS).index(bug)].name in failure["likely_bugs"]


@pytest.mark.parametrize("seed", SEEDS)
def test_the_correct_service_passes(tmp_path: Path, seed: int) -> None:
    code, found = run_service(tmp_path, "ledgermq chaos", seed)
    program = found["program"]
    assert (code, program["verdict"]) == (0, "passed")
    # The load may end before a check of its failed transaction reaches it. After a failover, the
    # worker at the same IP counts as that sender, so the check is repeated for minutes.
    expected = "the run lacked '", "the check ran while transactions were open"
    assert all(text.startswith(expected) for text in program["warnings"])
    states = [each["state"] for each in program["situations"]]
    # One process sends to both topics, so a failed send may be that of either.
    assert states == ["tested", "tested", "cannot know", "tested", "tested"]
    assert program["commands"]["check"]["printed"][-1]["text"].endswith(" 0 wrong")
    assert [topic["sent_twice"] for topic in program["audit"]["topics"].values()] == [0, 0]
