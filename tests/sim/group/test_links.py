"""Once a majority can exchange messages, the group commits again, and every member catches up."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from ledgermq.broker.interfaces import AppendResult
from ledgermq.dledger.advice import about_wait
from tests.sim.invariants import ViolationError
from tests.sim.world import MS, S

from .calm import QUIET, Calm
from .test_member_changes import acknowledged

SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(2, 7))]


@contextmanager
def group_of(seed: int, **settings: object) -> Iterator[Calm]:
    calm = Calm(seed, replace(QUIET, **settings))
    try:
        acknowledged(calm)
        yield calm
    finally:
        calm.group.close()


def commits_within(calm: Calm, limit_us: int) -> bool:
    """Send at each new leader, until a message is acknowledged."""
    world, end_us = calm.group.world, calm.group.world.now_us + limit_us
    while world.run_until(calm.group.leader, end_us - world.now_us):
        calm.leader = calm.group.leader()
        answers = calm.send([b"again"])
        if not world.run_until(answers.__len__, end_us - world.now_us):
            break
        if isinstance(answers[0], AppendResult):
            return True
        calm.wait(50 * MS)
    return False


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("nodes", [3, 5])
def test_slow_links_elect_a_leader(seed: int, nodes: int) -> None:
    with group_of(seed, nodes=nodes) as calm:
        latency_ms = calm.group.rng.randint(300, 400)
        calm.group.world.net.set_latency(latency_ms * MS, (latency_ms + 20) * MS)
        calm.wait(2 * S)
        calm.group.leader().end()
        assert commits_within(calm, 8 * S)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("share", [0.3, 1])
def test_stalled_connections_are_replaced(seed: int, share: float) -> None:
    with group_of(seed) as calm:
        for connection in calm.group.world.net.connections():
            if calm.group.rng.random() < share:
                connection.is_stalled = connection.peer.is_stalled = True
        assert commits_within(calm, 15 * S)
        calm.run.converge()


@pytest.mark.parametrize("trouble", ["paused", "narrow", "far"])
def test_a_slow_member_keeps_its_connections(trouble: str) -> None:
    with group_of(1) as calm:
        net, follower = calm.group.world.net, calm.followers[0]
        before, link = net.connections(), net.link(calm.leader.name, follower.name)
        if trouble == "paused":
            follower.process.pause(8 * S)
        elif trouble == "narrow":
            link.bytes_per_s = 6000
        else:
            link.low_us = link.high_us = 900 * MS
        calm.send([bytes(20_000)])
        calm.wait(13 * S)
        calm.run.converge()
        assert {*before} <= {*net.connections()}


@pytest.mark.parametrize("nodes", [3, 5])
def test_no_minority_with_a_wrong_list_starts(nodes: int) -> None:
    with group_of(1, nodes=nodes) as calm:
        calm.wait(2 * S)
        right = calm.leader.config.dleger_peers
        for count in range(1, nodes // 2 + 1):
            wrong, listed = calm.group.all[:count], [m.id for m in calm.group.all][: 2 * count - 1]
            for member in wrong:
                member.end()
                member.config = replace(member.config, dleger_peers={i: right[i] for i in listed})
                member.start()
                with pytest.raises(ViolationError, match="could then lead beside"):
                    calm.wait(1 * MS)
            for member in wrong:
                member.end()
                member.config = replace(member.config, dleger_peers=right)
                member.start()
            assert commits_within(calm, 5 * S)
            calm.run.converge()


def test_all_nodes_move_at_once_with_a_bootstrap() -> None:
    with group_of(1, grows=True) as calm:
        moved = {m.id: (m.machine.host, 40999) for m in calm.group.all}
        for flags in {}, {"bootstrap": True}, {}:
            for member in calm.group.all:
                member.end()
            for member in calm.group.all:
                is_first = member.config.dleger_peers != moved
                member.config = replace(member.config, dleger_peers=moved)
                member.start(**flags)
            assert commits_within(calm, 5 * S) != is_first
            advice = about_wait(calm.leader.replica.log)
            assert ("uses the addresses in its log" in advice) == is_first
            calm.wait(2 * S)
