"""Compares the machines and their cluster with the folder; nothing changes."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from ledgermq.deploy.bundle import BrokerConf, values_in
from ledgermq.deploy.confs import BROKER_CONF, NAMESRV_CONF, kind_of
from ledgermq.deploy.plan import GROUP, Machine
from ledgermq.tooling.waiting import wait_for

from . import on_machine, watch
from .differences import Differences, place_in_group
from .edits import edits_of
from .facts import Facts, GroupState, Server
from .fleet import Fleet
from .link import Link
from .members import Step, entries_of, steps_of
from .wish import Wish

# A group may be in an election.
_LEADER_S: Final = 5.0


@dataclass(frozen=True, slots=True, repr=False)
class Survey:
    """The state of a cluster.

    Attributes:
        groups: the broker groups that have a broker on these machines, by their names.
        members: those of `init`'s group, as in dLegerPeers; none if it has no leader.
        steps: the changes of these members.
    """

    machines: list[Differences]
    unreachable: list[Machine]
    groups: dict[str, GroupState]
    members: list[str]
    steps: list[Step]

    @property
    def is_empty(self) -> bool:
        """Whether no machine has joined."""
        return all(each.is_new for each in self.machines)

    @property
    def is_upgrade(self) -> bool:
        """Whether a server runs another installation."""
        return any(s.is_old for each in self.machines for s in each.facts.servers.values())

    @property
    def differs(self) -> bool:
        """Whether there is something to change."""
        return bool(self.steps) or any(each.lines() for each in self.machines)

    @property
    def file_sizes(self) -> dict[str, str] | None:
        """The future sizes of the files of `init`'s group; None if no machine has its broker."""
        edits = (edit for each in self.machines for edit in each.edits if edit.name == BROKER_CONF)
        return next((BrokerConf(values_in(edit.after)).file_sizes for edit in edits), None)

    def by_host(self) -> dict[str, list[str]]:
        """Return the lines of each machine; none if it matches."""
        found = {each.machine.host: each.lines() for each in self.machines}
        return found | {each.host: ["ssh cannot reach it"] for each in self.unreachable}

    def lines(self) -> Iterator[str]:
        """Yield the differences, for the terminal."""
        for host, lines in self.by_host().items():
            yield f"{host}:" if lines else f"{host} matches the folder."
            yield from (f"  {line}" for line in lines)
        yield from (f"Members of {GROUP}: {step}" for step in self.steps)


def take_survey(wish: Wish, fleet: Fleet, watcher: Link, *, as_planned: bool = False) -> Survey:
    """Return the present state.

    Args:
        as_planned: give the files as they will be after the change of members.
    """
    facts = fleet.survey()
    watcher.call(watch.use, serving_name_servers(facts))
    planned = (edit for machine in facts for edit in edits_of(wish, machine, facts, []))
    names = {group for group, node in map(place_in_group, planned) if node}
    runs = any(server.pid for each in facts.values() for server in each.servers.values())
    groups = {name: _group(watcher, name, _LEADER_S * runs) for name in sorted(names)}
    own = groups.get(GROUP, GroupState())
    listed = entries_of(wish.plan, own.members)
    steps = steps_of(wish.plan, listed, own.voters) if listed else []
    machines = []
    for machine, found in facts.items():
        is_member = as_planned and listed and BROKER_CONF in found.files
        future = [each.peer for each in wish.plan.machines] if is_member else listed
        edits = edits_of(wish, machine, facts, future)
        files = wish.bundles[machine.host]
        broker = next((e.after for e in edits if e.name == BROKER_CONF), files[BROKER_CONF])
        certificates = fleet.links[machine].call(
            on_machine.new_certificates, machine.bundle, files, broker
        )
        version = fleet.versions.get(machine, "")
        machines.append(Differences(machine, found, version, edits, certificates))
    return Survey(machines, fleet.unreachable, groups, listed, steps)


def serving_name_servers(facts: Mapping[Machine, Facts]) -> list[str]:
    """Return those that run; a new one has no routes until all brokers know it."""
    running = [m.name_server for m, f in facts.items() if f.servers.get(NAMESRV_CONF, Server()).pid]
    lists = [
        values_in(file).get("namesrvAddr", "")
        for each in facts.values()
        for name, file in each.files.items()
        if name.endswith(".conf") and kind_of(name) == "broker"
    ]
    return [each for each in running if all(each in listed for listed in lists)] or running


def _group(watcher: Link, name: str, timeout_s: float) -> GroupState:
    def settled() -> GroupState | None:
        state = watcher.call(watch.look, name)
        return state if state.leader or state.is_refused else None

    return wait_for(settled, timeout_s) or watcher.call(watch.look, name)
