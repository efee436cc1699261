"""A healthy leader must keep its role, and a clean stop must not fail a send."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import AppendResult
from tests.sim.invariants import ViolationError
from tests.sim.world import MS, S

from .calm import QUIET, Calm
from .member import DELAYS_MS
from .run import DAY_MS

HOUR_MS = 3_600_000


@pytest.fixture
def calm() -> Iterator[Calm]:
    calm = Calm(0)
    yield calm
    calm.group.close()


@pytest.mark.parametrize("to_leader", [True, False], ids=["follower is mute", "follower is deaf"])
def test_an_asymmetric_partition_does_not_depose_a_healthy_leader(
    calm: Calm, to_leader: bool
) -> None:
    before, net = calm.terms, calm.group.world.net
    a, b = calm.followers[0].name, calm.leader.name
    net.cut(*((a, b) if to_leader else (b, a)))
    calm.work.start()
    calm.group.world.run(8 * S)
    assert calm.leader.ready
    net.heal()
    calm.group.world.run(6 * S)
    assert (calm.leader.ready, calm.terms) == (True, before)
    calm.work.stop()
    calm.run.converge()


@pytest.mark.parametrize("how", ["paused", "cut off", "killed"])
def test_a_flapping_node_does_not_depose_a_healthy_leader(calm: Calm, how: str) -> None:
    before, world, node = calm.terms, calm.group.world, calm.followers[1]
    calm.work.start()
    for at in range(8):
        if how == "paused":
            node.process.pause(1500 * MS)
        elif how == "cut off":
            world.net.isolate(node.name)
        else:
            node.end()
        world.run((600 + 200 * at) * MS)
        world.net.heal()
        node.start()
        world.run(600 * MS)
    assert (calm.leader.ready, calm.terms) == (True, before)
    calm.work.stop()
    calm.run.converge()


def test_four_mebibytes_over_a_slow_link_do_not_depose_a_healthy_leader() -> None:
    calm = Calm(1, replace(QUIET, segment_bytes=2 << 20))
    before, world = calm.terms, calm.group.world
    for follower in calm.followers:
        for a, b in ((calm.leader, follower), (follower, calm.leader)):
            world.net.link(a.name, b.name).bytes_per_s = 1_000_000
    answers = calm.send([b"%d" % i + bytes(1 << 20) for i in range(4)])
    assert world.run_until(lambda: len(answers) == 4, 15 * S)
    assert all(isinstance(a, AppendResult) for a in answers)
    assert world.now_us > 4 * S
    assert (calm.leader.ready, calm.terms) == (True, before)
    calm.group.close()


def test_a_sigterm_fails_no_send(calm: Calm) -> None:
    world, old = calm.group.world, calm.leader
    answers: list[AppendResult | PeerError] = []
    for at in range(120):
        if at == 30:
            old.call(lambda: old.process.spawn(old.terminate()))
        taking = [m for m in calm.group.all if m.ready and not m.stopping]
        # Without a leader a broker holds requests back; here they are not sent.
        if taking and taking[0].replica and taking[0].replica.node.takes_appends:
            calm.leader = taking[0]
            answers_now = calm.send([b"send %d" % at])
            world.run(10 * MS)
            world.run_until(lambda answers=answers_now: len(answers) == 1, 2 * S)
            answers += answers_now
        else:
            world.run(10 * MS)
    assert calm.leader is not old
    assert len(answers) > 80
    assert [a for a in answers if not isinstance(a, AppendResult)] == []


def test_leader_whose_clock_is_days_ahead_removes_nothing(calm: Calm) -> None:
    """Files may be removed at any hour here; the rule `young_messages_stay` checks each removal."""
    world, member = calm.group.world, calm.followers[0]
    calm.work.start()
    world.run(5 * S)
    member.machine.step_wall(4 * DAY_MS)
    calm.leader.call(calm.leader.replica.log.transfer, member.name)
    assert world.run_until(lambda: member.ready, 3 * S)
    world.run(5 * S)
    assert member.ready
    calm.work.stop()
    calm.run.converge()


@pytest.mark.parametrize("step_ms", [-HOUR_MS, HOUR_MS], ids=["back", "forward"])
def test_delays_last_as_long_when_all_clocks_are_corrected(calm: Calm, step_ms: int) -> None:
    late, before = calm.group.promises.late, calm.group.operations["delayed messages"]
    for _ in range(5):
        calm.work.send_delayed()
    calm.wait(200 * MS)
    for member in calm.group.all:
        member.machine.step_wall(step_ms)
    for _ in range(5):
        calm.work.send_delayed()
    assert calm.group.operations["delayed messages"] == before + 10
    calm.wait((DELAYS_MS[0] - 250) * MS)
    assert len(late()) == 10
    assert calm.group.world.run_until(lambda: not late(), DELAYS_MS[-1] * MS)


@pytest.mark.parametrize("room_bytes", [0, 1 << 20], ids=["no room", "little room"])
def test_leader_whose_disk_fills_up_hands_over(calm: Calm, room_bytes: int) -> None:
    world, full = calm.group.world, calm.leader
    calm.work.start()
    full.machine.disk.room = room_bytes
    assert world.run_until(lambda: any(m.ready for m in calm.followers), 2 * S)
    refused = calm.group.operations["refused"]
    world.run(15 * S)
    assert not full.ready
    assert calm.group.operations["refused"] == refused
    full.machine.disk.room = None
    calm.work.stop()
    calm.run.converge()


def test_recovery_waits_for_a_node_that_is_being_repaired(calm: Calm) -> None:
    """The limit of 3 s without a leader begins again when the node is back."""
    for member in calm.group.all:
        member.end()
    calm.followers[0].start()
    calm.group.world.schedule(2500 * MS, calm.followers[1].start)
    calm.run.recover()
    for member in calm.group.all:
        member.end()
    calm.followers[0].start()
    calm.group.world.schedule(2500 * MS, calm.followers[0].end)
    with pytest.raises(ViolationError, match="leader_soon"):
        calm.run.recover()


def test_recovery_fails_if_nodes_keep_restarting(calm: Calm) -> None:
    for member in calm.group.all[1:]:
        member.end()

    def flap() -> None:
        node = calm.group.all[0]
        (node.end if node.alive else node.start)()
        calm.group.world.schedule(1000 * MS, flap)

    flap()
    with pytest.raises(ViolationError, match="leader_soon"):
        calm.run.recover()


def test_a_sigterm_right_after_a_long_stop(calm: Calm) -> None:
    """It still considers itself the leader, but its successor has newer consumer offsets."""
    world, old = calm.group.world, calm.leader
    calm.send([b"%d" % i for i in range(20)])

    def consume() -> None:
        for _ in range(40):
            world.run(20 * MS)
            calm.work.commit_offsets()
        world.run(1 * S)

    consume()
    old.process.pause(8 * S)
    world.net.isolate(old.name)
    assert world.run_until(lambda: any(m.ready for m in calm.followers), 5 * S)
    consume()
    assert world.run_until(lambda: old.running, 6 * S)
    assert old.ready
    old.call(lambda: old.process.spawn(old.terminate()))
    world.run(1 * S)
    world.net.heal()
    world.run(6 * S)
    calm.run.converge()
