"""An operator who changes the members of the running group, and does what its nodes ask for."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from ledgermq.base.errors import PeerError
from ledgermq.broker.group.member_changes import MemberChanges
from tests.sim.invariants import require
from tests.sim.world import MS

from .faults_disk import give_empty_disk
from .run_settings import changes_members

if TYPE_CHECKING:
    from .group import Group
    from .member import Member


class Operator:
    """Removes members and adds them again; repeats each request until it is complete."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = Random(group.seed ^ 0x6F70)
        self._victim: Member | None = None
        self._removes = True
        self._stopped = False
        # The members that it has removed at some time.
        self._removed: list[Member] = []

    @property
    def _peers(self) -> dict[str, tuple[str, int]]:
        return {member.id: member.config.raft_address for member in self._group.all}

    def grow(self, wait_for: Callable[[Callable[[], bool]], None]) -> None:
        """Start one node, and add the others; each gets the dLegerPeers of its first day."""
        group = self._group
        for count, member in enumerate(group.all, 1):
            peers = dict(list(self._peers.items())[:count])
            member.config = replace(member.config, dleger_peers=peers)
            member.start()
            wait_for(lambda name=member.name: group.leader() is not None and self._is_added(name))

    def _is_added(self, name: str) -> bool:
        self._group.world.run(100 * MS)
        leader = self._group.leader()
        return leader is not None and leader.call(self._request, leader, name, False) == ""

    def start(self) -> None:
        """Start to watch the group, and in some runs to change its members."""
        self._stopped = not changes_members(self._group.seed)
        self._later()

    def stop(self) -> None:
        """Only complete the group."""
        self._stopped, self._removes = True, False

    def _later(self) -> None:
        self._group.world.schedule(self._rng.randint(50, 800) * MS, self._ask)

    def _ask(self) -> None:
        leader = self._group.leader()
        if leader is not None:
            self._empty_left_out_store([leader])
            leader.call(self._advance, leader)
        else:
            self._empty_left_out_store([m for m in self._group.all if m.running and m.replica])
            self._bootstrap_if_asked()
        self._later()

    def _empty_left_out_store(self, others: list[Member]) -> None:
        """Follow the advice for a removed node whose group has replaced all other stores since."""
        for member in self._removed:
            if member.running and any(_is_left_out(member, other) for other in others):
                give_empty_disk(self._group, member)

    def _advance(self, leader: Member) -> None:
        group = self._group
        if self._victim is None:
            if self._stopped or not all(m.whole and not m.hidden_damage for m in group.all):
                return
            self._victim, self._removes = self._rng.choice(group.all), True
            self._removed.append(self._victim)
        if self._request(leader, self._victim.name, self._removes):
            return
        if not self._removes:
            self._victim = None
            group.operations["members removed and added"] += 1
        self._removes = False

    def _request(self, leader: Member, name: str, removes: bool) -> str:
        """Ask for the next step, as `mqadmin` does; return what is pending."""
        assert leader.replica is not None
        node = leader.replica.node
        if not node.leads_surely:
            return "held"  # by the broker's gate: see `Where.LEADER`
        added = {} if removes else {name: self._peers[name]}
        try:
            pending, members = MemberChanges(node).advance(added, name if removes else None)
        except PeerError as e:
            named = e.remark.partition("into the file of ")[2]
            for member in (m for m in self._group.all if m.name in named):
                self._group.world.schedule(0, lambda member=member: self._give_all_peers(member))
            return e.remark
        self._group.tell("operator", f"* {name}: {pending or members}")
        return pending

    def _give_all_peers(self, member: Member) -> None:
        if member.config.dleger_peers != self._peers:
            member.config = replace(member.config, dleger_peers=self._peers)
            member.end()
            member.start()

    def free_needed_disk(self) -> bool:
        """Follow the advice of a full follower that the group needs; False: there is none.

        Only two causes excuse it: other files, and a log that has outgrown its disk while it was no
        member. And only a group in which another node has lost entries needs it.
        """
        group = self._group
        longest = max(m.machine.disk.volume_used() for m in group.all)
        small = [m for m in self._removed if m.disk_bytes < longest]
        full = [m for m in group.all if m.running and (m.other_bytes or m in small)]
        full = [m for m in full if m in small or m.disk_bytes - m.other_bytes < 2 * longest]
        if not full or all(m.whole for m in group.all if m not in full):
            return False
        for member in full:
            gauge = member.replica.gauge  # `doctor` shows both texts
            advice = f"{gauge.refusal()}; {gauge.status.failed_append}".lower()
            require("free some" in advice, "errors_name_a_repair", f"{member.name}: {advice}")
            if member in small:
                member.disk_bytes = 2 * longest
            member.add_other_files(0)
        group.operations["disks freed for an admission"] += 1
        return True

    def _bootstrap_if_asked(self) -> None:
        """Follow the advice of a node, which may ask only if more than a minority is harmed."""
        group = self._group
        for member in group.all:
            if not asks_for_bootstrap(member) or (core := member.replica.log.core).bootstraps:
                continue
            longer = [m for m in group.all if _log_end(m) > _log_end(member)]
            if any(m.id not in core.group[1] and not _is_learner(m) for m in longer):
                continue  # it would refuse the flag once the operator has started the others
            harmed = sum(not other.whole for other in group.all)
            is_due = harmed >= len(core.group[0]) / 2
            if not is_due and any(m.running and m.id in core.group[0] for m in group.formers):
                continue  # it may have reached a former machine instead of the member with that id
            require(is_due, "operator_is_needed", f"{member.name} asks, with {harmed} harmed")
            # The refusal names a learner with a longer log: the flag makes it a voter.
            longest = max([member, *longer], key=_log_end)
            if not longest.alive or (longest.running and longest.replica.log.core.bootstraps):
                continue  # only a start shows what a crash has left of a log
            group.tell("operator", f"* restarts {longest.name} with --bootstrap")
            group.operations["bootstraps"] += 1
            for other in group.all:
                self._give_all_peers(other)
            longest.end()
            longest.start(bootstrap=True, set_aside=True)
            return


def asks_for_bootstrap(member: Member) -> bool:
    """Return whether the node logs the advice to start it with --bootstrap."""
    if not member.running or member.replica is None:
        return False
    return member.replica.log.core.needs_operator and not member.replica.log.members.is_outdated


def _is_left_out(member: Member, other: Member) -> bool:
    own, others = member.replica.log.core.greeting, other.replica.log.core.greeting
    is_listed = member.id in other.replica.log.members.now and own.version < others.version
    return is_listed and own.is_named and own.stores.isdisjoint(others.stores)


def _is_learner(member: Member) -> bool:
    return member.running and member.id in member.replica.log.core.group[1]


def _log_end(member: Member) -> tuple[int, int]:
    held = member.witness.held
    last = held.at(held.end)
    return (last.term if last is not None else -1, held.end)
