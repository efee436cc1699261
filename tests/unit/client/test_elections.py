"""The time without a leader, from what several nodes remember."""

import pytest

from ledgermq.client.admin.elections import Election, Elections
from ledgermq.client.admin.status import BrokerStatus

# n1 has led term 4 for 1 s, and has last heard n0 1.5 s before that.
NEW_LEADER = "n1", "LEADER", 4, "n0:3:9000:2500 n1:4:1000:0"


def status(node: str, role: str, term: int, leaders: str, terms: str = "3:0 4:9") -> BrokerStatus:
    keys = {"SelfId": node, "Role": role, "Term": term, "Leaders": leaders, "Terms": terms}
    return BrokerStatus({f"dLeger{k}": str(v) for k, v in (keys | {"DroppedEntries": 0}).items()})


@pytest.mark.parametrize(
    ("statuses", "without_ms"),
    [
        pytest.param([status(*NEW_LEADER)], 1500, id="the new leader alone"),
        pytest.param(
            [status(*NEW_LEADER), status("n2", "FOLLOWER", 4, "n0:3:9000:1200 n1:4:1010:0")],
            200,
            id="the new leader was cut off earlier",
        ),
        pytest.param(
            [status(*NEW_LEADER), status("n0", "CANDIDATE", 3, "n0:3:9000:4000")],
            3000,
            id="the old leader has lost its majority earlier",
        ),
        pytest.param(
            [status("n0", "LEADER", 3, "n0:3:9000:2900"), status(*NEW_LEADER)],
            1500,
            id="the last status of a killed leader",
        ),
        pytest.param([status("n1", "LEADER", 4, "n1:4:1000:0")], None, id="after a restart"),
        pytest.param(
            [status("n1", "LEADER", 4, "n0:2:9000:8000 n1:4:1000:0", "2:0 3:5 4:9")],
            None,
            id="nobody knows the leader in between",
        ),
    ],
)
def test_time_without_a_leader(statuses: list[BrokerStatus], without_ms: int | None) -> None:
    elections = Elections()
    for one in statuses:
        elections.add(one, 10_000)
    assert elections.all()[0] == Election(9000, "n1", 4, without_ms)
