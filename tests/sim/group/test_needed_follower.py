"""A group commits again when it needs a follower that has fallen behind on a small disk.

It needs that follower while the third node has lost its store, so no new removal can be committed.
"""

import asyncio
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest

from ledgermq.broker.state.hidden_rows import SMALLEST_DISK
from tests.sim.world import MS, S
from tests.support.requests import group_request, topic_request

from .calm import QUIET, Calm
from .carrying import ORPHAN, STREAM
from .client import Client, spawn
from .faults_disk import give_empty_disk
from .group import Group
from .producer import QUEUES, Producer
from .run import Run
from .test_member_changes import calm_group
from .worker import Worker


def send_files(calm: Calm, count: int) -> None:
    for _ in range(count):
        calm.send([calm.group.rng.randbytes(40_000)])
        calm.wait(100 * MS)


def keep_last_files(calm: Calm, count: int) -> None:
    leader = calm.leader.replica
    begin = leader.log.ledger.segment_begins()[-count][1]
    calm.leader.call(asyncio.ensure_future, leader.node.forget_before(begin))
    assert calm.group.world.run_until(lambda: leader.log.begin.index == begin, 1 * S)


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_a_follower_removes_files_before_its_log_reaches_the_leaders_snapshot(restarts) -> None:
    with calm_group(snapshot_s=0.05) as calm:
        (full, third), group = calm.followers, calm.group
        full.end()
        send_files(calm, 12)
        keep_last_files(calm, 10)
        state = calm.leader.replica.log.core._s
        state.config = replace(state.config, max_batch_bytes=1)  # a real push is far below a file
        full.machine.disk.room = 8 * 40_000
        full.start()
        calm.wait(2 * S)
        follower = full.replica.log
        assert follower.begin.index < follower.core.last_index < follower.snapshots.newest.index
        if restarts:
            full.end()
        keep_last_files(calm, 5)
        give_empty_disk(group, third)
        full.start()
        assert group.world.run_until(calm.run.converged, 10 * S)
        assert group.operations["logs dropped on a full disk"] == 0
        calm.run.read_everything()


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.thorough) for n in (2, 3))]
)
def test_the_log_does_not_outgrow_the_disk_of_a_silent_voter(seed: int) -> None:
    """A backlog is carried, while the senders could outrun the removals."""
    settings = replace(QUIET, clients=True, carries=True, clean_forcibly=True)
    settings = replace(settings, segment_bytes=256 << 10, disk_files=(8, 64, 64))
    with closing(Group(seed, settings)) as group:
        run, world, rng, small = Run(group), group.world, Random(seed), group.all[0]
        run.form()
        process, admin = run.traffic._process, Client(group, rng)
        producer = Producer(group, group.deliveries, rng)

        async def set_up() -> None:
            topics = (topic_request(to.topic, QUEUES) for to in (ORPHAN, STREAM))
            for command in (*topics, group_request(STREAM.group)):
                assert not (await admin.call(command.code, command.ext, command.body)).code
            for _ in range(16):
                assert (await producer.single(ORPHAN, 40_000)).owed

        async def stream() -> None:
            for _ in range(30):
                await producer.single(STREAM, 40_000)

        assert world.run_until(spawn(group, process, set_up()).done, 10 * S)
        small.end()
        world.run(3 * S)
        spawn(group, process, Worker(group, rng, STREAM).run())
        senders = [spawn(group, process, stream()) for _ in range(4)]
        while not all(sender.done() for sender in senders):
            world.run(10 * MS)
            assert group.leader().machine.disk.volume_used() < small.disk_bytes
        give_empty_disk(group, next(m for m in group.all[1:] if m is not group.leader()))
        small.start()
        assert world.run_until(run.converged, 20 * S)
        assert group.leader().replica.log.begin.pos > small.disk_bytes


def test_no_change_of_members_makes_a_full_follower_necessary() -> None:
    settings = replace(QUIET, clients=True, carries=True, clean_forcibly=True)
    with closing(Group(1, replace(settings, segment_bytes=256 << 10, disk_files=(8,)))) as group:
        run, world = Run(group), group.world
        run.form()
        leader = group.leader()
        full, other = (member for member in group.all if member is not leader)

        def step(member, *, removes: bool) -> str:
            world.run(100 * MS)
            return leader.call(run.operator._request, leader, member.name, removes)

        full.add_other_files(int(0.93 * full.disk_bytes))
        world.run(3 * S)
        assert f"room on the disk of {full.name}" in step(other, removes=True)
        # The full follower itself can leave, and can return with room.
        assert not all(step(full, removes=True) for _ in range(20))
        full.add_other_files(0)
        assert not all(step(full, removes=False) for _ in range(100))
        assert not all(step(other, removes=True) for _ in range(20))


def test_the_smallest_disk_stays_known_while_the_only_larger_one_is_down() -> None:
    settings = replace(QUIET, clients=True, carries=True, clean_forcibly=True)
    settings = replace(settings, segment_bytes=256 << 10, disk_files=(32, 8, 8))
    with closing(Group(1, settings)) as group:
        Run(group).form()
        group.world.run(3 * S)
        for member in group.all:
            member.end()
        for member in group.all[1:]:
            member.start()
        group.world.run(10 * S)
        assert group.leader().replica.node.query_offset(*SMALLEST_DISK) == group.all[1].disk_bytes
