"""Compares the machines and their cluster with the folder; nothing changes."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from ledgermq.deploy.bundle import CONFS, BrokerConf, values_in
from ledgermq.deploy.confs import BROKER_CONF, ETC, NAMESRV_CONF, kind_of
from ledgermq.deploy.plan import Group, Machine
from ledgermq.deploy.record import Applied
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.waiting import wait_for

from . import on_machine, watch
from .differences import Differences, place_in_group
from .edits import edits_of, loses_dashboard
from .facts import Edit, Facts, GroupState, Server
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
        members: those of each group of the folder that has a leader, as in dLegerPeers.
        steps: the changes of these members.
        new_groups: the groups of the folder for which no machine has a file yet.
    """

    machines: list[Differences]
    unreachable: list[Machine]
    groups: dict[str, GroupState]
    members: dict[str, list[str]]
    steps: list[Step]
    new_groups: list[Group]

    @property
    def is_empty(self) -> bool:
        """Whether no machine has joined."""
        return not any(each.facts.servers.keys() & CONFS for each in self.machines)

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
        yield from (f"Members of {step.group.name}: {step}" for step in self.steps)


def take_survey(wish: Wish, fleet: Fleet, watcher: Link, *, as_planned: bool = False) -> Survey:
    """Return the present state.

    Args:
        as_planned: give the files as they will be after the change of members.
    """
    facts, plan = fleet.survey(), wish.plan
    watcher.call(watch.use, serving_name_servers(facts))
    if fleet.earlier:
        return _for_rollback(fleet, watcher, facts)
    planned = [edit for machine in facts for edit in edits_of(wish, machine, facts, {})]
    new = [g for g in plan.groups if not any(g.conf in each.files for each in facts.values())]
    groups = _groups(watcher, facts, planned, [group.name for group in new])
    members, steps = {}, []
    for group in plan.groups:
        state = groups.get(group.name, GroupState())
        if group in new and group in plan.layout.groups:
            _refuse_twin(group, state, planned)
        if state.leader:
            members[group.name] = entries_of(group, state.members)
            steps += steps_of(group, members[group.name], state.voters)
    machines = []
    for machine, found in facts.items():
        future = members | {
            group.name: list(map(group.peer, group.machines))
            for group in plan.groups
            if as_planned and group.name in members and group.conf in found.files
        }
        edits = edits_of(wish, machine, facts, future)
        files = _certificates(wish, machine, edits, fleet.links[machine]) | {
            name: data
            for name, data in wish.copies.items()
            if name not in found.files and any(bytes(ETC / name) in edit.after for edit in edits)
        }
        version, loses = fleet.versions.get(machine, ""), loses_dashboard(plan, machine, found)
        machines.append(Differences(machine, found, version, edits, files, loses))
    return Survey(machines, fleet.unreachable, groups, members, steps, new)


def _for_rollback(fleet: Fleet, watcher: Link, facts: Mapping[Machine, Facts]) -> Survey:
    """A rollback changes only the release, whatever else the folder asks for."""
    machines = []
    for machine, found in facts.items():
        files = ((name, found.files[name]) for name in found.servers if name in found.files)
        edits = [
            Edit(name, file, file, {}, found.record.files.get(name, Applied()).values)
            for name, file in files
        ]
        version, future = fleet.versions.get(machine, ""), fleet.earlier[machine.host].version
        machines.append(Differences(machine, found, version, edits, {}, future_version=future))
    groups = _groups(watcher, facts, [edit for each in machines for edit in each.edits], [])
    return Survey(machines, fleet.unreachable, groups, {}, [], [])


def _groups(
    watcher: Link, facts: Mapping[Machine, Facts], edits: list[Edit], new: list[str]
) -> dict[str, GroupState]:
    runs = any(server.pid for each in facts.values() for server in each.servers.values())
    names = sorted({group for group, node in map(place_in_group, edits) if node})
    return {name: _group(watcher, name, _LEADER_S * (runs and name not in new)) for name in names}


def _refuse_twin(group: Group, state: GroupState, edits: list[Edit]) -> None:
    """Refuse a new broker group that would take the routes of one that was made by hand."""
    others = (edit for edit in edits if edit.name != group.conf)
    if state.is_registered or any(place_in_group(edit)[0] == group.name for edit in others):
        raise CommandError(
            f"The cluster has a broker group {group.name} that this folder has not made, and it"
            f" stays as it is. Give `ledgermq init` --group {group.name}= to take that name out of"
            " the folder. For a further group, choose another name."
        )


def _certificates(wish: Wish, machine: Machine, edits: list[Edit], link: Link) -> dict[str, bytes]:
    files, name = wish.bundles[machine.host], wish.plan.groups_at(machine.host)[0].conf
    broker = next((edit.after for edit in edits if edit.name == name), files[BROKER_CONF])
    return link.call(on_machine.new_certificates, machine.bundle, files, name, broker)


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
