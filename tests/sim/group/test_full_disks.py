"""Full disks recover: those that kept messages have filled, and a follower that is left behind."""

import asyncio
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import count, product
from random import Random

import pytest

from ledgermq.broker.log.room import Append
from ledgermq.broker.queues.pulls import PullStatus
from ledgermq.broker.retention.room.limits import DiskUse
from ledgermq.dledger import peers
from ledgermq.dledger.errors import DiskFullError
from ledgermq.dledger.ids import Standing
from tests.sim.world import MS, Loss, S

from .calm import QUIET, Calm
from .consumer import Consumer
from .group import Group
from .member import Member
from .run import Run
from .run_settings import has_holds
from .subscriptions import BACKLOG, EXPIRING
from .test_member_changes import calm_group
from .work import TOPICS

SETTINGS = replace(QUIET, clients=True, clean_forcibly=True, fault_ms=600)


@pytest.mark.thorough
@pytest.mark.traceback("this node stops: ")  # the rules check that a fault has caused it
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [50, 700, 3000])
@pytest.mark.parametrize("kind", ["unread", "delayed"])
def test_every_kept_message_is_delivered(kind: str, size: int, seed: int) -> None:
    with closing(Group(seed, SETTINGS)) as group:
        group.keep_files()  # only the disk causes removals
        run, world = Run(group), group.world
        traffic, consumer = run.traffic, Consumer(group, group.deliveries, Random(seed), BACKLOG)
        producer = traffic._producer
        run.form()

        async def fill() -> None:
            await traffic._create(BACKLOG)
            while traffic._has_room():
                sent = producer._message(BACKLOG, size)
                delay = {"TIMER_DELAY_MS": 15_000} if kind == "delayed" else {}
                sent.owed = await producer._send([sent], delay) is not None
                await asyncio.sleep(0.002)

        assert world.run_until(traffic._spawn(fill()).done, 20 * S)
        assert len(group.deliveries.missing()) > 200
        traffic._spawn(consumer.run())
        run.nemesis.start()
        world.run(15 * S)
        run.nemesis.stop()
        # As in a whole run: after damage at one node and a torn log at another, it bootstraps.
        run.operator.start()
        run.operator.stop()
        run.recover()
        consumer.is_draining = True
        traffic._drain()
        group.deliveries.check_end()
        assert world.run_until(traffic._has_room, 30 * S)


@pytest.mark.traceback("this node stops: ")
@pytest.mark.parametrize(
    ("seed", "size", "way", "commits"),
    [
        (1, 3000, "read", 80),
        pytest.param(1, 3000, "delete", 1400, marks=pytest.mark.thorough),
        *(
            pytest.param(seed, size, way, 1400, marks=pytest.mark.thorough)
            for seed, size, way in product((2, 4, 5), (50, 700), ("read", "delete"))
        ),
    ],
)
def test_a_group_that_unread_messages_have_filled_recovers(  # noqa: C901 - one story
    seed: int, size: int, way: str, commits: int
) -> None:
    """Meanwhile another consumer group commits all the time, and nodes fail."""
    with closing(Group(seed, SETTINGS)) as group:
        assert has_holds(seed)
        group.keep_files()
        run, world, to = Run(group), group.world, EXPIRING
        traffic, consumer = run.traffic, Consumer(group, group.deliveries, Random(seed), to)
        run.form()

        def is_refused() -> bool:
            leader = group.leader()
            return not leader or bool(leader.replica.gauge.status.refusal)

        async def send() -> bool:
            sent = traffic._producer._message(to, size)
            sent.owed = await traffic._producer._send([sent], {}) is not None
            return sent.owed

        async def send_one() -> None:
            while not await send():  # the faults have broken its connections
                pass

        async def fill() -> None:
            await traffic._create(to)
            await send_one()
            await consumer._process(await consumer._pop(2000))
            while not is_closed():  # meanwhile the backlog is carried, which only slows the sends
                await send()
                assert is_closed() or not is_refused(), group.leader().replica.gauge.status.refusal

        def is_closed() -> bool:
            return bool(group.leader()) and to.topic in group.leader().replica.gauge.closed

        async def top_up() -> None:
            while not is_closed():
                await send()

        def commit(offset: int) -> None:
            if leader := group.leader():
                leader.call(leader.replica.node.commit_offset, "busy", to.topic, 0, offset % 2)

        assert world.run_until(traffic._spawn(fill()).done, 60 * S)
        assert len(group.deliveries.missing()) > 100
        run.nemesis.start()
        for step in range(commits):
            if step == 40:
                run.nemesis.stop()
                run.recover()
            commit(step)
            world.run(210 * MS)
        assert not group.leader().replica.gauge.refusal(Append.RESCUE)
        # A message takes fewer bytes in a parcel, so the topic may accept some more.
        unread = len(group.deliveries.missing())
        assert world.run_until(traffic._spawn(top_up()).done, 30 * S)
        assert len(group.deliveries.missing()) < 1.25 * unread
        assert f"consumer group {to.group} holds" in group.leader().replica.gauge.status.refusal
        if way == "read":
            consumer.is_draining = True
            traffic._spawn(consumer.run())
            traffic._drain()
            assert all(sent.consumed for sent in group.deliveries._sent.values() if sent.owed)
        else:
            group.leader().process.spawn(group.leader().replica.node.delete_group(to.group, False))
        assert world.run_until(lambda: not is_refused(), 30 * S)
        assert world.run_until(traffic._spawn(send_one()).done, 5 * S)


def leave_behind(calm: Calm, last_files: int = 1, full_from: int = 2) -> Member:
    """Send six large messages; a follower has room for the first ones. Then remove old files."""
    full, leader = calm.followers[0], calm.leader.replica
    for step in range(6):
        if step == full_from:
            calm.wait(1 * S)  # the keeper's next round
            full.machine.disk.room = 0
        calm.send([b"%d" % step * 40_000])
        calm.wait(100 * MS)
    begin = leader.log.ledger.segment_begins()[-last_files][1]
    calm.leader.call(asyncio.ensure_future, leader.node.forget_before(begin))
    assert calm.group.world.run_until(lambda: leader.log.begin.index == begin, 1 * S)
    return full


def has_caught_up(calm: Calm, member: Member) -> bool:
    is_whole = member.running and member.standing is Standing.MEMBER
    return is_whole and member.witness.claim == calm.leader.witness.held.end


def test_a_full_follower_drops_its_log_and_still_makes_a_majority() -> None:
    with calm_group() as calm:
        full = leave_behind(calm)
        vote = full.witness.hard_state
        assert calm.group.world.run_until(lambda: has_caught_up(calm, full), 5 * S)
        assert calm.group.operations["logs dropped on a full disk"] == 1
        assert (full.witness.hard_state, full.machine.lives) == (vote, 1)
        calm.followers[1].end()
        answers = calm.send([b"later"])
        calm.wait(100 * MS)
        assert [isinstance(answer, Exception) for answer in answers] == [False]


def test_a_full_follower_keeps_its_log_if_the_leaders_would_not_fit() -> None:
    with calm_group() as calm:
        calm.followers[0].replica.gauge._read = lambda: [DiskUse(1 << 20, 0)]
        full = leave_behind(calm, last_files=3)
        calm.wait(5 * S)
        assert (full.whole, full.replica.log.begin.index) == (True, 0)
        assert len(full.replica.log.ledger.data.bases) > 1


@pytest.mark.parametrize("is_needed", [False, True], ids=["third node", "majority"])
def test_a_full_follower_removes_the_files_that_its_leader_has_removed(is_needed: bool) -> None:
    with calm_group(snapshot_s=0.05) as calm:
        full = leave_behind(calm, last_files=3, full_from=5)
        leader, follower = calm.leader.replica, full.replica
        assert follower.metadata.log_begin == 0 < leader.log.begin.index < follower.log.core.commit
        if is_needed:
            calm.followers[1].end()
        assert calm.group.world.run_until(lambda: has_caught_up(calm, full), 5 * S)
        assert follower.log.begin == leader.log.begin
        assert calm.group.operations["logs dropped on a full disk"] == 0


@pytest.mark.parametrize("restarts", ["", "alone", "with an old leader"])
def test_a_follower_that_has_removed_files_early_lets_no_consumer_skip_them(
    restarts: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entries that it lacks may have started an archive, which has these messages."""
    with calm_group(snapshot_s=0.05) as calm:
        full, world = leave_behind(calm, last_files=3, full_from=5), calm.group.world
        full.replica.log.ledger.append_copied = no_room
        assert world.run_until(lambda: full.replica.log.begin.index > 0, 5 * S)
        if restarts:
            monkeypatch.setattr(peers, "with_removal", lambda hello, _: hello)
            for member in calm.group.all if restarts == "alone" else [full]:
                member.end()
            full.start()
            assert world.run_until(lambda: full.running and full.replica.dispatcher.serving, 5 * S)
            full.replica.log.ledger.append_copied = no_room
            calm.wait(2 * S)
            assert (full.replica.log.core.leader is None) == (restarts == "alone")
        assert full.replica.log.has_removed_early
        assert "cannot tell yet" in str(pull_first(calm, full).exception())
        full.end()
        for member in calm.group.all:
            if not member.alive:
                member.start()
        assert world.run_until(calm.run.converged, 10 * S)
        assert pull_first(calm, full).result().status is PullStatus.OFFSET_TOO_SMALL
        assert world.run_until(lambda: not full.replica.log.has_removed_early, 5 * S)


def no_room(*_: object) -> None:
    raise DiskFullError("another program has taken the room")


def pull_first(calm: Calm, member: Member) -> asyncio.Task:
    topic = next(name for name in TOPICS if name in member.replica.metadata.topics)
    limits = {"max_count": 1, "max_bytes": 1, "codes": None}
    pull = member.process.spawn(member.replica.reader.find_later(topic, 0, 0, **limits))
    assert calm.group.world.run_until(pull.done, 1 * S)
    return pull


def test_a_full_follower_keeps_files_whose_removal_the_group_has_not_decided() -> None:
    with calm_group(snapshot_s=0.05) as calm:
        leader, full = calm.leader.replica, calm.followers[0]
        for step in range(6):
            full.machine.disk.room = 0 if step == 5 else None
            calm.send([b"%d" % step * 40_000])
            calm.wait(1 * S)
        # The log of a leader also begins like this if a bootstrap has skipped its missing files.
        calm.leader.call(leader.log.move_begin, leader.log.ledger.segment_begins()[-3][1])
        calm.wait(5 * S)
        assert full.replica.log.begin.index == 0 < leader.log.begin.index
        other = calm.followers[1]
        other.call(other.replica.log.move_begin, leader.log.begin.index)
        assert not other.replica.log.may_have_removed_early


@pytest.mark.thorough
@pytest.mark.parametrize("loss", [None, *Loss])
def test_a_follower_crashes_at_each_step_of_dropping_its_log(loss: Loss | None) -> None:
    assert next(step for step in count(1) if not survives_crash(step, loss)) > 20


def survives_crash(step: int, loss: Loss | None) -> bool:
    """Crash before a call of the disk; return False if the replacement has fewer calls."""
    with calm_group() as calm:
        full, world = calm.followers[0], calm.group.world
        log, crash = full.replica.log, full.end if loss is None else partial(power_off, full, loss)
        real, end, vote = log._replace_full_log, [], full.witness.hard_state

        def replace_log(*args: object) -> None:
            end.append(log.ledger.end_index)
            full.process.at_disk_call(step, crash)
            real(*args)
            full.process.disarm()

        log._replace_full_log = replace_log
        leave_behind(calm)
        assert world.run_until(lambda: bool(end), 5 * S)
        if full.alive:
            return False
        full.start()
        started = full.replica.log
        assert started.core.standing is not Standing.MEMBER or started.core.last_index >= end[0]
        assert full.witness.hard_state == vote
        assert started.members.now.keys() == calm.leader.replica.log.members.now.keys()
        assert world.run_until(lambda: has_caught_up(calm, full), 10 * S)
        return True


def power_off(member: Member, loss: Loss) -> None:
    member.joined = False
    member.machine.power_loss(loss)
