"""Lists of members in the log: which one counts, and which connections it allows."""

from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.dledger.group_members import GroupMembers
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId, RaftConfig, Standing
from ledgermq.dledger.member_list import (
    Member,
    MemberList,
    Members,
    configured,
    standing_after_loss,
)
from ledgermq.dledger.peers import PeerCallbacks, Peers
from ledgermq.dledger.raft.core import RaftCore
from ledgermq.dledger.raft.events import Durable, GroupChanged
from ledgermq.dledger.raft.log_view import LogView
from ledgermq.dledger.rpc.codec import Hello, Refusal
from ledgermq.dledger.rpc.security import NO_DEMANDS, PeerSecurity, StrangerError
from ledgermq.dledger.rpc.wire import Wire
from ledgermq.dledger.store.member_store import MemberStore
from tests.support import free_ports, until
from tests.unit.raft.drive import Member as Driven
from tests.unit.raft.drive import heartbeat, member, push

CONFIGURED = configured({NodeId(f"n{i}"): (f"h{i}", 1) for i in range(3)})


def a_list(index: int, term: int, *ids: str, **stores: str) -> MemberList:
    members = {NodeId(i): Member("h", n, stores.get(i, "")) for n, i in enumerate(ids)}
    return MemberList(index, term, members)


SMALL, LARGE = a_list(2, 1, "n0", "n1"), a_list(4, 1, "n0", "n1", "n2", "n3")


class Opened:
    """The lists of a store, beside a log of four entries of term 1."""

    def __init__(self, folder: Path, entries: int = 4, **options: Any) -> None:
        self.store = MemberStore(folder, None, group="G", self_id="n0", segment_bytes=4096)
        self.node: Driven = member(
            log=((1, entries),), standing=options.pop("standing", Standing.MEMBER)
        )
        # The newest list and the ids of all connected members, after each change.
        self.followed: list[tuple[MemberList, str]] = []
        unlinked = {NodeId("n2"), NodeId("n3")}
        self.peers: Any = SimpleNamespace(
            follow=self.follow, inviting={}, is_outsider=False, unlinked=unlinked
        )
        options = {"bootstrap": False} | options
        core = self.node.core
        self.lists = GroupMembers(
            CONFIGURED, self.store, core, self.peers, self.node.step, **options
        )

    def follow(self, newest: MemberList, everyone: Members) -> None:
        self.followed.append((newest, " ".join(sorted(everyone))))

    def write(self, *found: MemberList) -> None:
        """As a follower that gets these lists in the next entries."""
        self.lists.record(found)
        self.node.core.log.append(1, 1 + found[-1].index - self.node.core.log.last_index)
        self.lists.follow()

    def cut(self, first: int) -> None:
        self.node.core.log.truncate(first)
        self.lists.follow()


def test_list_counts_while_its_entry_is_in_the_log(tmp_path: Path) -> None:
    opened = Opened(tmp_path, entries=2)
    assert opened.lists.newest is CONFIGURED
    opened.write(SMALL, LARGE)
    assert opened.node.core.group == (("n0", "n1", "n2", "n3"), ())
    opened.cut(4)
    assert opened.node.core.group == (("n0", "n1"), ())
    opened.cut(2)
    assert opened.node.core.group == (("n0", "n1", "n2"), ())
    assert [newest for newest, _ in opened.followed] == [LARGE, SMALL, CONFIGURED]


def test_removed_member_stays_connected_until_the_commit(tmp_path: Path) -> None:
    """It may lead next, and cut the entry that removes it."""
    opened = Opened(tmp_path, entries=2)
    opened.write(SMALL)
    assert opened.followed == [(SMALL, "n0 n1 n2")]
    opened.node.receive(heartbeat(1, commit=2))
    opened.node.receive(push(((1, 1),), (1, 1), commit=2))
    opened.node.step(Durable(2))
    opened.lists.on_commit()
    assert opened.followed[1:] == [(SMALL, "n0 n1")]


@pytest.mark.parametrize(
    ("entries", "options", "counts"),
    [
        pytest.param(6, {}, LARGE, id="both are in the log"),
        pytest.param(4, {}, SMALL, id="the last entry was never written"),
        pytest.param(6, {"bootstrap": True}, CONFIGURED, id="the operator decides"),
    ],
)
def test_start_counts_with_the_list_in_the_log(
    tmp_path: Path, entries: int, options: dict[str, Any], counts: MemberList
) -> None:
    before = Opened(tmp_path, entries=2)
    before.write(SMALL, LARGE)
    before.store.close(None)
    after = Opened(tmp_path, entries, **options)
    assert after.lists.newest.members == counts.members
    after.store.close(None)


def test_lists_count_again_in_a_group_that_uses_them(tmp_path: Path) -> None:
    """--bootstrap beside members that know the lists: one group must not count in two ways."""
    before = Opened(tmp_path, entries=2)
    before.write(SMALL, LARGE)
    before.store.close(None)
    after = Opened(tmp_path, entries=5, bootstrap=True)
    after.lists.restore(SMALL, 3)
    assert after.lists.now == CONFIGURED.members
    after.node.receive(heartbeat(1))
    after.lists.follow()
    assert after.lists.now == CONFIGURED.members, "the leader was started with --bootstrap, too"
    after.peers.inviting = {after.node.core.leader: LARGE}
    after.lists.follow()
    assert after.lists.newest == LARGE


def test_empty_store_keeps_its_leaders_list_across_a_restart(tmp_path: Path) -> None:
    """Its log may then be filled only up to a time when the group had one node, or no list."""
    for start in ("first", "second"):
        opened = Opened(tmp_path, entries=2, standing=Standing.EMPTY)
        if start == "first":
            opened.node.receive(heartbeat(1))
            opened.peers.inviting = {opened.node.core.leader: LARGE}
            opened.lists.record_leaders_list()
        opened.node.deadline()
        assert opened.lists.newest is CONFIGURED
        assert opened.node.core._s.grant.standing is Standing.DAMAGED
        opened.store.close(None)


@pytest.mark.parametrize(
    ("lists", "standing"),
    [
        pytest.param([], Standing.LOST, id="no list"),
        pytest.param([(1, 2), (2, 5)], Standing.LOST, id="the log has them"),
        pytest.param([(1, 9)], Standing.LOST, id="a later leader has cut it off"),
        pytest.param([(1, 2), (2, 6)], Standing.DAMAGED, id="the lost end had one"),
    ],
)
def test_a_store_that_lost_a_list_is_damaged(lists, standing):
    assert standing_after_loss((2, 5), lists) is standing


def test_snapshot_replaces_what_was_known_up_to_its_entry(tmp_path: Path) -> None:
    opened = Opened(tmp_path, entries=2)
    opened.write(SMALL, LARGE)
    opened.lists.restore(SMALL, 3)
    assert opened.lists.newest == LARGE
    opened.lists.restore(SMALL, 4)
    assert opened.lists.newest == SMALL
    opened.lists.restore(None, 4)
    assert opened.lists.newest is CONFIGURED


def test_list_counts_after_its_entry_was_removed(tmp_path: Path) -> None:
    opened = Opened(tmp_path, entries=2)
    opened.write(SMALL)
    opened.node.core.log.move_base(2)
    opened.node.core.log.append(1, 3)
    opened.node.core.log.move_base(5)
    opened.lists.follow()
    assert opened.lists.newest == SMALL


def test_store_forgets_lists_that_were_cut_off(tmp_path: Path) -> None:
    """A snapshot of a later entry would make them count again at the next start."""
    opened, other = Opened(tmp_path, entries=2), a_list(3, 2, "n0", "n2")
    opened.write(SMALL, LARGE)
    opened.node.core.log.truncate(3)
    opened.lists.record([other])
    assert opened.store.lists == (SMALL, other)


def test_entry_that_could_not_be_written_leaves_no_list(tmp_path: Path) -> None:
    opened = Opened(tmp_path)
    opened.lists.change(LARGE, lambda: None)
    opened.node.core.log.append(1, 1)  # another entry has that index and term now
    opened.lists.follow()
    assert (opened.lists.newest, opened.store.lists) == (CONFIGURED, ())


@pytest.mark.parametrize(
    ("ids", "learners", "missing", "sees_majority"),
    [
        pytest.param("n0 n1 n2", "", ["n2 at h:2"], True, id="one is away"),
        pytest.param("n0 n2 n3", "", ["n2 at h:1", "n3 at h:2"], False, id="two are away"),
        pytest.param("n0 n1", "n2 n3", [], True, id="learners do not count"),
        pytest.param("n1 n2 n3", "", [], False, id="the others refuse a removed node"),
    ],
)
def test_missing_voters_are_reported(
    tmp_path: Path, ids: str, learners: str, missing: list[str], sees_majority: bool
) -> None:
    opened = Opened(tmp_path, entries=2)
    opened.peers.is_outsider = "n0" not in ids
    found = a_list(2, 1, *ids.split(), *learners.split())
    for learner in map(NodeId, learners.split()):
        found.members[learner] = found.members[learner]._replace(votes=False)
    opened.write(found)
    assert (opened.lists.unreachable, opened.lists.sees_majority) == (missing, sees_majority)


async def test_removed_node_learns_it_from_the_others() -> None:
    """It may lack the entry that removes it, and that entry may not be committed."""
    ports = free_ports(3)
    before, small, after = at_ports(3, *ports), at_ports(7, *ports[:2]), at_ports(9, *ports)
    nodes = [peers("n0", small), peers("n1", before), peers("n2", before)]
    _, late, removed = nodes
    try:
        for node, port in zip(nodes, ports, strict=True):
            await node.start("127.0.0.1", port)
        await until(lambda: removed._control[NodeId("n0")].refuses_outsider)
        await until(lambda: removed.unlinked == {"n0"})
        assert not removed.is_outsider, "n1 does not have the new list yet"
        late.follow(small, small.members)
        await until(lambda: removed.is_outsider)
        late.follow(after, after.members)
        await until(lambda: not removed.is_outsider)
    finally:
        for node in nodes:
            await node.close()


BEFORE = a_list(3, 1, "n0", "n1", "n2", n1="other")
LISTED = a_list(5, 1, "n0", "n1", "n2", n1="first")
OTHERS = configured({NodeId("n0"): ("h", 0), NodeId("n1"): ("h", 1)})
NEWER = a_list(9, 1, "n0", "n1", "n7")
WITHOUT_ME = a_list(9, 1, "n1", "n7")
WITHOUT_N2 = a_list(9, 1, "n0", "n1")
REPLACED = a_list(9, 1, "n0", "n1", n0="new", n1="first")
# The leader has listed n1 on another machine, which it has not reached yet.
MOVED = a_list(9, 1, "n0", "n1")
MOVED.members[NodeId("n1")] = Member("h2", 1, votes=False)


@pytest.mark.parametrize(
    ("own", "sender", "store", "theirs", "refusal"),
    [
        pytest.param(LISTED, "n1", "first", LISTED, None, id="a member"),
        pytest.param(LISTED, "n1", "other", BEFORE, "has replaced n1", id="a replaced machine"),
        pytest.param(LISTED, "n1", "other+new", LISTED, None, id="a member with a new disk"),
        pytest.param(MOVED, "n1", "other", BEFORE, "has replaced n1, at h2:1", id="too early"),
        pytest.param(MOVED, "n1", "first+new", CONFIGURED, None, id="a new machine"),
        pytest.param(LISTED, "n2", "any", CONFIGURED, None, id="a member that was away"),
        pytest.param(LISTED, "n2", "any", WITHOUT_N2, None, id="a removal that may be undone"),
        pytest.param(CONFIGURED, "n2", "any", WITHOUT_N2, None, id="the same, first change"),
        pytest.param(LISTED, "n7", "any", CONFIGURED, "'n7' is not one of", id="a stranger"),
        pytest.param(LISTED, "n7", "any", NEWER, None, id="a member that is new to this node"),
        pytest.param(LISTED, "n7", "any", WITHOUT_ME, "'n7' is not one of", id="of another group"),
        pytest.param(CONFIGURED, "n7", "any", NEWER, None, id="a leader that fills this node"),
        pytest.param(
            LISTED, "n1", "first", REPLACED, "n0 is an old one", id="it is replaced itself"
        ),
        pytest.param(
            CONFIGURED, "n1", "any", a_list(-1, -1, "n0", "n1"), "make dLegerPeers", id="x"
        ),
    ],
)
def test_only_current_members_may_connect(
    own: MemberList, sender: str, store: str, theirs: MemberList, refusal: str | None
) -> None:
    store_id, plus, new = store.partition("+")
    hello = hello_of(sender, theirs, store_id)
    hello = replace(hello, boot_id=f"{hello.boot_id}{plus}{new}")
    found = peers("n0", own)._check(hello, Wire(nothing, nothing, 0))
    assert found is None if refusal is None else found is not None and refusal in found.reason


@pytest.mark.parametrize(
    ("index", "store", "names", "is_accepted"),
    [
        pytest.param(9, "first", "n0 n1 n7", True, id="added by a newer list"),
        pytest.param(5, "first", "n0 n1 n7", False, id="with no newer list"),
        pytest.param(9, "other", "n0 n1 n7", False, id="of another incarnation"),
        pytest.param(9, "first", "n1 n7", False, id="without this node"),
    ],
)
def test_unknown_node_that_bootstraps(
    index: int, store: str, names: str, is_accepted: bool
) -> None:
    file = a_list(-1, -1, *names.split())
    hello = hello_of("n7", a_list(index, 1, "n0", "n1", "n7", n1=store).applied_to(file))
    hello = replace(hello, boot_id=f"{hello.boot_id}+at:h7:1")
    assert (peers("n0", LISTED)._check(hello, Wire(nothing, nothing, 0)) is None) is is_accepted


def test_member_may_connect_before_this_node_connects_to_it() -> None:
    hello = hello_of("n1", LISTED, "first")
    assert peers("n0", LISTED)._answer(hello, "127.0.0.1").receiver == "n1"


def at_ports(index: int, *ports: int) -> MemberList:
    members = {NodeId(f"n{i}"): Member("127.0.0.1", port) for i, port in enumerate(ports)}
    return MemberList(index, 1, members)


async def test_node_finds_a_member_that_has_moved_to_another_port_meanwhile() -> None:
    *ports, old_port = free_ports(3)
    away = peers("n0", at_ports(3, ports[0], old_port))
    moved = peers("n1", at_ports(7, *ports))
    try:
        await away.start("127.0.0.1", ports[0])
        await moved.start("127.0.0.1", ports[1])
        await until(lambda: not away.unlinked and not moved.unlinked)
    finally:
        await away.close()
        await moved.close()


def test_a_stranger_cannot_vouch_for_its_own_host() -> None:
    """Any certificate of the authority would do if a node could bring the list that names it."""
    node = peers("n0", CONFIGURED, PeerSecurity(needs_certificate=True))
    newer = MemberList(9, 1, {NodeId(i): Member(f"h{i[1]}", 1) for i in ("n0", "n1", "n7")})

    def check(sender: str, host: str) -> Refusal | None:
        names = {"subjectAltName": (("DNS", host),)}
        wire: Any = SimpleNamespace(encrypted=SimpleNamespace(getpeercert=lambda: names))
        return node._check(hello_of(sender, newer), wire)

    for sender, host in (("n7", "h7"), ("n1", "h7")):
        with pytest.raises(StrangerError, match="it has no certificate for its host"):
            check(sender, host)
    assert check("n1", "h1") is None, "a member that this node knows"
    assert check("n7", "h7") is None, "a member that the other one knows"


def nothing(*_: object) -> None:
    return None


def hello_of(sender: str, members: MemberList, store_id: str = "any") -> Hello:
    """What a node with this list sends to n0."""
    node = peers(sender, members, store_id=store_id)
    return node._renewed(replace(node._hello, receiver="n0"))


def peers(
    name: str, members: MemberList, security: PeerSecurity = NO_DEMANDS, store_id: str = "mine"
) -> Peers:
    """Return the connections of a node whose log has committed this list."""
    voters, learners = members.group
    log = LogView(((1, members.index + 1),) if members.index >= 0 else ())
    config = RaftConfig(NodeId(name), voters, names=BROKER_NAMES)
    core = RaftCore(config, Random(1), 0, term=1, log=log, commit=members.index, store=store_id)
    core.step(0, GroupChanged(voters, learners, members.index, members.binding))
    return Peers(
        group="G",
        core=core,
        segment_bytes=4096,
        address="",
        members=members,
        callbacks=PeerCallbacks(nothing, nothing, nothing, nothing, nothing),
        host=Host(),
        security=security,
    )
