"""At the end of a run, a majority of the stores is replaced. Then those stores return together."""

from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from ledgermq.dledger.errors import FencedError
from tests.sim.invariants import require
from tests.sim.world import S

from .member import Member
from .replacer import retire
from .unwatched import Unwatched

if TYPE_CHECKING:
    from .group import Group

WAYS = ("bootstrap, new id", "bootstrap, same id", "most stores move", "all stores move")
_RULE = "replaced_stores_are_fenced"


class Takeover:
    """One of the `WAYS`; the nodes of the group must be whole."""

    def __init__(self, group: Group) -> None:
        self._group, self._world = group, group.world
        self._old = group.all
        Random(group.seed ^ 0x74616B65).shuffle(self._old)
        self._nodes = Unwatched(group, _RULE)

    def run(self, way: str) -> None:
        """Check that the returning stores never lead, and that no other store is fenced."""
        if any(map(self._group.has_unread_damage, self._old)):
            return
        formers = self._old[: self._group.quorum]
        if way.startswith("bootstrap"):
            self._bootstrap(formers, way.partition(", ")[2])
        else:
            self._move(formers, self._old if way.startswith("all") else formers)
        self._group.operations["majorities fenced"] += 1

    def _bootstrap(self, formers: list[Member], way: str) -> None:
        for old in formers:
            retire(self._group, old, way)
        members, survivor = self._group.all, self._old[-1]
        peers = {member.id: member.config.raft_address for member in members}
        for member in members:
            # Without the flag, no old store starts with a list that lacks several of its members.
            needs_flag = way == "new id" and member in self._old
            flags = {"bootstrap": member is survivor or needs_flag, "force": member is survivor}
            self._nodes.start(member, replace(member.config, dleger_peers=peers), **flags)
        # At once: the first acknowledged message must not precede the record of the stores.
        self._nodes.await_leader(members)
        self._return(formers)
        self._nodes.await_whole(members)

    def _move(self, formers: list[Member], moved: list[Member]) -> None:
        """Copy the stores; later the originals start in their places, as without a mount."""
        originals = {member: deepcopy(member.machine.disk.names) for member in formers}
        for member in self._old:
            member.machine.disk.copies += member in moved
            self._nodes.start(member, member.config)
        self._nodes.await_whole(self._old)
        self._world.run(1 * S)
        copies = {}
        for member in formers:
            self._nodes.end(member)
            disk = member.machine.disk
            copies[member], disk.names, disk.copies = disk.names, originals[member], disk.copies - 1
        self._return(formers)
        for member in formers:
            self._nodes.end(member)
            disk = member.machine.disk
            disk.names, disk.copies = copies[member], disk.copies + 1
            self._nodes.start(member, member.config)
        self._nodes.await_whole(self._old)

    def _return(self, formers: list[Member]) -> None:
        nodes = self._nodes
        for life in ("first", "second"):
            for member in formers:
                nodes.start(member, member.config, may_stop=True)
            leads = self._world.run_until(lambda: bool(nodes.leaders(formers)), 4 * S)
            require(not leads, _RULE, f"a replaced store leads after its {life} start")
            stops = [nodes.stops.get(member) for member in formers]
            require(any(isinstance(s, FencedError) for s in stops), _RULE, f"they stop by {stops}")
