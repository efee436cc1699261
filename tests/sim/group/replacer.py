"""An operator who replaces machines. Former machines keep their stores, and return at any time."""

from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from ledgermq.base.errors import PeerError
from ledgermq.broker.group.member_changes import MemberChanges
from tests.sim.world import MS

from .member import RAFT_PORT, Member

if TYPE_CHECKING:
    from .group import Group

# With the same address there is no command: the group finds an empty store there.
WAYS = ("same address", "same id", "new id")
_MAX_REPLACEMENTS = 3


def take_address(group: Group, member: Member) -> None:
    """Route the member's address to its machine, and end the connections of others that had it."""
    net = group.world.net
    net.add(member.machine)
    for rival in group.members.values():
        if rival is not member and rival.machine.host == member.machine.host:
            for other in sorted(group.members.keys() - {rival.name}):
                net.reset(rival.name, other)


def retire(group: Group, old: Member, way: str) -> Member:
    """Return a new machine that takes the place of `old`; it is not started."""
    number = len(group.members)
    machine = group.world.machine(f"m{number}")
    machine.disk.miss_chance = old.machine.disk.miss_chance
    if way == "same address":
        group.world.net.remove(machine)
        machine.host = old.machine.host
    node_id = f"n{number}" if way == "new id" else old.id
    peers = {m.id: m.config.raft_address for m in group.all} | {node_id: (machine.host, RAFT_PORT)}
    address = {"broker_ip1": machine.host, "bind_address": machine.host}
    config = replace(old.config, dleger_self_id=node_id, dleger_peers=peers, **address)
    new = group.add(Member(group, machine, config, old.disk_files))
    old.is_former, new.hurt = True, "new"
    take_address(group, new)
    group.tell("operator", f"* replaces {old.name} by {new.name}: {way}")
    return new


def request(leader: Member, old: Member, new: Member) -> str:
    """Ask for the next step of `replacePeer`; return what is pending."""
    assert leader.replica is not None
    if not leader.replica.node.leads_surely:
        return "held"
    try:
        added = {new.id: new.config.raft_address}
        return MemberChanges(leader.replica.node).advance(added, old.id)[0]
    except PeerError as e:
        return e.remark


class Replacer:
    """Replaces one machine at a time; stops, pauses and cuts off former ones for a while."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x7265706C)
        self._pair: tuple[Member, Member] | None = None
        self._stopped = False

    def start(self) -> None:
        """Start, if the run has replacements."""
        if self._group.settings.replaces:
            self._later()

    def stop(self) -> None:
        """Only complete the present replacement. All former machines run from now on."""
        self._stopped = True
        for member in self._group.all if self._group.formers else ():
            take_address(self._group, member)

    def _later(self) -> None:
        self._group.world.schedule(self._rng.randint(50, 500) * MS, self._act)

    def _act(self) -> None:
        group = self._group
        if self._pair is not None:
            self._continue(*self._pair)
        elif self._may_replace():
            old = self._rng.choice(group.all)
            self._pair = old, retire(group, old, self._rng.choice(WAYS))
            group.is_replacing = True
            self._pair[1].start()
            self._disturb(old)
        if group.formers and not self._stopped and self._rng.random() < 0.3:
            self._disturb(self._rng.choice(group.formers))
        self._later()

    def _may_replace(self) -> bool:
        group = self._group
        if self._stopped or len(group.formers) == _MAX_REPLACEMENTS or self._rng.random() < 0.6:
            return False
        return all(m.is_sound and m.running and not m.hidden_damage for m in group.all)

    def _continue(self, old: Member, new: Member) -> None:
        group, leader = self._group, self._group.leader()
        if leader is not None and leader.call(request, leader, old, new) == "" and new.whole:
            self._pair, group.is_replacing = None, False
            group.operations["machines replaced"] += 1

    def _disturb(self, former: Member) -> None:
        """Take a former machine away for a while, or give it its address back."""
        group, net = self._group, self._group.world.net
        away_us = self._rng.randint(100, 6000) * MS
        holder = next((m for m in group.all if m.machine.host == former.machine.host), None)
        kind = self._rng.choice(("killed", "paused", "cut off", "at its address"))
        group.tell(former.name, f"* a former machine, {kind}")
        if kind == "killed":
            former.end()
            group.world.schedule(away_us, former.start)
        elif kind == "paused" and former.running:
            former.process.pause(away_us)
        elif kind == "cut off":
            net.isolate(former.name)
            group.world.schedule(away_us, lambda: net.heal(former.name))
            group.world.schedule(away_us, lambda: net.heal(None, former.name))
        elif kind == "at its address" and holder is not None:
            take_address(group, former)
            group.world.schedule(away_us // 3, lambda: self._give_back(former.machine.host))

    def _give_back(self, host: str) -> None:
        if self._group.is_over:
            return  # a restored machine may have the address by now
        for member in (m for m in self._group.all if m.machine.host == host):
            take_address(self._group, member)
