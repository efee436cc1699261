"""The steps that `ledgermq init` prints."""

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from ledgermq.client import profile
from ledgermq.tooling.command_line import program

from .confs import CA_FILE, ETC, INSTALL, PROFILE_FILE, PROXY_CONF, SCRAPE_FILE
from .plan import CLUSTER, GROUP, Machine, Plan
from .service import UNITS

_JOIN: Final = f"sudo {INSTALL}/bin/ledgermq join"
_WAIT: Final = f"  sudo sh -c 'until {INSTALL}/bin/ledgermq ready; do sleep 1; done'"


def next_steps(
    folder: Path, plan: Plan, before: Plan | None, profiles: Sequence[str]
) -> Iterator[str]:
    """Yield the lines; `profiles` have got new addresses."""
    use_profile = f"  export {profile.PROFILE_VARIABLE}={_quoted(folder.absolute() / PROFILE_FILE)}"
    new = plan.machines[-1]
    if plan.keeps_certificates and (before is None or new in before.machines):
        yield from _new_authority(folder, plan)
        return
    if before is None:
        yield "\n1. Install ledgermq on each machine, copy its bundle there, and join:"
        yield from _joins(folder, plan.machines)
        yield "2. Then test a failover, and create a user for each program:"
        yield use_profile
        yield f"  {program('ledgermq')} drill"
        yield f"  {program('mqadmin')} createProfile -u shop -t Orders -g stock"
        yield f"3. Prometheus reads the metrics with {folder / SCRAPE_FILE}."
        return
    if new not in before.machines:
        yield from _replacement(folder, plan, plan.former[-1], use_profile)
    else:
        yield "\nTo renew the certificates, copy each bundle and join again. No server restarts:"
        yield from _joins(folder, plan.machines)
    if profiles:
        yield f"These profiles have the new addresses; copy them again: {', '.join(profiles)}."
    if plan.metrics_token and not before.metrics_token:
        yield f"To close the metrics, first give Prometheus {folder / SCRAPE_FILE}."
        hosts = ", ".join(each.host for each in plan.machines)
        yield f"After the joins, on {hosts}, one after the other:"
        yield f"  sudo systemctl restart {' '.join(UNITS.values())}"
        yield _WAIT
    if (plan.group_address, plan.allows_plain) != (before.group_address, before.allows_plain):
        yield (
            "A machine that has joined keeps its configuration. For the new options, `join` names"
            " the keys that you must change there."
        )


def _new_authority(folder: Path, plan: Plan) -> Iterator[str]:
    yield f"\nIf the operator's password was changed, write it into {folder / PROFILE_FILE}."
    yield "1. Join each machine. It then trusts the new CA too, and keeps its certificate:"
    yield from _joins(folder, plan.machines)
    yield f"2. Give every client {folder / CA_FILE}, which has the old CA and the new one."
    yield "3. Only then renew the certificates, before the present ones expire:"
    yield f"  {program('ledgermq')} init {_quoted(folder)} --new-certificates"


def _replacement(folder: Path, plan: Plan, old: Machine, use_profile: str) -> Iterator[str]:
    new, mqadmin, servers = plan.machines[-1], program("mqadmin"), _quoted(plan.name_servers)
    yield f"\n{new.host} replaces {old.host}. The new namesrvAddr is {plan.name_servers}"
    yield "1. Install ledgermq on the new machine, copy its bundle there, and join:"
    yield from _joins(folder, [new])
    yield "2. Replace the member, and give the brokers the new name server:"
    yield use_profile
    yield f"  {mqadmin} replacePeer -b {GROUP} -i {old.node} -p {_quoted(new.peer)}"
    yield f"  {mqadmin} updateBrokerConfig -c {CLUSTER} -a true -k namesrvAddr -v {servers}"
    yield f"3. On {old.host}, if it still runs:"
    yield f"  sudo systemctl disable --now {' '.join(UNITS.values())}"
    yield f"4. On {' and '.join(each.host for each in plan.machines[:-1])}, one after the other:"
    edit = _quoted(f"s/^namesrvAddr=.*/namesrvAddr={plan.name_servers}/")
    yield f"  sudo sed -i {edit} {ETC / PROXY_CONF}"
    yield f"  sudo systemctl restart {UNITS[PROXY_CONF]}"
    yield _WAIT
    yield "5. Give your programs the new addresses at their next restart."


def _joins(folder: Path, machines: Sequence[Machine]) -> Iterator[str]:
    for machine in machines:
        bundle, host = folder / machine.bundle, machine.host
        target = _quoted(f"[{host}]:") if ":" in host else f"{host}:"
        yield f"  scp {_quoted(bundle)} {target} && ssh -t {host} {_JOIN} {bundle.name}"


def _quoted(word: str | Path) -> str:
    return shlex.quote(str(word))
