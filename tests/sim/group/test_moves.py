"""The member list follows nodes that move to other addresses: whole replicas, step by step."""

from dataclasses import replace

import pytest

from ledgermq.dledger.ids import Standing
from ledgermq.remoting.bodies.route import PEERS, link_problem
from tests.sim.world import MS, S

from .calm import Calm
from .clones import Clones
from .member import RAFT_PORT, Member
from .test_member_changes import calm_group


def claim(member: Member, host: str) -> None:
    peers = member.config.dleger_peers | {member.id: (host, RAFT_PORT)}
    member.config = replace(member.config, dleger_peers=peers)


def move(calm: Calm, member: Member, *, is_copy: bool = False, claims: str = "") -> None:
    """Start a node at another address, which only its own file has."""
    net, machine = calm.group.world.net, member.machine
    member.end()
    calm.wait(100 * MS)
    net.remove(machine)
    machine.host = host = f"10.9.{machine.lives}.{member.name[1:]}1"
    net.add(machine)
    member.config = replace(member.config, broker_ip1=host, bind_address=host)
    claim(member, claims or host)
    if is_copy:
        machine.disk.copies += 1
        member.hurt, member.witness.standing = "copied", Standing.LOST
    member.start()
    calm.wait(10 * S)


def is_listed(calm: Calm) -> bool:
    lists = [m.replica.log.members.now for m in calm.group.all]
    return all(now[m.id].host == m.machine.host for now in lists for m in calm.group.all)


def problems(calm: Calm) -> list[str]:
    leader = calm.group.leader().replica.node_state()
    states = (m.replica.node_state() for m in calm.group.all if m.running)
    return [found for state in states if (found := link_problem(state, leader))]


@pytest.mark.parametrize("is_copy", [True, False], ids=["copied", "same disk"])
@pytest.mark.thorough
def test_all_nodes_move_in_turn(is_copy: bool) -> None:
    with calm_group(grows=True) as calm:
        for member in (*calm.followers, calm.leader):
            move(calm, member, is_copy=is_copy)
            own = f"{member.id}-{member.machine.host}:{RAFT_PORT}"
            nodes = [m for m in calm.group.all if own in m.replica.node_state()[PEERS].split(";")]
            assert nodes == [member]
            assert is_listed(calm)
            assert not problems(calm)
        for member in calm.group.all:
            member.end()
        calm.run.start()
        calm.run.converge()


def test_leader_lists_its_own_move() -> None:
    with calm_group(grows=True) as calm:
        moved, log = calm.followers[0], calm.leader.replica.log
        log.members.after_moves = lambda: None  # as if it had died before it listed the move
        move(calm, moved)
        assert not is_listed(calm)
        calm.leader.call(log.transfer, moved.id)
        calm.wait(3 * S)
        assert is_listed(calm)
        assert calm.group.leader() is moved


def test_address_at_which_nothing_responds_is_reported_and_not_listed() -> None:
    with calm_group(grows=True) as calm:
        moved = calm.followers[0]
        old = moved.machine.host
        move(calm, moved, claims="10.9.9.9")
        assert problems(calm) == [f"still lists {moved.id} at {old}:{RAFT_PORT}, which has moved"]


def test_node_that_responds_at_its_listed_address_too_has_not_moved() -> None:
    with calm_group(grows=True) as calm:
        member = calm.followers[0]
        listed, member.machine.host = member.machine.host, "10.9.9.9"
        calm.group.world.net.add(member.machine)
        member.machine.host = listed
        claim(member, "10.9.9.9")
        for down_ms in range(100, 900, 100):
            member.end()
            calm.wait(down_ms * MS)
            member.start()
            calm.wait(2 * S)
            assert is_listed(calm)
            assert not problems(calm)


def test_copy_of_a_running_node_is_not_listed() -> None:
    with calm_group(grows=True) as calm:
        clones = Clones(calm.group)
        clones.run("a clone dials them")
        for replica in clones._nodes.replicas.values():
            assert all(replica.log.members.now[m.id].host == m.machine.host for m in calm.group.all)


def test_followers_that_miss_each_other_are_reported_unlike_a_dead_one() -> None:
    with calm_group() as calm:
        for member in calm.followers:
            move(calm, member)
        assert ["does not reach" in problem for problem in problems(calm)] == [True, True]
        calm.followers[0].end()
        calm.wait(100 * MS)
        assert not problems(calm)
