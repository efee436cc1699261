"""A disk fails around a change of members: whole replicas, step by step."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from ledgermq.broker.group.member_changes import MemberChanges
from ledgermq.broker.interfaces import AppendResult
from ledgermq.dledger.ids import Standing
from tests.sim.world import MS, Loss, S

from .calm import QUIET, Calm
from .faults import Trouble
from .faults_disk import _lose_power
from .member import Member
from .operator import asks_for_bootstrap


@contextmanager
def calm_group(**settings: object) -> Iterator[Calm]:
    calm = Calm(7, replace(QUIET, **settings))
    try:
        yield calm
    finally:
        calm.group.close()


def advance(calm: Calm, add: Member | None, remove: Member | None) -> tuple[str, ...]:
    """Do one step of a change; return the leader's voters."""
    replica = calm.leader.replica
    added = {add.name: add.config.raft_address} if add else {}
    calm.leader.call(MemberChanges(replica.node).advance, added, remove and remove.name)
    return replica.log.core.group[0]


def wipe(member: Member) -> None:
    member.end()
    member.machine.disk.wipe()
    member.witness.wiped()
    member.witness.standing, member.hurt = Standing.EMPTY, "wiped"


def acknowledged(calm: Calm) -> None:
    """Send messages; from now on the rules fail the run if a leader lacks them."""
    answers = calm.send([b"a", b"b"])
    calm.wait(20 * MS)
    assert [type(answer) for answer in answers] == [AppendResult] * 2


def test_emptied_first_node_of_a_grown_group_does_not_lead_while_it_is_cut_off() -> None:
    with calm_group(grows=True) as calm:
        first, net = calm.group.all[0], calm.group.world.net
        acknowledged(calm)
        wipe(first)
        net.isolate(first.name)
        first.start()
        assert not calm.group.world.run_until(lambda: first.ready, 10 * S)
        net.heal()
        calm.run.converge()


def test_node_that_is_filled_up_to_the_time_when_it_was_alone_does_not_lead() -> None:
    with calm_group(grows=True) as calm:
        first, world = calm.group.all[0], calm.group.world
        wipe(first)
        calm.wait(3 * S)
        state = calm.group.leader().replica.log.core._s
        state.config = replace(state.config, max_batch_bytes=1, max_in_flight_bytes=1)
        first.start()
        assert world.run_until(lambda: first.replica.log.members.newest.is_logged, 5 * S)
        first.end()
        world.net.isolate(first.name)
        first.start()
        assert first.replica.log.core.group[0] == (first.name,)
        assert not world.run_until(lambda: first.ready, 10 * S)
        world.net.heal()
        calm.run.converge()


def test_clock_of_a_voter_counts_before_its_new_store_is_bound() -> None:
    with calm_group() as calm:
        survivor, (emptied, away) = calm.leader, calm.followers
        for member in calm.group.all:
            member.end()
        wipe(emptied)
        survivor.machine.step_wall(3_600_000)
        emptied.start()
        survivor.start(bootstrap=True)
        assert calm.group.world.run_until(lambda: survivor.replica.log.is_leader, 15 * S)
        assert abs(survivor.call(survivor.replica.log.wall_ms) - away.machine.wall_ms()) < 60_000


def test_leader_loses_its_disk_during_a_removal() -> None:
    with calm_group() as calm:
        (lagging, leaving), net = calm.followers, calm.group.world.net
        net.cut(calm.leader.name, lagging.name)
        acknowledged(calm)
        assert leaving.name not in advance(calm, None, leaving)
        calm.wait(20 * MS)
        wipe(calm.leader)
        net.reset(calm.leader.name, lagging.name)
        net.heal()
        calm.leader.start()
        calm.run.converge()


@pytest.mark.parametrize("is_dead", [True, False], ids=["of a dead node", "of a running one"])
def test_leader_loses_power_at_the_promotion_in_a_replacement(is_dead: bool) -> None:
    with calm_group(nodes=4, sync_flush=False) as calm:
        (lagging, old, new), net = calm.followers, calm.group.world.net
        advance(calm, None, new)
        calm.wait(1 * S)
        if is_dead:
            old.end()
        for _ in range(2 if is_dead else 1):
            calm.wait(1500 * MS)
            assert new.name not in advance(calm, new, old)
        calm.wait(2 * S)
        net.cut(calm.leader.name, lagging.name)
        assert new.name in advance(calm, new, old)
        acknowledged(calm)
        _lose_power(Trouble(calm.group, calm.group.rng), calm.leader, Loss.LOST)
        net.reset(calm.leader.name, lagging.name)
        net.heal()
        net.isolate(new.name)
        calm.leader.start()
        calm.wait(10 * S)
        net.heal()
        assert calm.group.world.run_until(lambda: calm.leader.whole, 10 * S)


def test_bootstrap_is_advised_after_a_voter_loses_the_list_that_it_announced() -> None:
    with calm_group(sync_flush=False) as calm:
        (voter, third), world = calm.followers, calm.group.world
        advance(calm, None, third)
        calm.wait(2 * S)
        third.end()
        world.net.cut(calm.leader.name, voter.name)
        advance(calm, third, None)
        world.net.reset(calm.leader.name, voter.name)
        world.net.heal()
        assert world.run_until(lambda: voter.replica.log.members.is_outdated, 1 * S)
        _lose_power(Trouble(calm.group, calm.group.rng), calm.leader, Loss.LOST)
        calm.leader.start()
        calm.wait(10 * S)
        assert calm.leader.replica.log.core.standing is Standing.DAMAGED
        assert asks_for_bootstrap(voter)


@pytest.mark.parametrize("at_all", [False, True], ids=["alone", "and then at the others"])
def test_bootstrap_at_a_learner_that_the_voters_do_not_know(at_all: bool) -> None:
    with calm_group(sync_flush=False) as calm:
        (voter, learner), world = calm.followers, calm.group.world
        advance(calm, None, learner)
        calm.wait(2 * S)
        acknowledged(calm)
        learner.end()
        world.net.cut(calm.leader.name, voter.name)
        advance(calm, learner, None)
        learner.start()
        assert world.run_until(lambda: learner.id in learner.replica.log.core.group[1], 1 * S)
        _lose_power(Trouble(calm.group, calm.group.rng), calm.leader, Loss.LOST)
        learner.end()
        world.net.reset(calm.leader.name, voter.name)
        world.net.heal()
        calm.leader.start()
        learner.start()
        assert world.run_until(lambda: asks_for_bootstrap(voter), 10 * S)
        assert all(learner.id not in m.replica.log.members.now for m in (voter, calm.leader))
        assert learner.replica.log.core.last_index > voter.replica.log.core.last_index
        learner.end()
        learner.start(bootstrap=True)
        for other in (voter, calm.leader) if at_all else ():
            other.end()
            other.start(bootstrap=True)
        assert world.run_until(lambda: learner.ready, 10 * S)
        calm.run.converge()


def test_removed_node_with_bootstrap_stays_outside() -> None:
    with calm_group() as calm:
        removed, terms = calm.followers[0], calm.terms
        advance(calm, None, removed)
        calm.wait(2 * S)
        removed.end()
        removed.start(bootstrap=True, force=True)
        calm.wait(5 * S)
        assert removed.replica.log.members.is_removed
        assert calm.terms == terms
        acknowledged(calm)
