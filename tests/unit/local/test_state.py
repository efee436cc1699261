"""Who leads in a cluster with faults, and what `status` and the drills say about it."""

from dataclasses import replace
from pathlib import Path

import pytest

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.obstacles import no_leader
from ledgermq.local.cluster.settings import from_environment
from ledgermq.local.cluster.state import NodeState, State
from ledgermq.local.commands.status import rows_of

GROUP = "RaftNode00"
SETTINGS = replace(from_environment({}), toxiproxy=Path("toxiproxy-server"))
CLUSTER = Cluster(SETTINGS)


def state(*cuts: str, is_proxied: bool = True, **words: str) -> State:
    """A node is "down", "paused", or has a role and a term; by default it follows in term 4."""
    nodes = {}
    for node in CLUSTER.nodes:
        word, _, term = words.get(node.name, "FOLLOWER 4").partition(" ")
        table = {"dLegerSelfId": node.name, "dLegerRole": word, "dLegerTerm": term}
        status = BrokerStatus(table) if node.group and term else None
        pid, dials = None if word == "down" else 1, is_proxied and bool(node.group)
        nodes[node.name] = NodeState(node, pid, word == "paused", status, dials)
    return State(nodes, frozenset(frozenset(cut.split()) for cut in cuts))


@pytest.mark.parametrize(
    ("found", "leader", "has_majority"),
    [
        (state(n0="LEADER 4"), "n0", True),
        (state("n0 n1", n0="LEADER 4"), "n0", True),
        (state("n0 n1", "n0 n2", n0="LEADER 4"), None, True),
        (state(n0="LEADER 3", n2="LEADER 4"), "n2", True),
        (state("n0 n1", n0="LEADER 4", n2="paused"), None, False),
        (state(n0="LEADER 4", toxiproxy="down"), None, False),
        (state(n0="LEADER 4", toxiproxy="down", is_proxied=False), "n0", True),
    ],
)
def test_a_leader_counts_while_it_reaches_a_majority(found, leader, has_majority) -> None:
    assert getattr(found.leader(GROUP), "name", None) == leader
    assert found.has_majority(GROUP) == has_majority


def test_brokers_that_do_not_respond_may_have_a_leader() -> None:
    said = no_leader(SETTINGS, state(n0="silent", n1="silent", n2="down"), GROUP)
    assert said.startswith("There is no response from n0 and n1.")


def test_a_missing_majority_has_its_causes_and_repairs() -> None:
    said = no_leader(SETTINGS, state("n0 n1", "n0 n2", n1="down"), GROUP)
    assert "no majority, and takes no messages: n0 is cut off from n1 and n2; n1 is down." in said
    assert said.endswith("ledgermq start")
    assert " heal, then " in said


def test_rows_have_the_brokers_own_roles() -> None:
    rows = rows_of(CLUSTER, state("n0 n1", "n0 n2", n0="CANDIDATE 3", n2="paused"))
    assert [(row.role, row.term, row.fault) for row in rows if row.group] == [
        ("candidate", 3, "cut off from n1, n2"),
        ("follower (2)", 4, ""),
        ("paused", None, "paused"),
    ]
