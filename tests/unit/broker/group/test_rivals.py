"""Which running nodes keep a copied or restored store from starting."""

import pytest

from ledgermq.broker.group.rivals import find_rival
from ledgermq.remoting.bodies.route import NODE, ROLE


def running(**roles):
    return {f"{node}:10911": {NODE: node, ROLE: role} for node, role in roles.items()}


@pytest.mark.parametrize(
    ("nodes", "rival"),
    [
        (running(n0="LEADER", n1="FOLLOWER"), "its n0 runs at n0:10911"),
        (running(n0="FOLLOWER", n1="LEADER"), "its n0 runs at n0:10911"),
        (running(n7="LEADER", n8="FOLLOWER"), "n7 leads it at n7:10911"),
        pytest.param(running(n1="LEADER", n2="FOLLOWER"), None, id="one store moves"),
        pytest.param(running(n0="FOLLOWER", n7="CANDIDATE"), None, id="remains of a group"),
        pytest.param(running(n1="LEADER") | {"n0:10911": {}}, None, id="silent original"),
        pytest.param({"master:10911": {"brokerActive": "true"}}, None, id="no group"),
    ],
)
def test_only_a_working_group_is_a_rival(nodes, rival):
    assert find_rival("n0", ["n0", "n1", "n2"], nodes) == rival
