"""Changes the machines in an order that keeps the cluster working."""

import time
from collections.abc import Iterator
from functools import partial
from typing import Final

from ledgermq.deploy.bundle import CONFS
from ledgermq.deploy.confs import CA_FILE, DASHBOARD_CONF, NAMESRV_CONF, SERVER_FILE
from ledgermq.deploy.plan import GROUP, RAFT_PORT, Machine
from ledgermq.deploy.service import unit_of
from ledgermq.tooling.command_line import tell
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.waiting import wait_for

from . import installer, on_machine, watch
from .differences import Differences, place_in_group
from .facts import Edit, GroupState, Server
from .fleet import Fleet
from .link import Link, LostError
from .members import Step
from .patience import Patience
from .servers import Service
from .survey import Survey, serving_name_servers, take_survey
from .wish import Wish

_KINDS: Final = ("namesrv", "broker", "proxy", "dashboard")
# Servers look for new certificates once a second.
_RELOAD_S: Final = 2.0
# Until a new leader has registered, the routes have the permissions of the former one.
_REGISTER_S: Final = 1.0
# The limit for what a healthy cluster does at once; all clients may be waiting meanwhile.
_SHORT_S: Final = 20.0
_SMALLEST_GROUP: Final = 3
_STOP_IT: Final = "Stop it yourself, and repeat this command"


class Rollout:
    """One change of a cluster.

    Attributes:
        left: why some servers were left as they are.
    """

    def __init__(self, wish: Wish, fleet: Fleet, watcher: Link, timeout_s: float) -> None:
        self._wish, self._fleet, self._watcher, self._timeout_s = wish, fleet, watcher, timeout_s
        self.short_s = min(timeout_s, _SHORT_S)
        self._loaded: list[str] = []
        self.left: list[str] = []

    def survey(self, *, as_planned: bool = False) -> Survey:
        """Return the present state; see `take_survey`."""
        return take_survey(self._wish, self._fleet, self._watcher, as_planned=as_planned)

    def start_load(self, survey: Survey) -> str:
        """Start the load where it does not run yet; return why messages do not flow, else ""."""
        skipped = {*self._loaded, *(group.name for group in survey.new_groups)}
        if not (groups := {n: state for n, state in survey.groups.items() if n not in skipped}):
            return ""
        problem = "; ".join(each.problem for each in groups.values() if each.problem)
        serving = (m.machine for m in survey.machines if m.machine in self._wish.plan.machines)
        problem = problem or self._watcher.call(
            watch.start_loads, list(groups), [each.name_server for each in serving], self.short_s
        )
        self._loaded += [] if problem else groups
        return problem

    def run(self, first: Survey) -> None:
        """Make the changes that `first` shows.

        Raises:
            CommandError: a server or a change of members has failed.
        """
        self._place_files(first)
        self._stop_dashboards(first)
        self._start_stopped(first)
        if (problem := self.start_load(survey := self.survey())) and self._loaded:
            raise CommandError(f"Messages do not flow in a new broker group: {problem}")
        if survey.steps:
            for step in survey.steps:
                self._change_member(step, survey)
            survey = self.survey()
        self._retire(first)
        # A server of the new release needs those of the kinds before it to have that release.
        self._restart_name_servers(survey)
        self._restart_brokers(survey)
        if self.left and first.is_upgrade:
            return
        self._restart_gateways(survey)
        for link in self._fleet.links.values():
            link.call(on_machine.place, [])
            link.call(on_machine.remove_unused_copies)
            for folder in () if self.left else link.call(installer.remove_old):
                tell(f"Removed {folder} on {link.host}.")

    def roll_back(self, first: Survey) -> None:
        """Restart the servers with the earlier release, in the reverse order of an upgrade.

        Raises:
            CommandError: a server has failed. All machines then link this release again, because
                it reads every store.
        """
        try:
            self._start_stopped(first)
            self.start_load(survey := self.survey())
            self._restart_gateways(survey)
            self._restart_brokers(survey)
            if not self.left:
                self._restart_name_servers(survey)
                for link in self._fleet.links.values():
                    link.call(on_machine.place, [])
        except LostError:
            raise
        except CommandError as e:
            tell(f"{e}\nLinking this release again ...")
            for link in self._fleet.links.values():
                link.call(on_machine.aim_at, None)
                link.call(on_machine.place, [])
            self._start_stopped(self.survey())
            raise CommandError(
                "The rollback has failed, and `apply` without --rollback returns all servers to"
                " this release"
            ) from e

    def _restart_name_servers(self, survey: Survey) -> None:
        for machine, edit in self._restarts(survey, "namesrv"):
            self._restart_name_server(self._service(machine, edit), machine, survey)

    def _restart_brokers(self, survey: Survey) -> None:
        for name in survey.groups:
            self._restart_group(name, survey)
        self.left += [
            f"{self._service(machine, edit)} has no failover. {_STOP_IT}"
            for machine, edit in self._restarts(survey, "broker")
            if not place_in_group(edit)[1]
        ]

    def _restart_gateways(self, survey: Survey) -> None:
        for machine, edit in self._restarts(survey, "proxy", "dashboard"):
            with (service := self._service(machine, edit)).on_trial():
                service.restart()
                service.confirm()

    def _service(self, machine: Differences, edit: Edit) -> Service:
        link = self._fleet.links[machine.machine]
        return Service(link, edit, machine.pid(edit), self._timeout_s)

    @staticmethod
    def _restarts(survey: Survey, *kinds: str) -> Iterator[tuple[Differences, Edit]]:
        for kind in kinds:
            yield from ((each, edit) for each in survey.machines for edit in each.restarts(kind))

    def _look(self, group: str) -> GroupState:
        return self._watcher.call(watch.look, group)

    def _require_flow(self) -> None:
        if problem := self._watcher.call(watch.flow_problem, self.short_s):
            raise CommandError(f"Messages no longer flow: {problem}")

    def _place_files(self, survey: Survey) -> None:
        for name in *self._wish.copies, CA_FILE, SERVER_FILE:
            getting = [each for each in survey.machines if name in each.files]
            for each in getting:
                self._fleet.links[each.machine].call(on_machine.place_file, name, each.files[name])
            if getting:
                tell(f"Installed {name} on {', '.join(each.machine.host for each in getting)}.")
                time.sleep(0 if name in self._wish.copies else _RELOAD_S)
        if not self._loaded and any(each.files for each in survey.machines):
            self._await_leaders(survey)

    def _await_leaders(self, survey: Survey) -> None:
        """Give the running groups time to recover from expired certificates."""
        if all(each.pid(edit) for each in survey.machines for edit in each.edits):
            for name in survey.groups:
                wait_for(partial(self._whole, name), self._timeout_s)

    def _whole(self, group: str) -> GroupState | None:
        state = self._look(group)
        return state if state.leader and not state.troubles else None

    def _stop_dashboards(self, survey: Survey) -> None:
        for each in survey.machines:
            if each.loses_dashboard:
                tell(f"Stopping {unit_of(DASHBOARD_CONF)} on {each.machine.host} ...")
                self._fleet.links[each.machine].call(on_machine.remove_dashboard)

    def _start_stopped(self, survey: Survey) -> None:
        """No majority counts on these servers, and some may only work together."""
        stopped = [pair for pair in self._restarts(survey, *_KINDS) if not pair[0].pid(pair[1])]
        for each in survey.machines:
            if each.new:
                # A server that has its file and is not enabled counts as one that must stay off.
                link = self._fleet.links[each.machine]
                link.call(on_machine.place, [])
                link.call(on_machine.enable, [edit.name for edit in each.new])
                link.call(on_machine.place, each.new)
        services = [self._service(*pair) for pair in stopped]
        for service in services:
            with service.on_trial():
                service.restart()
        if services:
            self._watcher.call(watch.use, serving_name_servers(self._fleet.survey()))
        for service in services:
            with service.on_trial():
                if place_in_group(service.edit)[1]:
                    service.wait(partial(self._trouble_of, service))
                service.confirm()

    def _trouble_of(self, broker: Service) -> tuple[str, int | None]:
        """Return why a broker has not caught up; one without a vote is not waited for."""
        group, node = place_in_group(broker.edit)
        state = self._look(group)
        if not state.leader:
            port = next((g.port(RAFT_PORT) for g in self._wish.plan.groups if g.name == group), 0)
            return (
                f"{state.problem}. The machines must reach each other's port {port or 'for Raft'}",
                None,
            )
        trouble = state.troubles.get(node, "") if node in state.voters else ""
        return trouble and f"{node} {trouble}", state.behind.get(node)

    def _change_member(self, step: Step, survey: Survey) -> None:
        group, new = step.group, step.new
        tell(f"Changing the members of {group.name}: {step} ...")
        add, remove = group.peer(new) if new else None, step.old.node if step.old else None

        def look() -> tuple[str, int | None]:
            pending = self._watcher.call(watch.change_members, group.name, add, remove)
            return pending, self._look(group.name).behind.get(new.node) if new else None

        for each in survey.machines:
            for edit in each.edits:
                if new and each.machine.host == new.host and edit.name == group.conf:
                    self._service(each, edit).wait(look)
                    return
        if wait_for(lambda: not look()[0] or None, self._timeout_s) is None:
            raise CommandError(f"The change '{step}' has not ended: {look()[0]}")

    def _retire(self, first: Survey) -> None:
        """Stop the machines that were members, and not those whose address was a mistake."""
        files = [edit.before or b"" for each in first.machines for edit in each.edits]
        groups = self._wish.plan.groups
        members = self.survey().members if any(group.former for group in groups) else {}
        leaving: dict[str, tuple[Machine, list[str]]] = {}
        for group in (group for group in groups if group.name in members):
            for machine in group.former:
                is_listed = any(machine.name_server.encode() in file for file in files)
                was_member = is_listed or group.peer(machine) in first.members.get(group.name, ())
                if was_member and group.peer(machine) not in members[group.name]:
                    _, names = leaving.setdefault(machine.host, (machine, []))
                    names += [*CONFS, DASHBOARD_CONF] if group.name == GROUP else [group.conf]
        for machine, names in leaving.values():
            self._fleet.retire(machine, names)

    def _restart_name_server(self, service: Service, machine: Differences, survey: Survey) -> None:
        others = (each for each in survey.machines if each is not machine)
        if not any(each.facts.servers.get(NAMESRV_CONF, Server()).pid for each in others):
            self.left.append(f"{service} was not restarted, because no other name server runs")
            return
        address = machine.machine.name_server
        groups = self._watcher.call(watch.routed_groups, address, list(survey.groups))

        def look() -> tuple[str, None]:
            routed = self._watcher.call(watch.routed_groups, address, groups)
            missing = ", ".join(sorted(set(groups) - set(routed)))
            return missing and f"it has no route to {missing}", None

        with service.on_trial():
            service.restart()
            service.wait(look)
            self._require_flow()
            service.confirm()

    def _restart_group(self, group: str, survey: Survey) -> None:
        """Restart its brokers: first one that is in trouble, and the leader last."""
        brokers = {
            place_in_group(edit)[1]: self._service(machine, edit)
            for machine, edit in self._restarts(survey, "broker")
            if place_in_group(edit)[0] == group
        }
        first, is_tried = self._look(group), False
        for node in sorted(brokers, key=lambda n: (n not in first.troubles, n == first.leader)):
            service = brokers[node]
            if obstacle := self._obstacle(group, node):
                self.left.append(f"{service} was not restarted, because {obstacle}")
                return
            with service.on_trial(look := partial(self._trouble_of, service)):
                service.restart()
                service.wait(look)
                self._require_flow()
                if service.edit.changes and self._loaded and not is_tried:
                    if self._look(group).leader != node:
                        self._try_as_leader(group, node)
                    is_tried = True
                service.confirm()

    def _obstacle(self, group: str, node: str) -> str:
        """Wait until all other members have caught up; else return why this one must not stop."""
        patience = Patience(self.short_s)
        while True:
            state = self._look(group)
            if state.leader and len(state.voters) < _SMALLEST_GROUP:
                return f"{group} stops without it. {_STOP_IT}"
            others = [f"{n} {trouble}" for n, trouble in state.troubles.items() if n != node]
            if not (obstacle := state.problem or "; ".join(others)):
                return ""
            if not patience.lasts(behind=sum(state.behind.values())):
                return f"a majority may need it: {obstacle}"

    def _try_as_leader(self, group: str, node: str) -> None:
        """Let the first changed broker lead, because most settings do nothing in a follower."""
        tell(f"Letting {node} lead {group} with its new settings ...")
        try:
            self._watcher.call(watch.hand_over, group, node)
        except LostError:
            raise
        except CommandError as e:
            tell(str(e))
        wait_for(lambda: self._look(group).leader == node or None, self.short_s / 4)
        time.sleep(_REGISTER_S)
        self._require_flow()
