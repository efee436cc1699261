"""Watches the cluster from one of its machines, and runs the load of `drill` there.

So the operator needs no way to the brokers but ssh. An agent has one such watch, in this module.
"""

import os
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.client import profile
from ledgermq.deploy import service
from ledgermq.deploy.drill.group import BrokerGroup, Member
from ledgermq.deploy.drill.measured import TOPIC, MeasuredLoad
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.headers.broker import ChangeMembersRequest
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.load import CHECK_S, own_topic, quiet_clients, remove_left_topics
from ledgermq.tooling.report import drill_verdict
from ledgermq.tooling.report.record import Fault
from ledgermq.tooling.waiting import wait_for

from .facts import GroupState, Report

_FAULT: Final = "apply"
_PROFILE: Final = "profile"
# The lock admits one load with this prefix, while a drill may run at any time.
_TOPIC: Final = f"{TOPIC}-apply"

_held = ExitStack()
_running = _held.enter_context(ExitStack())
_name_servers: list[str] = []
_groups: dict[str, BrokerGroup] = {}
_loads: dict[str, MeasuredLoad] = {}
# The topic of each load whose route was writable at its start.
_writable: dict[str, str] = {}


def begin(values: dict[str, str], files: dict[str, bytes]) -> None:
    """Use the operator's profile; `files` are the contents of its paths, by their keys."""
    quiet_clients()
    folder = Path(_held.enter_context(tempfile.TemporaryDirectory(dir="/run")))
    for key, data in files.items():
        (folder / key).write_bytes(data)
    profile.Profile(folder / _PROFILE, values | {key: str(folder / key) for key in files}).write()
    os.environ[profile.PROFILE_VARIABLE] = str(folder / _PROFILE)


def use(name_servers: list[str]) -> None:
    """Ask these name servers for the broker groups that are not known yet."""
    _name_servers[:] = name_servers


def close() -> None:
    """End the loads, and remove their topics and the profile."""
    _running.close()
    _held.close()


def _group(name: str) -> BrokerGroup:
    if name not in _groups:
        if not _name_servers:
            raise CommandError("No name server runs.")
        _groups[name] = _held.enter_context(BrokerGroup([*_name_servers], name))
    return _groups[name]


def _leader(name: str) -> Member:
    if leader := _group(name).poll().leader:
        return leader
    raise CommandError(f"{name} has no leader")


def look(name: str) -> GroupState:
    """Return the state of a broker group."""
    try:
        poll = (group := _group(name)).poll()
    except LedgerMQError as e:
        return _without_leader(name, [e])
    if not (leader := poll.leader):
        return _without_leader(name, list(poll.errors.values()))
    status = leader.status
    claimed = {node: each.status.members.get(node) for node, each in poll.members.items()}
    return GroupState(
        status.node,
        is_registered=True,
        members={node: claimed.get(node) or at for node, at in status.members.items()},
        voters=sorted({status.node, *status.peers} - {*status.learners}),
        troubles=group.troubles(poll),
        behind={node: status.last_index - index for node, index in status.match_indexes.items()},
    )


def _without_leader(name: str, errors: list[LedgerMQError]) -> GroupState:
    for error in errors:
        if isinstance(error, PeerError) and error.code == ResponseCode.NO_PERMISSION:
            return GroupState(problem=f"{name} says: {error.remark}", is_refused=True)
    cause = f": {errors[0]}" if errors else ""
    return GroupState(
        problem=f"{name} has no leader that responds{cause}", is_registered=name in _groups
    )


def routed_groups(name_server: str, names: list[str]) -> list[str]:
    """Return those of these broker groups whose leader a name server knows."""
    found = []
    for name in names:
        try:
            with BrokerGroup([name_server], name) as group:
                found += [name] * group.is_routed
        except LedgerMQError:
            pass
    return found


def hand_over(name: str, node: str) -> None:
    """Ask the leader to hand its role to this member."""
    _group(name).hand_over(_leader(name), node)


def change_members(name: str, add: str | None, remove: str | None) -> str:
    """Take a step of a change; return what it waits for, else ""."""
    return _group(name).change_members(ChangeMembersRequest(add=add, remove=remove)).pending


def doctor() -> str:
    """Return the findings of the new release's doctor."""
    command = [str(Path(sys.prefix, "bin/mqadmin")), "doctor", "-n", ";".join(_name_servers)]
    env = {profile.PROFILE_VARIABLE: os.environ[profile.PROFILE_VARIABLE]}
    return service.run(command, env=env)[1]


def start_loads(names: list[str], all_name_servers: list[str], timeout_s: float) -> str:
    """Start a load on each of these groups; if messages do not flow, return why, and start none."""
    addresses, topics = ";".join(all_name_servers), {}
    with ExitStack() as started:
        try:
            for cluster in () if _loads else {_group(name).cluster for name in names}:
                with suppress(LedgerMQError):  # A name server may hide its list of topics.
                    remove_left_topics(addresses, _TOPIC, cluster)
            for name in names:
                leader, group = _leader(name), _group(name)
                shape = started.enter_context(own_topic(addresses, _TOPIC, group.cluster, name))
                load = MeasuredLoad(group, leader, ";".join(_name_servers), shape)
                _loads[name], topics[name] = started.enter_context(load), shape.topic
            if not (problem := flow_problem(timeout_s)):
                _writable.update({n: t for n, t in topics.items() if _group(n).is_writable(t)})
                _running.push(started.pop_all())
        except LedgerMQError as e:
            problem = str(e)
    for name in topics:
        _loads[name].record.calm_until_ns = time.monotonic_ns()
        if problem:
            del _loads[name]
    return problem


def flow_problem(timeout_s: float) -> str:
    """Wait until each load has a new message acknowledged and delivered; else return why not."""
    problems = ((name, _problem_of(name, timeout_s)) for name in _loads)
    return next((f"in {name}, {problem}" for name, problem in problems if problem), "")


def _problem_of(name: str, timeout_s: float) -> str:
    """A load names its queue, so only the route shows whether other producers can send."""

    def is_writable() -> bool | None:
        with suppress(LedgerMQError):
            return _group(name).is_writable(_writable[name]) or None
        return None

    if problem := _loads[name].flow_problem(timeout_s):
        return problem
    is_closed = name in _writable and not wait_for(is_writable, timeout_s)
    return "the route is no longer writable, so producers cannot send" if is_closed else ""


def finish(timeout_s: float) -> dict[str, Report]:
    """End the loads, and return their reports by broker group."""
    reports = {}
    for name, load in _loads.items():
        record, found = load.record, load.found
        found.needs_failover = False
        record.faults.append(Fault(_FAULT, record.nodes, record.calm_until_ns, time.monotonic_ns()))
        if problem := _problem_of(name, timeout_s):
            found.problems.append(problem)
        if leader := _group(name).poll().leader:
            found.new_leader, found.new_term = leader.status.node, leader.status.term
        load.finish(timeout_s if problem else CHECK_S)
        reports[name] = Report(
            drill_verdict.lines_of(record, found),
            drill_verdict.verdict(record, found)[1],
            drill_verdict.drill_json(record, found),
        )
    _loads.clear()
    _writable.clear()
    _running.close()
    return reports
