"""A member is an id and a store: which stores count, connect, lead and get bound."""

import pytest

from ledgermq.dledger.ids import UNBOUND, Binding, Greeting, NodeId, Standing
from ledgermq.dledger.raft.effects import BindStores, RenewGreeting, Role
from ledgermq.dledger.raft.events import Appended, Bootstrap, Durable, Greeted, GroupChanged, LinkUp
from ledgermq.dledger.raft.identity import Verdict
from ledgermq.dledger.raft.messages import Admit, VoteReply

from .drive import N0, N1, N2, N3, Member, heartbeat, member, vote

VOTERS = (N0, N1, N2)
BOUND = Binding(1, 1, {N0: "a", N1: "b", N2: "c"})
MEMBER, EMPTY, LOST = Standing.MEMBER, Standing.EMPTY, Standing.LOST


def greeting(store: str, stores: str = "abc", **more) -> Greeting:
    """The greeting of a node whose list names these stores, one letter each."""
    fields = {"version": (1, 1), "stores": frozenset(stores)} | more
    return Greeting(store, **fields)


def node(stores: str = "abc", binding: Binding = BOUND, **more) -> Member:
    """Return n0 with two committed entries; n0, n1 and n2 run with these stores."""
    m = member(log=((1, 2),), **({"commit": 1, "store": stores[0], "can_bind": True} | more))
    m.step(GroupChanged(VOTERS, (), binding=binding))
    for peer, store in zip(VOTERS[1:], stores[1:], strict=False):
        m.step(Greeted(peer, greeting(store)))
        m.step(LinkUp(peer))
    return m


def stand(m: Member, *voters: NodeId, standing: Standing = MEMBER) -> bool:
    """Let these voters grant their votes; return whether n0 leads then."""
    m.deadline()
    for pre in (True, False):
        for voter in voters:
            m.receive(VoteReply(voter, m.core.term, m.core.term + pre, True, pre, standing, True))
    return m.core.role is Role.LEADER


def leading(stores: str = "abc", binding: Binding = BOUND) -> Member:
    """Return n0 as leader, with its first entry, index 2, written."""
    m = node(stores, binding)
    assert stand(m, N1)
    m.step(Appended(1, is_durable=True))
    return m


def ack(m: Member, peer: NodeId, match: int, standing: Standing = MEMBER) -> None:
    p = m.core._s.progress[peer]
    p.next = max(p.next, match + 1)
    m.ack(peer, p.session, match, standing)


@pytest.mark.parametrize(("store", "counts"), [("c", True), ("x", False)])
def test_only_the_named_store_elects_and_commits(store: str, counts: bool) -> None:
    assert stand(node("ab" + store), N2) is counts
    m = leading("ab" + store)
    ack(m, N2, 2)
    assert m.core.commit == (2 if counts else 1)


def test_new_store_is_bound_when_it_is_filled_and_admitted_after_the_commit() -> None:
    m = leading("abx")
    ack(m, N2, 2, EMPTY)
    m.step(Appended(1, is_durable=True))  # the barrier
    ack(m, N1, 3)
    m.deadline()
    assert not m.all(BindStores)
    ack(m, N2, 3, EMPTY)
    assert not m.sent(Admit)
    m.deadline()
    assert m.all(BindStores) == [BindStores(2, {N2: "x"})]
    rebound = GroupChanged(VOTERS, (), binding=Binding(2, 4, {**BOUND.stores, N2: "x"}))
    m.step(Appended(1, is_durable=True, group=rebound))
    ack(m, N2, 4, EMPTY)
    assert not m.sent(Admit)
    ack(m, N1, 4)
    assert m.sent(Admit, N2)


def test_another_store_does_not_inherit_a_members_standing() -> None:
    m = leading()
    ack(m, N2, 2)
    m.step(Greeted(N2, greeting("x")))
    m.step(LinkUp(N2))
    m.deadline()
    assert not m.all(BindStores)
    assert m.core._s.progress[N2].standing is None


@pytest.mark.parametrize(
    ("own", "standing", "wins"),
    [
        pytest.param("x", LOST, True, id="restored too"),
        pytest.param("a", LOST, False, id="an old store after a loss of power"),
        pytest.param("a", MEMBER, False, id="an old store"),
    ],
)
def test_restored_stores_elect_only_each_other(own: str, standing: Standing, wins: bool) -> None:
    m = node(own + "yz", standing=standing)
    assert stand(m, N1, N2, standing=LOST) is wins
    assert m.all(BindStores) == [BindStores(1001, {N0: "x", N1: "y", N2: "z"})] * wins


def test_restored_leader_commits_nothing_before_its_stores_are_bound() -> None:
    m = node("xyz", standing=LOST)
    assert stand(m, N1, N2, standing=LOST)
    m.step(Appended(1))
    m.step(Durable(2))
    for peer in (N1, N2):
        ack(m, peer, 2, LOST)
    assert (m.core.commit, m.core.standing) == (1, LOST)
    m.deadline()
    assert m.all(BindStores) == [BindStores(1001, {N0: "x", N1: "y", N2: "z"})]


def copies(own: str, **more) -> Member:
    """Return n0 beside "y" and "z", the copies of "b" and "c"."""
    m = node(own, **more)
    for peer, store, original in ((N1, "y", "b"), (N2, "z", "c")):
        m.step(Greeted(peer, greeting(store, "abc" + store, originals=frozenset(original))))
        m.step(LinkUp(peer))
    return m


def test_copies_count_only_if_all_voters_agree() -> None:
    assert not stand(copies("a"), N1, standing=LOST)
    assert not stand(copies("a"), N1, N2, standing=MEMBER)
    assert stand(copies("a"), N1, N2, standing=LOST)


def test_copy_of_a_store_that_was_replaced_counts_as_damaged() -> None:
    m = copies("a", binding=Binding(1, 1, {N0: "a", N1: "b", N2: "w"}))
    assert not stand(m, N1, N2, standing=LOST)


def test_copies_are_bound_one_at_a_time_and_the_leaders_first() -> None:
    m = copies("x", standing=LOST, originals="a")
    assert m.core.greeting.is_named
    assert stand(m, N1, N2, standing=LOST)
    assert m.all(BindStores) == [BindStores(2, {N0: "x"})]


def test_first_list_after_a_bootstrap_is_appended_even_without_a_new_store() -> None:
    m = node()
    m.step(Bootstrap())
    assert stand(m, N1)
    assert m.all(BindStores) == [BindStores(1001, {})]


@pytest.mark.parametrize(
    ("third", "bootstraps", "binds"),
    [
        pytest.param(greeting("c"), False, True, id="all are up"),
        pytest.param(None, False, False, id="one is away"),
        pytest.param(None, True, True, id="one is given up"),
    ],
)
def test_first_binding_waits_for_all_members(third, bootstraps: bool, binds: bool) -> None:
    m = node("ab", UNBOUND)
    m.step(Bootstrap(bootstraps))
    if third is not None:
        m.step(Greeted(N2, third))
        m.step(LinkUp(N2))
    m.deadline()
    m.receive(VoteReply(N1, 1, 2, True, pre=True))
    m.receive(VoteReply(N1, m.core.term, m.core.term, True, pre=False))
    assert m.core.role is Role.LEADER
    assert [e.stores for e in m.all(BindStores)] == [{N0: "a", N1: "b"}] * binds


@pytest.mark.parametrize(
    ("own", "stores", "follows"),
    [
        pytest.param("a", "aby", True, id="a newer list of its group"),
        pytest.param("a", "xyz", False, id="another incarnation"),
        pytest.param("a", "", False, id="a store from before the first list"),
        pytest.param("n", "xyz", True, id="a new store has no incarnation"),
    ],
)
def test_node_follows_only_its_own_incarnation(own: str, stores: str, follows: bool) -> None:
    m = node(own + "bc")
    m.step(Greeted(N2, greeting("y", stores)))
    m.receive(vote(N2, 9, (50, 8)))
    assert m.sent(VoteReply)[0].granted is follows
    assert m.all(RenewGreeting) == [RenewGreeting(N2)] * (not follows)
    m.receive(heartbeat(9, sender=N2))
    assert (m.core.term, m.core.leader) == ((9, N2) if follows else (1, None))
    assert m.all(RenewGreeting) == [RenewGreeting(N2)] * (not follows)


def test_two_stores_with_one_id_do_not_get_the_same_vote() -> None:
    m = node()
    for store, granted in (("c", True), ("c", True), ("x", False)):
        m.step(Greeted(N2, greeting(store)))
        m.receive(vote(N2, 2, (1, 1)))
        assert m.sent(VoteReply)[0].granted is granted


def test_member_that_its_list_does_not_name_waits_to_be_bound() -> None:
    m = node("xbc")
    m.receive(heartbeat(1))
    assert m.core.standing is Standing.DAMAGED
    assert m.core.greeting == Greeting("x", True, (1, 1), frozenset("abc"))


@pytest.mark.parametrize(
    ("other", "commit", "verdict"),
    [
        pytest.param(greeting("c", "xyc"), 1, Verdict.ACCEPTED, id="named"),
        pytest.param(greeting("x", "", is_new=True), 1, Verdict.ACCEPTED, id="an empty disk"),
        pytest.param(greeting("x", "abx", version=(1, 0)), 1, Verdict.REPLACED, id="former"),
        pytest.param(greeting("x", "abx", version=(0, 9)), 1, Verdict.REPLACED, id="old term"),
        pytest.param(greeting("x", "abx", version=(1, 5)), 1, Verdict.ACCEPTED, id="newer"),
        pytest.param(greeting("x", "abx", version=(1, 0)), 0, Verdict.ACCEPTED, id="uncommitted"),
        pytest.param(
            greeting("z", "xyz", version=(9, 9), is_new=True),
            1,
            Verdict.OTHER_INCARNATION,
            id="from before a restore",
        ),
    ],
)
def test_verdict_on_a_store(other: Greeting, commit: int, verdict: Verdict) -> None:
    assert node(commit=commit).core.judge(N2, other, is_reached=True) is verdict


@pytest.mark.parametrize("is_reached", [True, False])
def test_learner_without_a_store_is_the_node_at_its_address(is_reached: bool) -> None:
    m = node()
    m.step(GroupChanged(VOTERS, (N3,), 1, BOUND))
    found = m.core.judge(N3, greeting("d"), is_reached=is_reached)
    assert found is (Verdict.ACCEPTED if is_reached else Verdict.REPLACED)
