"""The length of an outage, from the periods that several nodes report."""

import pytest

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.dashboard.outages import Outage, Outages

# n1 has led term 4 for 1 s, and has seen the last commit of n0 1.5 s before that.
NEW = "n1:4:1:60:1000:0:0"
NEW_LEADER = "n1", 4, f"n0:3:0:50:9000:2500:2500 {NEW}"


def status(node: str, term: int, periods: str, terms: str = "3:0 4:51") -> BrokerStatus:
    keys = {"SelfId": node, "Term": term, "Periods": periods, "Terms": terms, "DroppedEntries": 0}
    return BrokerStatus({f"dLeger{key}": str(value) for key, value in keys.items()})


@pytest.mark.parametrize(
    ("statuses", "length_ms"),
    [
        pytest.param([status(*NEW_LEADER)], 1500, id="the new leader alone"),
        pytest.param(
            [status(*NEW_LEADER), status("n2", 4, "n0:3:0:55:9000:1200:1200")],
            200,
            id="the new leader was cut off earlier",
        ),
        pytest.param(
            [
                status(*NEW_LEADER),
                status("n2", 4, "n0:3:0:9:9000:8000:8000 n0:3:1:51:1300:1290:1290"),
            ],
            1500,
            id="a resumed follower reads old frames",
        ),
        pytest.param(
            [status(*NEW_LEADER), status("n0", 3, "n0:3:0:50:9000:4000:4000")],
            3000,
            id="the old leader has lost its majority earlier",
        ),
        pytest.param([status("n1", 4, NEW)], None, id="after a restart"),
        pytest.param(
            [status("n1", 4, f"n0:2:0:4:9000:8000:8000 {NEW}", "2:0 3:5 4:9")],
            None,
            id="no node knows the leader in between",
        ),
    ],
)
def test_the_length_of_an_outage(statuses: list[BrokerStatus], length_ms: int | None) -> None:
    outages = Outages()
    for one in statuses:
        outages.add(one, 10_000, 10_000)
    newest = outages.recoveries()[0]
    assert (newest.at_ms, newest.leader, newest.length_ms) == (9000, "n1", length_ms)


def test_an_earlier_election_does_not_stand_for_one_that_no_node_has_reported() -> None:
    outages = Outages()
    outages.add(status(*NEW_LEADER), 10_000, 10_000)
    assert outages.last_election(4) == outages.last_election(0) == outages.recoveries()[0]
    assert outages.last_election(5) is None


def test_only_the_reports_of_nodes_show_an_outage() -> None:
    outages = Outages()
    outages.add(status("n0", 3, "n0:3:0:50:9000:0:0"), 10_000, 10_000)
    # The dashboard stalls for 6 s, with a request under way.
    outages.add(status("n0", 3, "n0:3:0:55:9500:0:0"), 10_500, 16_500)
    assert outages.present(is_silent=False) is None
    outages.add(status("n0", 3, "n0:3:0:99:16000:0:0"), 17_000, 17_000)
    assert (outages.present(is_silent=False), len(outages.recoveries())) == (None, 1)
    outages.add(status("n0", 3, "n0:3:0:99:18000:2000:2000"), 19_000, 19_000)
    assert outages.present(is_silent=False) == Outage(17_000, has_load=True)


def test_a_finished_outage_keeps_its_length() -> None:
    outages = Outages()
    outages.add(status("n0", 3, "n0:3:0:50:9000:2500:2500"), 9850, 10_000)
    outages.add(status("n1", 4, NEW), 10_000, 10_000)
    first = outages.recoveries()[0]
    assert first.length_ms == 1500
    # A faster response shows that the first one was 120 ms old.
    outages.add(status("n0", 3, "n0:3:0:50:9620:3120:3120"), 10_500, 10_500)
    assert outages.recoveries()[0] == first


def test_a_leader_that_has_committed_nothing_does_not_hide_the_length() -> None:
    outages = Outages()
    outages.add(status("n0", 2, "n0:2:0:49:1000:0:0", "2:0"), 5000, 5000)
    outages.add(status("n1", 4, NEW, "2:0 3:50 4:51"), 10_000, 10_000)
    assert outages.recoveries()[0].length_ms == 4000


@pytest.mark.parametrize(("index", "length_ms"), [(50, 4600), (51, 3500)])
def test_a_follower_behind_a_slow_link_only_adds_new_commits(index: int, length_ms: int) -> None:
    outages = Outages()
    outages.add(status("n0", 3, "n0:3:0:50:2000:0:600"), 5000, 5000)
    age_ms = 5000 - 800 * (index - 50)
    seen = f"n0:3:7:{index}:{age_ms}:{age_ms}:{age_ms}"
    outages.add(status("n1", 4, f"{seen} {NEW}", "3:0 4:52"), 10_000, 10_000)
    assert outages.recoveries()[0].length_ms == length_ms
