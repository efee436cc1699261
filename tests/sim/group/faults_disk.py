"""Faults of disks and power."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from ledgermq.dledger.ids import Standing
from tests.sim.world import MS, Loss, S

from .faults import SOON_US, Trouble, note_death, restart

if TYPE_CHECKING:
    from .group import Group
    from .member import Member


def power_loss(t: Trouble) -> bool:
    """One machine loses power and some of its unsynced bytes."""
    member = t.victim()
    sync = t.group.settings.sync_flush
    if not sync and not t.may_damage:
        return False
    lose_power(t, member)
    return True


def lose_power(t: Trouble, member: Member) -> None:
    """Switch a machine off, and start it again later."""
    _lose_power(t, member, t.rng.choice(list(Loss)))
    t.group.start_later(member, SOON_US)


def _lose_power(t: Trouble, member: Member, loss: Loss) -> None:
    note_death(t.group, member)
    t.tell(member.name, f"loses power, {loss.value}")
    if not t.group.settings.sync_flush:
        member.hurt, member.lost_power = "power lost", True
        member.witness.standing = Standing.LOST
    member.joined = False
    member.machine.power_loss(loss)


def power_loss_of_all(t: Trouble) -> bool:
    """All machines lose power at once."""
    group = t.group
    if not group.settings.sync_flush:
        if not group.settings.may_void or not all(m.whole for m in group.all):
            return False
        group.rules.void = True
    loss = t.rng.choice(list(Loss))
    for member in group.all:
        _lose_power(t, member, loss)
        group.start_later(member, SOON_US)
    return True


def failing_sync(t: Trouble) -> bool:
    """The next sync fails, so the node must stop."""
    member = t.alive()
    if member is None:
        return False
    disk = member.machine.disk
    disk.fail_syncs, member.disk_faults = 1, member.disk_faults + 1
    t.tell(member.name, "its next sync fails")
    return True


def read_error(t: Trouble) -> bool:
    """The next one or two reads fail with EIO."""
    member = t.alive()
    if member is None:
        return False
    member.machine.disk.fail_reads = t.rng.randint(1, 2)
    member.disk_faults += 1
    t.tell(member.name, "its next reads fail")
    return True


def write_error(t: Trouble) -> bool:
    """The next write fails with EIO."""
    member = t.alive()
    if member is None:
        return False
    member.machine.disk.fail_writes, member.disk_faults = 1, member.disk_faults + 1
    t.tell(member.name, "its next write fails")
    return True


def full_disk(t: Trouble) -> bool:
    """A disk is nearly full for some time."""
    free = fill(t, t.victim(), t.rng.choice((0, 4096, 20_000)))
    if free is None:
        return False
    t.for_a_while(free)
    return True


def full_disk_of_leader(t: Trouble) -> bool:
    """The leader's disk is full for several seconds."""
    leader = t.group.leader()
    free = fill(t, leader, t.rng.choice((0, 1 << 20))) if leader is not None else None
    if free is None:
        return False
    t.later((8 * S, 14 * S), free)
    return True


def fill(t: Trouble, member: Member, room_bytes: int) -> Callable[[], None] | None:
    """Limit the free space of a disk; return the function that frees it, None if it is full."""
    disk = member.machine.disk
    if disk.room is not None:
        return None
    disk.room = room_bytes
    t.tell(member.name, f"its disk has {room_bytes} bytes left")

    def free() -> None:
        disk.room = None
        t.tell(member.name, "its disk has room again")

    return free


def slow_disk(t: Trouble) -> bool:
    """Writes and syncs are slow for some time."""
    member = t.victim()
    disk, before = member.machine.disk, t.group.settings.slow_us
    disk.slow_us = t.rng.choice((5, 30, 150)) * MS
    t.tell(member.name, f"its disk takes {disk.slow_us // MS} ms")

    def restore() -> None:
        disk.slow_us = before

    t.for_a_while(restore)
    return True


def rot(t: Trouble) -> bool:
    """A byte of a stored entry, queue file or snapshot changes."""
    member = t.victim()
    if not t.may_damage:
        return False
    if t.rng.random() < 0.5:
        where = rot_entry(t, member)
    else:
        what = t.rng.choice(("/consumequeue/", "/snapshot/"))
        found = member.machine.disk.rot(lambda path: what in path, t.rng)
        where = f"{found[0]} at {found[1]}" if found else ""
        member.hidden_damage = member.hidden_damage or bool(where)
        if found and what == "/snapshot/":
            member.rotten_snapshots.append(Path(found[0]))
    if not where:
        return False
    member.hurt = f"rot in {where}"
    t.tell(member.name, member.hurt)
    # A restart finds the damage; without one it might never be read.
    t.for_a_while(lambda: restart(t, member))
    return True


def rot_entry(t: Trouble, member: Member) -> str:
    """Damage an entry below the durable mark; return "" if there is none.

    Above the mark, a damaged last entry looks the same as an incomplete write.
    """
    if member.replica is None:
        return ""
    ledger, held = member.replica.log.ledger, member.witness.held
    first, last = max(ledger.begin.index, held.base), min(ledger.marks.mark.index, held.end)
    written = held.at(t.rng.randint(first, last)) if first <= last else None
    if written is None:
        return ""
    path, offset = member.place_of(written.pos + t.rng.randrange(len(written.data)))
    if member.machine.disk.durable_size(path) is None:
        return ""
    member.machine.disk.rot_at(path, offset, t.rng.randrange(1, 256))
    member.rotten.add(written.index)
    return f"entry {written.index}, {path} at {offset}"


def move_stores(t: Trouble) -> bool:
    """Some or all nodes start again from copies of their stores."""
    if not t.may_damage:
        return False
    members = t.group.all
    for member in t.rng.sample(members, t.rng.choice((1, 1, 2, len(members)))):
        restart(t, member)
        t.tell(member.name, "its store is moved")
        member.machine.disk.copies += 1
        member.hurt, member.witness.standing = "copied", Standing.LOST
    return True


def wipe(t: Trouble) -> bool:
    """A machine gets a new, empty disk."""
    member = t.victim()
    if not t.may_damage:
        return False
    give_empty_disk(t.group, member)
    return True


def give_empty_disk(group: Group, member: Member) -> None:
    """Stop a node, and start it soon with an empty disk."""
    group.tell(member.name, "* gets an empty disk")
    member.hidden_damage = False
    member.rotten.clear()
    member.end()
    member.machine.disk.wipe()
    member.witness.wiped()
    member.witness.standing = Standing.EMPTY
    member.hurt = "wiped"
    group.start_later(member, SOON_US)
