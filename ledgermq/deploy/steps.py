"""The steps that `ledgermq init` prints."""

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from ledgermq.client import profile
from ledgermq.tooling.command_line import program

from .confs import CA_FILE, PROFILE_FILE, SCRAPE_FILE, scrape_configuration
from .plan import GROUP, Machine, Plan


def next_steps(
    folder: Path, plan: Plan, before: Plan | None, profiles: Sequence[str]
) -> Iterator[str]:
    """Yield the lines; `profiles` have got new addresses."""
    apply = f"  {program('ledgermq')} apply {_quoted(folder)}"
    new = [each for each in plan.machines if before and each not in before.machines]
    if plan.keeps_certificates and not new and (not before or before.layout == plan.layout):
        yield f"\nIf the operator's password was changed, write it into {folder / PROFILE_FILE}."
        yield "1. Let the machines trust the new CA too; they keep their certificates:"
        yield apply
        yield f"2. Give every client {folder / CA_FILE}, which has the old CA and the new one."
        yield "3. Only then renew the certificates, before the present ones expire:"
        yield f"  {program('ledgermq')} init {_quoted(folder)} --new-certificates"
    elif before is None:
        yield "\n1. Install the cluster over ssh:"
        yield apply
        yield "2. Then test a failover, and create a user for each program:"
        yield f"  export {profile.PROFILE_VARIABLE}={_quoted(folder.absolute() / PROFILE_FILE)}"
        yield f"  {program('ledgermq')} drill"
        yield f"  {program('mqadmin')} createProfile -u shop -t Orders -g stock"
        yield f"3. Prometheus reads the metrics with {folder / SCRAPE_FILE}."
    else:
        yield "\nMake the machines match the folder:"
        yield apply
        for machine in new:
            yield from _by_hand(plan, machine)
        if scrape_configuration(plan) != scrape_configuration(before):
            yield f"Then give Prometheus the new {folder / SCRAPE_FILE}, or it will miss servers."
        if profiles:
            yield f"Then copy these profiles again, for their new addresses: {', '.join(profiles)}."


def _by_hand(plan: Plan, new: Machine) -> Iterator[str]:
    """Yield the change of members for an operator who runs `join` without `apply`."""
    former = {each.peer: each for each in plan.former}
    old = former.get(new.replaces)
    change = f"replacePeer -b {GROUP} -i {old.node}" if old else f"addPeer -b {GROUP}"
    yield f"Without apply, join {new.bundle}, and run: mqadmin {change} -p {_quoted(new.peer)}"
    if old and (earlier := former.get(old.replaces)):
        yield f"If {old.host} has never become a member, the one to replace is {earlier.node}."


def _quoted(word: str | Path) -> str:
    return shlex.quote(str(word))
