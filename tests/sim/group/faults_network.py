"""Faults of the network: cuts, slow links, connections that break."""

import errno

from tests.sim.world import MS

from .faults import Trouble, rejoin, widen


def cut_one_way(t: Trouble) -> bool:
    """Cut one direction between two members."""
    a, b = t.pair()
    if t.rng.random() < 0.5:
        a, b = b, a
    t.group.world.net.cut(a, b)
    t.tell(a, f"cannot reach {b}")
    t.for_a_while(lambda: t.group.world.net.heal(a, b))
    return True


def isolate(t: Trouble) -> bool:
    """Cut a member off from all others."""
    name = t.victim().name
    t.group.world.net.isolate(name)
    t.tell(name, "isolated")
    t.for_a_while(lambda: rejoin(t, name))
    return True


def halves(t: Trouble) -> bool:
    """Split the group into two parts."""
    names = [m.name for m in t.group.all]
    t.rng.shuffle(names)
    at = t.rng.randint(1, len(names) - 1)
    t.group.world.net.partition(names[:at], names[at:])
    t.tell("net", f"{sorted(names[:at])} | {sorted(names[at:])}")
    t.for_a_while(lambda: _heal(t))
    return True


def bridge(t: Trouble) -> bool:
    """Split the group into two parts that only one member can reach."""
    names = [m.name for m in t.group.all]
    middle = t.victim().name
    names = [name for name in names if name != middle]  # a former machine may still lead
    t.rng.shuffle(names)
    at = len(names) // 2
    t.group.world.net.partition(names[:at], names[at:])
    t.tell("net", f"{sorted(names[:at])} | {sorted(names[at:])}, bridge {middle}")
    t.for_a_while(lambda: _heal(t))
    return True


def ring(t: Trouble) -> bool:
    """Cut links so that each member reaches a different majority."""
    names = [m.name for m in t.group.all]
    if len(names) < 5:
        return bridge(t)
    t.rng.shuffle(names)
    for at, name in enumerate(names):
        other = names[(at + 2) % len(names)]
        t.group.world.net.partition([name], [other])
    t.tell("net", f"ring {names}")
    t.for_a_while(lambda: _heal(t))
    return True


def _heal(t: Trouble) -> None:
    t.group.world.net.heal()
    t.tell("net", "healed")


def slow_link(t: Trouble) -> bool:
    """Raise the latency of one direction and perhaps limit its bandwidth."""
    a, b = t.pair()
    link = t.group.world.net.link(a, b)
    before = (link.low_us, link.high_us)
    slow_us = t.rng.choice((20, 100, 400)) * MS
    link.low_us, link.high_us = slow_us // 4, slow_us
    link.bytes_per_s = t.rng.choice((0, 20_000, 200_000))

    def restore() -> None:
        if not t.over:  # else it could bring back the latency of another fault
            link.low_us, link.high_us = before
        widen(t.group, a, b)

    t.tell(a, f"slow to {b}: {slow_us // MS} ms, {link.bytes_per_s} B/s")
    t.for_a_while(restore)
    return True


def reset(t: Trouble) -> bool:
    """Reset one or all connections between two members."""
    a, b = t.pair()
    net = t.group.world.net
    if t.rng.random() < 0.4:
        net.reset(a, b)
        t.tell(a, f"all connections with {b} reset")
        return True
    found = [c for c in net.connections() if {c.link.source, c.link.target} == {a, b}]
    if not found:
        return False
    one = t.rng.choice(found)
    one.reset(errno.ECONNRESET)
    t.tell(a, f"one connection from {one.link.source} to {one.link.target} reset")
    return True


def stall(t: Trouble) -> bool:
    """Let some connections between two members stay open and pass nothing, for good."""
    a, b = t.pair()
    found = [c for c in t.group.world.net.connections() if {c.link.source, c.link.target} == {a, b}]
    for one in t.rng.sample(found, t.rng.randint(0, len(found))):
        one.is_stalled = one.peer.is_stalled = True
    t.tell(a, f"connections with {b} stall")
    return bool(found)


def late_answers(t: Trouble) -> bool:
    """Delay the answers of a follower and break its push connection meanwhile."""
    leader = t.group.leader()
    if leader is None:
        return False
    follower = t.rng.choice([m for m in t.group.all if m is not leader])
    net = t.group.world.net
    link = net.link(follower.name, leader.name)
    # Enough for a new connection, but answers queue up.
    link.bytes_per_s = t.rng.choice((200, 350, 500))

    def break_off() -> None:
        for c in net.connections():
            if (c.link.source, c.link.target) == (leader.name, follower.name):
                c.reset(errno.ECONNRESET)

    t.tell(follower.name, f"answers {leader.name} late")
    for _ in range(2):
        t.later((600 * MS, 2000 * MS), break_off)
    t.later((2500 * MS, 3500 * MS), lambda: widen(t.group, follower.name, leader.name))
    return True
