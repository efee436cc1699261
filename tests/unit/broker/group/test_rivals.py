"""Which running nodes keep a copied or restored store from starting."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from ledgermq.broker.group.rivals import RivalCheck, find_rival
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.member_list import MemberList, configured, with_stores
from ledgermq.remoting.bodies.route import MATCH_INDEXES, NODE, ROLE, STORE, UNREACHABLE

PEERS = {node: (node, 20911) for node in ("n0", "n1", "n2")}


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


@pytest.mark.parametrize(
    ("followers", "is_copy", "bootstrap", "starts"),
    [
        ("n0:-1 n1:9", True, False, True),
        ("n1:9 n0:-1", True, False, True),
        ("n1:9 an0:9", True, False, False),
        ("n0:-1 n1:9", True, True, False),
        ("n0:-1 n1:9", False, False, False),
    ],
)
async def test_a_moved_store_may_follow_a_leader_that_joined_while_it_was_away(
    followers, is_copy, bootstrap, starts
):
    log = Mock(replaces_old_stores=False)
    log.members.newest = configured(PEERS)
    log.core.greeting.originals = {"old"}
    log.members.now = ["n0", "n1", "n2"]
    log.core.is_copy, log.core.is_restored, log.config.bootstrap = is_copy, not is_copy, bootstrap
    leader = {"n3:10911": {NODE: "n3", ROLE: "LEADER", MATCH_INDEXES: followers}}
    registrar = Mock(statuses=AsyncMock(return_value=leader))
    with nullcontext() if starts else pytest.raises(CallerError, match="n3 leads it"):
        await RivalCheck(Mock(dleger_self_id="n0", dleger_peers=PEERS), log, registrar).prepare()


async def test_copy_with_other_addresses_does_not_dial_those_in_its_log():
    log = Mock()
    log.members.now, log.members.newest = PEERS, configured(PEERS)
    config = Mock(dleger_peers={node: (f"staging-{node}", 20911) for node in PEERS})
    with pytest.raises(CallerError, match="dLegerPeers has none of these addresses"):
        await RivalCheck(config, log, Mock()).prepare()


async def test_copy_does_not_start_while_its_original_is_in_an_election():
    log = Mock()
    log.members.now, log.members.newest = PEERS, configured(PEERS)
    log.core.greeting.originals, log.config.bootstrap = {"old"}, False
    original = {"n0:10911": {NODE: "n0", ROLE: "CANDIDATE", STORE: "old"}}
    registrar = Mock(statuses=AsyncMock(return_value=original))
    with pytest.raises(CallerError, match="its original runs at n0:10911"):
        await RivalCheck(Mock(dleger_self_id="n0", dleger_peers=PEERS), log, registrar).prepare()


@pytest.mark.parametrize(
    ("store", "away", "starts"),
    [
        pytest.param("new", "n0 at n0:20911, n2 at n2:20911", True, id="the moved group"),
        pytest.param("old", "n0 at n0:20911", False, id="the original group"),
        pytest.param("new", "n0 at production:20911", False, id="a group at other addresses"),
    ],
)
async def test_copy_with_bootstrap_follows_only_a_leader_that_moved_with_it(store, away, starts):
    log = Mock()
    log.members.now, log.core.greeting.originals = PEERS, {"own"}
    log.members.newest = MemberList(1, 1, with_stores(configured(PEERS).members, {"n1": "old"}))
    leader = {"n1:10911": {NODE: "n1", ROLE: "LEADER", STORE: store, UNREACHABLE: away}}
    registrar = Mock(statuses=AsyncMock(return_value=leader))
    with nullcontext() if starts else pytest.raises(CallerError, match="n1 leads it"):
        await RivalCheck(Mock(dleger_self_id="n0", dleger_peers=PEERS), log, registrar).prepare()
