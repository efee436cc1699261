"""Faults of processes and clocks, and combinations of several faults."""

from typing import TYPE_CHECKING

from tests.sim.world import MS, Loss, S

from .faults import SOON_US, Trouble, note_death, rejoin, restart

if TYPE_CHECKING:
    from .member import Member

_HOUR_MS, _DAY_MS = 3_600_000, 86_400_000


def kill(t: Trouble) -> bool:
    """kill -9."""
    member = t.alive()
    if member is None:
        return False
    restart(t, member)
    return True


def kill_quietly(t: Trouble) -> bool:
    """Kill a process without closing its connections: they stay half open at its peers."""
    member = t.alive()
    if member is None:
        return False
    note_death(t.group, member)
    t.tell(member.name, "killed, its peers hear nothing")
    member.joined = False
    member.process.kill(quietly=True)
    t.group.start_later(member, SOON_US)
    return True


def kill_in_call(t: Trouble) -> bool:
    """kill -9 during one of its next disk calls."""
    member = t.alive()
    if member is None or not member.joined:
        return False
    kind = t.rng.choice((None, None, "pwrite", "fdatasync", "rename", "truncate"))
    n, process = t.rng.randint(1, 8), member.process
    power = t.rng.random() < 0.5 and t.group.settings.sync_flush

    def strike() -> None:
        if t.over:
            return
        note_death(t.group, member)
        t.tell(member.name, f"killed in a call of {kind or 'the disk'}")
        member.joined = False
        if power:
            member.machine.power_loss(t.rng.choice(list(Loss)))
        else:
            process.kill()
        t.group.start_later(member, SOON_US)

    process.at_disk_call(n, strike, kind)
    return True


def pause(t: Trouble) -> bool:
    """Pause a process, often for longer than an election."""
    member = t.alive()
    if member is None or not member.process.running:
        return False
    pause_us = t.rng.choice((50, 250, 400, 1200, 2500, 4000)) * MS
    t.tell(member.name, f"stopped for {pause_us // MS} ms")
    member.process.pause(pause_us)
    return True


def flap(t: Trouble) -> bool:
    """Pause a process repeatedly for a short time."""
    member = t.alive()
    if member is None:
        return False
    t.tell(member.name, "stutters")
    for at_ms in range(0, 2000, 300):
        t.later((at_ms * MS, (at_ms + 200) * MS), lambda: _stutter(t, member))
    return True


def _stutter(t: Trouble, member: Member) -> None:
    if member.running:
        member.process.pause(t.rng.randint(20, 250) * MS)


def clock_step(t: Trouble) -> bool:
    """Step the wall clock of a machine."""
    member = t.victim()
    ms = t.rng.choice((-_HOUR_MS, -5000, -100, 100, 5000, _DAY_MS))
    _set_clock(t, member, ms)
    return True


def clock_days_ahead(t: Trouble) -> bool:
    """One clock is ahead by more than messages are kept; all others are right to a day."""
    world = t.group.world
    if world.now_us < t.clocks_right_us:
        return False
    member, span_us = t.victim(), t.rng.randint(3 * S, 12 * S)
    _set_clock(t, member, 4 * _DAY_MS)
    world.schedule(span_us, lambda: _set_clock(t, member, 0))
    t.clocks_right_us = world.now_us + span_us + 5 * S
    return True


def clocks_corrected(t: Trouble) -> bool:
    """All clocks go an hour ahead, and are corrected some seconds later."""
    if t.group.world.now_us < t.clocks_right_us:
        return False

    def set_all(ahead_ms: int) -> None:
        for member in t.group.all:
            _set_clock(t, member, ahead_ms)

    set_all(_HOUR_MS)
    t.later((2 * S, 6 * S), lambda: set_all(0))
    return True


def _set_clock(t: Trouble, member: Member, ahead_ms: int) -> None:
    machine = member.machine
    machine.step_wall(machine.right_ms + ahead_ms - machine.wall_ms())
    t.tell(member.name, f"its wall clock is {ahead_ms} ms ahead")


def clock_drift(t: Trouble) -> bool:
    """Let a clock run slightly too fast or too slow for some time."""
    member = t.victim()
    rate = t.rng.choice((0.95, 0.98, 1.02, 1.05))
    member.machine.set_drift(rate)
    t.tell(member.name, f"its clock runs at {rate}")
    t.later((1 * S, 8 * S), lambda: member.machine.set_drift(1.0))
    return True


def slow_sync_and_cut(t: Trouble) -> bool:
    """Isolate a leader during slow syncs, so that they end after its log has been cut."""
    leader = t.group.leader()
    if leader is None:
        return False
    disk, sync_us = leader.machine.disk, t.rng.randint(2000, 4000) * MS
    if "sync_us" in vars(disk):
        return False
    vars(disk)["sync_us"] = lambda: sync_us
    t.tell(leader.name, f"its syncs take {sync_us // MS} ms, and it is isolated")
    t.group.world.net.isolate(leader.name)
    t.later((1500 * MS, 3500 * MS), lambda: rejoin(t, leader.name))
    t.later((3500 * MS, 4500 * MS), lambda: vars(disk).pop("sync_us", None))
    return True


def kill_with_slow_links(t: Trouble, low_us: int = 20 * MS) -> bool:
    """Kill the leader while links are slow, so that several followers become candidates."""
    leader = t.group.leader()
    if leader is None:
        return False
    net = t.group.world.net
    net.set_latency(low_us, 90 * MS)
    restart(t, leader)
    t.later((2 * S, 3 * S), lambda: net.set_latency(*t.group.settings.latency_us))
    return True


def kill_between_rivals(t: Trouble) -> bool:
    """Kill the leader while links are slow, and the first two candidates cannot reach each other.

    Otherwise one of them gives way to the other before both have the pre-votes of a majority.
    """
    leader, net = t.group.leader(), t.group.world.net
    if leader is None:
        return False
    first, second, *_ = (m.name for m in t.group.all if m is not leader)
    net.partition([first], [second])
    t.tell(first, f"is cut off from {second}")
    t.later((2 * S, 3 * S), lambda: (net.heal(first, second), net.heal(second, first)))
    return kill_with_slow_links(t, low_us=80 * MS)


def transfer_in_silence(t: Trouble) -> bool:
    """Hand over leadership while a follower that is cut off from the leader starts an election."""
    leader = t.group.leader()
    if leader is None or leader.replica is None:
        return False
    deaf, *others = t.rng.sample([m for m in t.group.all if m is not leader], k=2)
    t.group.world.net.cut(leader.name, deaf.name)
    t.tell(deaf.name, f"does not hear {leader.name}, which will hand over")
    replica, process = leader.replica, leader.process

    def hand_over() -> None:
        if leader.running and leader.process is process:
            leader.call(replica.log.transfer, others[0].id)

    slow = t.group.world.net.link(leader.name, others[0].name)
    slow.low_us, slow.high_us = 100 * MS, 400 * MS

    def restore() -> None:
        slow.low_us, slow.high_us = t.group.settings.latency_us
        t.group.world.net.heal(leader.name, deaf.name)

    for _ in range(3):
        t.later((900 * MS, 2200 * MS), hand_over)
    t.later((2500 * MS, 3500 * MS), restore)
    return True
