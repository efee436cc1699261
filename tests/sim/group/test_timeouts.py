"""Members with different election timeouts; each run checks that no two leaders have a lease."""

import pytest

from ledgermq.dledger.advice import about_wait
from tests.sim.world import MS, S

from .calm import Calm
from .member import Member
from .test_member_changes import calm_group


def restart(member: Member, timeout_ms: int) -> None:
    member.set_timeout(timeout_ms)
    member.end()
    member.start()


def change_all(calm: Calm, timeout_ms: int) -> Member:
    """Change the key node by node; return the leader."""
    for member in calm.group.all:
        restart(member, timeout_ms)
        calm.wait(8 * S)
        assert calm.group.leader().replica.log.has_lease()
    return calm.group.leader()


def has_successor(calm: Calm, leader: Member, within_us: int) -> bool:
    others = [member for member in calm.group.all if member is not leader]
    return calm.group.world.run_until(lambda: any(m.ready for m in others), within_us)


@pytest.mark.parametrize("is_cut_off_first", [False, True])
def test_followers_with_a_lower_timeout_end_no_lease(is_cut_off_first: bool) -> None:
    with calm_group() as calm:
        leader, net = change_all(calm, 5000), calm.group.world.net
        if is_cut_off_first:
            net.isolate(leader.name)
        for member in (m for m in calm.group.all if m is not leader):
            for _ in range(2):  # the second process must remember the first one's promise
                restart(member, 1000)
                calm.wait(100 * MS if is_cut_off_first else 3 * S)
        assert leader.replica.log.has_lease()
        net.isolate(leader.name)
        assert has_successor(calm, leader, 7 * S)


def test_a_group_says_why_it_waits() -> None:
    with calm_group() as calm:
        change_all(calm, 5000)
        for member in calm.group.all:
            restart(member, 1000)
        calm.wait(2 * S)
        assert all("votes 5 s after its start" in about_wait(m.replica.log) for m in calm.group.all)
        assert calm.group.world.run_until(calm.group.leader, 5 * S)
        assert not about_wait(calm.group.leader().replica.log)


def test_a_group_of_one_does_not_wait() -> None:
    with calm_group(nodes=1) as calm:
        restart(change_all(calm, 5000), 1000)
        assert calm.group.world.run_until(calm.group.leader, 2 * S)


def test_a_lower_timeout_counts_at_later_restarts() -> None:
    with calm_group() as calm:
        change_all(calm, 5000)
        leader = change_all(calm, 1000)
        for member in calm.group.all:
            member.end()
        for member in (m for m in calm.group.all if m is not leader):
            member.start()
        assert has_successor(calm, leader, 2 * S)
