"""A few seeds of the group simulation; `make sim` runs over a thousand."""

import json

import pytest

from tests.sim.world import S
from tests.support.hashes import outputs_with_other_hashes

from .marks import Mark
from .report import Report
from .run import run_seed
from .run_settings import has_carrying


@pytest.mark.parametrize("seed", range(0x5F1C, 0x5F1C + 6), ids=hex)
@pytest.mark.thorough
def test_every_rule_holds_after_every_step(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.violation, outcome.text
    assert outcome.acknowledged
    assert outcome.read


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [4, 9], ids=["replicas", "with clients"])
def test_same_seed_gives_the_same_run_in_every_process(seed: int) -> None:
    """Runs do not depend on hashes of strings or on addresses of objects."""
    code = (
        "from tests.sim.group.run import run_seed;"
        f" print(run_seed({seed}, trouble_us={15 * S}).fingerprint)"
    )
    (printed,) = outputs_with_other_hashes(code)
    assert printed


def test_report_fails_after_a_failed_seed_or_a_missing_mark() -> None:
    report = Report()
    outcome = run_seed(0x5F1C, trouble_us=2 * S)
    report.add(outcome)
    assert report.breaches() == []
    outcome.violation = "some_rule"
    report.add(outcome)
    assert report.breaches() == [f"seed {0x5F1C:#x} breaks some_rule"]
    assert json.loads(report.as_json())["violations"][0]["violation"] == "some_rule"
    report.seeds = 1000
    assert any("seeds with" in b for b in report.breaches())
    assert any("leader changes" in b for b in report.breaches())


@pytest.mark.thorough
def test_the_seeds_of_each_change_carry_and_refuse() -> None:
    """`./test.sh check` runs these 20 seeds."""
    outcomes = [run_seed(seed) for seed in filter(has_carrying, range(2048, 2068))]
    assert [outcome.text for outcome in outcomes if outcome.violation] == []
    reached = {name for outcome in outcomes for name, number in outcome.marks.items() if number}
    wanted = Mark.CARRIED_AGAIN, Mark.CARRIED_READ, Mark.CRASH_WHILE_CARRYING, Mark.TOPIC_REFUSED
    assert reached >= {mark.name for mark in wanted}


@pytest.mark.thorough
def test_disk_is_lost_during_a_removal() -> None:
    outcome = run_seed(0x224)
    assert not outcome.violation, outcome.text


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [0x12, 0x22, 0x9A, 0x42A], ids=hex)
def test_former_machines_return(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.violation, outcome.text
    assert outcome.operations["machines replaced"]
    assert outcome.settings.archive or outcome.operations["groups restored"]


@pytest.mark.thorough
def test_removed_node_returns_after_all_other_stores_were_replaced() -> None:
    outcome = run_seed(0xC24)
    assert not outcome.violation, outcome.text
