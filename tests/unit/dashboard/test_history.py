"""The roles of a broker over time, and the members of its group."""

import pytest

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.dashboard.history import (
    KEPT_MS,
    Broker,
    has_left,
    has_slow_leader,
    leader_of,
    voters_of,
)


def node(name: str, port: int) -> Broker:
    return Broker("c", "g", 0, f"127.0.0.1:{port}", BrokerStatus({"dLegerSelfId": name}))


def info(name: str, role: str, term: int, **more: str) -> BrokerStatus:
    return BrokerStatus({"dLegerSelfId": name, "dLegerRole": role, "dLegerTerm": str(term)} | more)


def test_roles_over_time() -> None:
    broker = node("n0", 1)
    broker.record(info("n0", "FOLLOWER", 1), 1000)
    broker.record(info("n0", "FOLLOWER", 1), 1500)
    broker.record(info("n0", "LEADER", 2), 2000)
    broker.look(3000)
    broker.silent_polls = 4
    broker.look(3600)
    broker.record(info("n0", "FOLLOWER", 3), 4000)
    assert [tuple(span) for span in broker.roles] == [
        (1000, "follower", 1),
        (2000, "leader", 2),
        (3600, "down", 2),
        (4000, "follower", 3),
    ]
    broker.is_unreachable = True
    broker.look(4100)
    assert broker.role == "down"
    broker.look(4101 + KEPT_MS)
    assert [span.role for span in broker.roles] == ["down"]


@pytest.mark.parametrize(
    ("matches", "learners", "role", "voters", "leaves"),
    [
        ("n1:7 n2:7", "", "follower", {"n0", "n1", "n2"}, False),
        ("n1:3 n2:7", "n1", "learner", {"n0", "n2"}, False),
        ("n2:7", "", "outside", {"n0", "n2"}, True),  # removed, or not added yet
    ],
)
def test_members_are_those_of_the_leader(
    matches: str, learners: str, role: str, voters: set[str], leaves: bool
) -> None:
    leader, other = node("n0", 1), node("n1", 2)
    listed = {"dLegerMatchIndexes": matches, "dLegerLearners": learners}
    leader.record(info("n0", "LEADER", 1, **listed), 1000)
    other.record(info("n1", "FOLLOWER", 1), 1000)
    assert voters_of([leader, other]) == {"n0", "n1", "n2"}  # before the first look at the leader
    assert leader_of([leader, other]) is leader
    other.leader = leader.info
    other.look(1001)
    assert (other.role, voters_of([leader, other])) == (role, voters)
    assert not has_left(other, [leader, other], 1001)
    other.is_unreachable = True
    other.look(1002)
    assert has_left(other, [leader, other], 1002) == leaves


def test_a_node_that_has_moved_is_not_missed_at_its_old_address() -> None:
    old, new = node("n0", 1), node("n0", 2)
    old.record(info("n0", "FOLLOWER", 1), 1000)
    old.is_unreachable = True
    old.look(2000)
    assert not has_left(old, [old], 2000)
    new.record(info("n0", "FOLLOWER", 1), 2000)
    assert has_left(old, [old, new], 2000)


def test_standalone_brokers_are_masters_and_slaves() -> None:
    for broker_id, role in ((0, "master"), (1, "slave")):
        broker = Broker("c", "g", broker_id, "127.0.0.1:1")
        assert broker.role == "unknown"
        broker.record(BrokerStatus(), 1000)
        assert broker.role == role
        assert broker.node == f"g:{broker_id}"


@pytest.mark.parametrize(
    ("other", "is_unreachable", "is_slow"),
    [
        pytest.param(("FOLLOWER", 2), False, True, id="its follower still follows"),
        pytest.param(("FOLLOWER", 2), True, False, id="it refuses connections"),
        pytest.param(("CANDIDATE", 2), False, False, id="an election runs"),
        pytest.param(("FOLLOWER", 3), False, False, id="its term is over"),
        pytest.param(("LEADER", 3), False, False, id="it has a successor"),
    ],
)
def test_a_silent_leader_is_not_known_to_have_ended(other, is_unreachable, is_slow) -> None:
    leader, follower = node("n0", 1), node("n1", 2)
    leader.record(info("n0", "LEADER", 2), 1000)
    leader.is_unreachable, leader.silent_polls = is_unreachable, 4
    leader.look(3000)
    follower.record(info("n1", *other), 3000)
    assert has_slow_leader([leader, follower]) == is_slow


def test_slow_nodes_are_those_of_the_leader() -> None:
    nodes = [node("n1", 2), node("n2", 3)]
    for name, one in zip(("n1", "n2"), nodes, strict=True):
        one.record(info(name, "FOLLOWER", 1), 1000)
        one.leader = info("n0", "LEADER", 1, dLegerSlow="n2 at h:1: its fsyncs take 500 ms")
    assert [one.is_slow for one in nodes] == [False, True]
