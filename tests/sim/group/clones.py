"""At the end of a run, all stores are cloned to other machines. Then both sides meet."""

from copy import deepcopy
from dataclasses import replace
from typing import TYPE_CHECKING

from ledgermq.base.replaced_stores import Side
from ledgermq.dledger.errors import FencedError
from tests.sim.invariants import require
from tests.sim.world import S

from .member import Member
from .unwatched import Unwatched

if TYPE_CHECKING:
    from .group import Group

# What the originals do after the copy, or what the clone does.
IDLE, RESTARTED, LEADERLESS, STOPPED, DIALLED = WAYS = (
    "they keep their leader",
    "they elect another leader",
    "they elect a leader and lose it",
    "they stay down",
    "a clone dials them",
)
_RULE = "copies_stop_no_working_group"


class Clones:
    """One of the `WAYS`; the nodes of the group must be whole."""

    def __init__(self, group: Group) -> None:
        self._group, self._world = group, group.world
        self._originals = group.all
        self._nodes = Unwatched(group, _RULE)

    def run(self, way: str) -> None:
        """Check that exactly those originals are fenced whose group has not gone on working."""
        nodes, originals = self._nodes, self._originals
        if any(map(self._group.has_unread_damage, originals)):
            return
        self._restart_originals()
        clones = [self._clone(member) for member in originals]
        if way == DIALLED:
            self._dial(clones[self._group.seed % len(clones)])
            return
        is_logged = nodes.replicas[originals[0]].log.members.newest.is_logged
        if way in (RESTARTED, LEADERLESS):
            self._restart_originals()
        for member in originals if way in (LEADERLESS, STOPPED) else ():
            nodes.end(member)
        leader = self._start(clones, bootstrap=is_logged)
        for member in originals:
            self._meet(member, leader, way)
        if way != STOPPED:
            self._restart_originals()
        nodes.await_leader(clones)
        self._group.operations["groups cloned"] += 1

    def _restart_originals(self) -> None:
        for member in self._originals:
            self._nodes.start(member, member.config)
        self._settle(self._originals)

    def _settle(self, members: list[Member]) -> Member:
        self._nodes.await_whole(members)
        self._world.run(2 * S)  # until the marks have the commit
        return self._nodes.await_leader(members)

    def _clone(self, original: Member) -> Member:
        machine, disk = self._world.machine(f"clone-{original.name}"), original.machine.disk
        machine.disk.names, machine.disk.number = deepcopy(disk.names), disk.number
        machine.disk.copies = disk.copies + 1
        config = replace(original.config, broker_ip1=machine.host, bind_address=machine.host)
        return Member(self._group, machine, config, self._group.all[0].disk_files)

    def _start(self, clones: list[Member], *, bootstrap: bool) -> Member:
        peers = {m.id: (m.machine.host, m.config.raft_address[1]) for m in clones}
        for clone in clones:
            self._nodes.start(clone, replace(clone.config, dleger_peers=peers), bootstrap=bootstrap)
        return self._settle(clones)

    def _meet(self, original: Member, clone: Member, way: str) -> None:
        """Pass the clones' records to an original, as a name server does."""
        nodes, is_down = self._nodes, original not in self._nodes.replicas
        if is_down:
            nodes.start(original, original.config, may_stop=True)
            self._world.run(1 * S)
        own, other = nodes.replicas[original], nodes.replicas[clone]
        records, call = other.metadata.replaced, original.machine.process.call
        require(own.store.store in {r.store for r in records}, _RULE, "no record names the store")
        objects = call(own.side_of, other.store.store, records) is Side.OTHER
        if way != IDLE or nodes.leaders([original]):
            require(objects == (way != STOPPED), _RULE, f"{original.name} objects: {objects}")
        call(own.fence_if_replaced, records, "a name server")
        is_fenced = isinstance(nodes.stops.get(original), FencedError)
        require(is_fenced == (way == STOPPED), _RULE, f"{original.name} is fenced: {is_fenced}")
        if is_down:
            nodes.end(original)

    def _dial(self, clone: Member) -> None:
        """Start a clone that has the addresses of the other originals."""
        nodes, config = self._nodes, clone.config
        peers = config.dleger_peers | {clone.id: (clone.machine.host, config.raft_address[1])}
        nodes.start(clone, replace(config, dleger_peers=peers), may_stop=True)
        self._world.run_until(lambda: clone in nodes.stops, 10 * S)
        reason = str(nodes.stops.get(clone))
        require("its original still runs" in reason, _RULE, f"the clone stops by {reason}")
        nodes.end(clone)
        self._restart_originals()
        self._group.operations["groups cloned"] += 1
