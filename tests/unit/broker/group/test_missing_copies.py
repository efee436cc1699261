"""The report about nodes that have been away for 10 s."""

from types import SimpleNamespace
from typing import Any

import pytest

from ledgermq.broker.group.missing_copies import AWAY_MS, MissingCopies

# Role of the asked node: whether it leads, and whether it sees a majority.
LEADER = True, True


@pytest.mark.parametrize(
    ("members", "away", "role", "said"),
    [
        pytest.param(3, ["n2 at h:1"], LEADER, "to n2 at h:1: if one more is lost", id="one of 3"),
        pytest.param(5, ["n2 at h:1"], LEADER, "survives the loss of 1 more", id="one of 5"),
        pytest.param(
            3,
            ["n0 at h:1", "n1 at h:2"],
            (False, False),
            "to n0 at h:1, n1 at h:2: without a majority",
            id="a lonely node",
        ),
        pytest.param(3, ["n2 at h:1"], (False, True), "", id="a follower"),
    ],
)
def test_reports_nodes_after_10_s(
    members: int, away: list[str], role: tuple[bool, bool], said: str
) -> None:
    known = SimpleNamespace(
        unreachable=away,
        voters=range(members),
        sees_majority=role[1],
        misplaced=[],
        is_misplaced=False,
    )
    node: Any = SimpleNamespace(members=known, is_leader=role[0])
    now_ms = [0]
    copies = MissingCopies("g", node, lambda: now_ms[0])
    for now_ms[0] in (0, AWAY_MS - 1):
        copies.check()
        assert copies.report == ""
    now_ms[0] = AWAY_MS
    copies.check()
    assert said in copies.report
    assert bool(copies.report) == bool(said)
    known.unreachable = []
    copies.check()
    assert copies.report == ""


def test_the_cost_includes_a_node_that_has_just_left() -> None:
    known = SimpleNamespace(
        unreachable=["n1 at h:1"], voters=range(3), misplaced=[], is_misplaced=False
    )
    node: Any = SimpleNamespace(members=known, is_leader=True)
    now_ms = [0]
    copies = MissingCopies("g", node, lambda: now_ms[0])
    copies.check()
    now_ms[0], known.unreachable = AWAY_MS, ["n1 at h:1", "n2 at h:2"]
    copies.check()
    assert "to n1 at h:1, n2 at h:2: without a majority" in copies.report


def test_names_the_way_out_for_a_node_at_another_address(caplog: pytest.LogCaptureFixture) -> None:
    """One that runs must not be started again, as for a dead one."""
    away = ["n1 at old:1"]
    known = SimpleNamespace(
        unreachable=away, voters=range(3), sees_majority=True, misplaced=away, is_misplaced=True
    )
    node: Any = SimpleNamespace(members=known, is_leader=True)
    now_ms = [0]
    copies = MissingCopies("g", node, lambda: now_ms[0])
    for now_ms[0] in (0, AWAY_MS, 2 * AWAY_MS):
        copies.check()
    assert "n1 at old:1 runs" in copies.report
    assert "mqadmin replacePeer -b g -i n1 -p n1-HOST:PORT" in copies.report
    assert caplog.text.count("none of them reaches it") == 1
