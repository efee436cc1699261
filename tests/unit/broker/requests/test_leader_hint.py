"""The broker id that pulls suggest to consumers, around a change of the leader."""

import pytest

from ledgermq.broker.consumers.leader_hint import LeaderHint


@pytest.mark.parametrize(
    ("node", "leaders", "from_follower", "suggested"),
    [
        pytest.param("n0", ["n0"], True, 0, id="a group that has had one leader"),
        pytest.param("n0", ["n0", "n1"], False, 2, id="the old leader names the new one"),
        pytest.param("n1", ["n0", "n1"], True, 2, id="the new leader keeps whom it was named to"),
        pytest.param("n1", ["n0", "n1"], False, 0, id="the new leader, asked by a new route"),
        pytest.param("n2", ["n0", "n1"], True, 0, id="another follower"),
        pytest.param("n0", ["n0", "n1", "n0"], False, 0, id="leadership came back"),
    ],
)
def test_consumers_follow_the_leader(node, leaders, from_follower, suggested):
    now = [0]
    hint = LeaderHint(node, lambda: now[0])
    for leader in leaders:
        hint.leader_is(leader)
    assert hint.next_id(from_follower=from_follower) == suggested
    now[0] = 60_000
    assert hint.next_id(from_follower=from_follower) == 0
