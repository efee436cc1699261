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
    """Until it is admitted, a copy exits when it meets its running original."""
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


@pytest.mark.parametrize(
    ("hosts", "stores", "starts"),
    [
        pytest.param("new old1 old2", "s1 s2", True, id="the last move"),
        pytest.param("new old1 old2", "", False, id="other name servers"),
        pytest.param("new old1 old2", "x1 x2", False, id="another group"),
        pytest.param("new new1 new2", "s1 s2", False, id="staging"),
        pytest.param("new", "s1 s2", False, id="staging on one machine"),
        pytest.param("old0 old1 old2", "s1 s2", False, id="staging on the old machines"),
    ],
)
async def test_copy_with_other_addresses_starts_only_if_its_peers_have_left_them(
    hosts, stores, starts
):
    log, members = Mock(), with_stores(configured(PEERS).members, {"n1": "s1", "n2": "s2"})
    log.members.now, log.members.newest = PEERS, MemberList(1, 1, members)
    log.core.greeting.originals, log.config.bootstrap = {"s0"}, False
    files = "n0-old0:20911;n1-n1:20911;n2-old2:20911", "n0-old0:20911;n1-old1:20911;n2-n2:20911"
    nodes = {s: {STORE: s, "dLegerPeers": files[n]} for n, s in enumerate(stores.split())}
    peers = {f"n{n}": (host, 20911) for n, host in enumerate(hosts.split())}
    registrar = Mock(statuses=AsyncMock(return_value=nodes))
    with nullcontext() if starts else pytest.raises(CallerError, match="none of these addresses"):
        await RivalCheck(Mock(dleger_self_id="n0", dleger_peers=peers), log, registrar).prepare()


async def test_copy_does_not_start_while_its_original_is_in_an_election():
    """A copy does not start while the original group is registered at its name servers."""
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
