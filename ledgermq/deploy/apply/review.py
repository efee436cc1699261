"""What the operator must know before a change, and what forbids it. No I/O."""

import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from ledgermq.deploy.bundle import BrokerConf, values_in
from ledgermq.deploy.confs import (
    BROKER_CONF,
    DASHBOARD_CONF,
    METRICS_KEY,
    OPTION_KEYS,
    PROFILE_FILE,
    SCRAPE_FILE,
)
from ledgermq.deploy.folder import CHANGE_FILE
from ledgermq.deploy.record import Change
from ledgermq.deploy.service import unit_of
from ledgermq.tooling.errors import CommandError

from .differences import Differences, place_in_group
from .survey import Survey
from .wish import Wish


def refuse_older(folder: Path, wish: Wish, changes: dict[str, Change]) -> None:
    """Refuse a copy of the folder that lacks the last change of one of these hosts."""
    last = wish.last_change
    for host, change in sorted(changes.items(), key=lambda pair: -pair[1].number):
        if change.number >= last.number and change.digest not in {wish.digest, last.digest, ""}:
            raise CommandError(
                f"{folder} is older than the last change of {host}, which came from another copy."
                " Make your change in that copy. If it is lost, accept this one, and read the"
                f" differences with care: echo {change.number} {change.digest}"
                f" >{shlex.quote(str(folder / CHANGE_FILE))}"
            )


def refuse_obstacles(folder: Path, survey: Survey) -> None:
    """Refuse a change that could only be made in part."""
    for state in survey.groups.values():
        if state.is_refused:
            raise CommandError(
                f"The cluster refuses {folder / PROFILE_FILE}. {state.problem}\nWrite the"
                " operator's present password into it."
            )
    coming = [step.new.host for step in survey.steps if step.new]
    coming += [host for group in survey.new_groups for host in group.hosts]
    for machine in survey.unreachable:
        if survey.is_empty or machine.host in coming:
            raise CommandError(
                f"ssh cannot reach the new machine {machine.host}. If that address is wrong, give"
                " `ledgermq init` the right ones."
            )


def refuse_lost_dashboard(machine: Differences, extras: list[str]) -> None:
    """Refuse a rollback to an installation that cannot run a machine's dashboard."""
    if DASHBOARD_CONF in machine.facts.servers and "dashboard" not in extras:
        raise CommandError(
            f"The earlier installation on {machine.machine.host} lacks the extra dashboard. Run"
            f" this there first: systemctl disable --now {unit_of(DASHBOARD_CONF)}"
        )


def notes(wish: Wish, survey: Survey) -> Iterator[str]:
    """Yield what can cut off clients, and what stays as it is; a note may repeat."""
    for each in survey.machines:
        yield from each.warnings()
        host = each.machine.host
        for unit in each.facts.edited_units:
            yield f"{unit} on {host} was edited, so it stays. Compare it with that of this release."
        for edit in each.edits:
            if edit.name == BROKER_CONF:
                yield from _kept(values_in(wish.bundles[host][edit.name]), values_in(edit.after))
            group, node = place_in_group(edit)
            if node and all(group != own.name for own in wish.plan.groups):
                yield from _other_group(wish, group, BrokerConf(values_in(edit.after)), survey)
    for name, state in survey.groups.items() if not survey.is_empty else ():
        yield from (f"In {name}, {node} {trouble}." for node, trouble in state.troubles.items())


def _kept(ours: Mapping[str, str], future: Mapping[str, str]) -> Iterator[str]:
    """Yield notes about the keys in which a broker will still differ from the folder."""
    differing = [key for key in OPTION_KEYS if ours.get(key) != future.get(key)]
    if kept := [key for key in differing if key != METRICS_KEY]:
        yield (
            f"The machines keep their own {', '.join(kept)}. To set the folder's, give"
            " `ledgermq init` that option again."
        )
    if METRICS_KEY not in ours:
        yield "The folder has no token for the metrics. `ledgermq init FOLDER` adds one."
    elif METRICS_KEY in differing:
        yield (
            f"The machines do not have the folder's {METRICS_KEY}. To use it, copy it from"
            f" {SCRAPE_FILE} into their files."
        )


def _other_group(wish: Wish, group: str, broker: BrokerConf, survey: Survey) -> Iterator[str]:
    former = {each.host for each in wish.plan.former}
    for node, host in broker.hosts.items():
        if host in former and node in survey.groups[group].voters:
            yield (
                f"{group} also has a member on {host}. Start a broker for it on the new machine, as"
                f" docs/by-hand.md shows, and run: mqadmin replacePeer -b {group}"
                f" -i {node} -p ID-HOST:PORT"
            )
