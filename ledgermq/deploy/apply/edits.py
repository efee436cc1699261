"""The future files of a machine, from the folder and from what the machines have. No I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from ledgermq.base.config.keys import Apply
from ledgermq.base.config.properties import decode, may_be_secret, rewrite
from ledgermq.base.file_sizes import FILE_KEYS, file_settings, fitting_file_bytes
from ledgermq.client.profile import PROFILE_VARIABLE
from ledgermq.deploy.bundle import CONFS, values_in
from ledgermq.deploy.confs import (
    ADDRESS_KEYS,
    BROKER_CONF,
    DASHBOARD_CONF,
    ETC,
    METRICS_KEY,
    STORE_KEY,
    confs,
    kind_of,
    store_of,
)
from ledgermq.deploy.folder import SETTINGS_FOLDER
from ledgermq.deploy.keys import names_of
from ledgermq.deploy.plan import Group, Machine, Plan
from ledgermq.deploy.record import Applied, Values
from ledgermq.tooling.errors import CommandError

from .facts import Edit, Facts, Server
from .wish import Wish

PEERS: Final = "dLegerPeers"
NAME_SERVER_KEYS: Final = ("namesrvAddr", "rocketmq.config.namesrvAddr")
_PREFERRED: Final = "preferredLeaderId"


def servers_of(plan: Plan, machine: Machine, facts: Facts) -> dict[str, Server]:
    """Return a machine's future servers. One that the operator has disabled is not among them."""
    wanted = confs(plan, machine)
    known = facts.record.files.keys() - CONFS | set(CONFS if facts.servers.keys() & CONFS else ())
    servers = {name: Server() for name in wanted if name not in known} | facts.servers
    if loses_dashboard(plan, machine, facts):
        servers.pop(DASHBOARD_CONF, None)
    return servers


def loses_dashboard(plan: Plan, machine: Machine, facts: Facts) -> bool:
    """Whether `apply` has set up a dashboard that the folder no longer has on this machine."""
    managed = facts.record.files.get(DASHBOARD_CONF, Applied()).values
    return PROFILE_VARIABLE in managed and machine.host != plan.layout.dashboard


def shown(key: str, value: str | None) -> str:
    """Return a value for the terminal."""
    if value is None:
        return "(no line)"
    return "***" if key == METRICS_KEY or may_be_secret(f"{key}={value}") else value or '""'


def edits_of(
    wish: Wish, machine: Machine, fleet: Mapping[Machine, Facts], members: Mapping[str, list[str]]
) -> list[Edit]:
    """Return an edit for each server of a machine.

    Args:
        members: by broker group, the entries of its present members, if they are known.

    Raises:
        CommandError: somebody has changed a key that would now change again, or a store would move.
    """
    edits, facts, plan = [], fleet[machine], wish.plan
    groups = {group.conf: group for group in plan.groups_at(machine.host)}
    for name, server in servers_of(plan, machine, facts).items():
        before, applied = facts.files.get(name), facts.record.files.get(name, Applied())
        text, group = decode(before or b""), groups.get(name)
        listed = members.get(group.name, []) if group else []
        if before is None and name in confs(plan, machine):
            text, applied = _new_file(plan, machine, name, fleet)
            text = rewrite(text, _identity(group, machine, text, listed)) if group else text
        present, managed = values_in(_encoded(text)), _managed(wish, machine, name, group)
        if before is not None:
            _refuse_drift(f"{machine.host}:{ETC / name}", present, applied, managed)
        wanted = dict.fromkeys(applied.values) | managed | dict(_name_servers(plan, present))
        if group:
            wanted |= _first_sizes(wish, group, fleet) | _store(plan, machine, name, facts)
            peers = sorted(map(group.peer, group.machines))
            # Until its log has the list of members, a broker takes the voters from its file.
            has_list = server.pid and sorted(listed) == peers
            if has_list and not set(peers) <= set(_entries(present.get(PEERS, ""))):
                wanted[PEERS] = ";".join(peers)
        changes = {k: (present.get(k), v) for k, v in wanted.items() if present.get(k) != v}
        if changes and text.lstrip().startswith("{"):
            raise CommandError(
                f"{machine.host}:{ETC / name} is JSON, so `apply` cannot change"
                f" {', '.join(changes)} in it. Write it with lines of key=value."
            )
        after = rewrite(text, {key: new for key, (_, new) in changes.items()}) if changes else text
        future = before if before is not None and not changes else _encoded(after)
        edits.append(Edit(name, before, future, changes, managed))
    return edits


def _store(plan: Plan, machine: Machine, name: str, facts: Facts) -> Values:
    """Return the place of a broker's store, if the folder names a data disk."""
    if not (data_dir := plan.layout.data_dir(machine.host)):
        return {}
    found = facts.stores.get(name)
    if found and not Path(found).is_relative_to(data_dir):
        raise CommandError(
            f"{machine.host} has a store in {found}, and `apply` does not move it to {data_dir}."
            " Give `ledgermq init` the former --data-dir again, or '' if there was none. To change"
            " the disk, replace the machine, and give --data-dir NEW_HOST=PATH."
        )
    return {STORE_KEY: found or str(store_of(name, data_dir))}


def _first_sizes(wish: Wish, group: Group, fleet: Mapping[Machine, Facts]) -> Values:
    """Return the sizes of a new broker group's files. Later machines copy another one's file."""
    disks = [
        facts.disk_bytes // len(wish.plan.groups_at(machine.host))
        for machine, facts in fleet.items()
        if machine.host in group.hosts and group.conf not in {*facts.files, *facts.stores}
    ]
    if len(disks) < len(group.machines) or not all(disks):
        return {}
    file_bytes = fitting_file_bytes(min(disks), wish.settings["broker"].get("maxMessageSize"))
    return dict.fromkeys(FILE_KEYS) | file_settings(file_bytes)


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _entries(value: str) -> list[str]:
    return [entry.strip() for entry in value.split(";") if entry.strip()]


def _managed(wish: Wish, machine: Machine, name: str, group: Group | None) -> Values:
    """Return the operator's own keys, and those of the options that a later `init` was given."""
    plan, kind = wish.plan, kind_of(name)
    if name == DASHBOARD_CONF:
        is_ours = machine.host == plan.layout.dashboard
        return {PROFILE_VARIABLE: wish.dashboard_profile} if is_ours else {}
    of_init = values_in(confs(plan, plan.machines[0])[f"{kind}.conf"].encode())
    chosen = plan.chosen - set(() if group and name == BROKER_CONF else ADDRESS_KEYS)
    values = {key: of_init.get(key) for key in sorted(chosen)} | dict(wish.settings[kind])
    nodes = set(re.split(r"[;,\s]+", values.get(_PREFERRED) or ""))
    if group and name != BROKER_CONF and not nodes <= {each.node for each in group.machines}:
        values.pop(_PREFERRED, None)  # It names nodes of the first group.
    return values


def _refuse_drift(place: str, present: Mapping[str, str], applied: Applied, new: Values) -> None:
    for key, value in applied.values.items():
        found = present.get(key)
        if found not in {value, new.get(key), applied.undo.get(key, value)}:
            raise CommandError(
                f"{place} has {key}={shown(key, found)}, but `apply` has set {shown(key, value)}."
                f" To keep that value, write it into the folder's {SETTINGS_FOLDER}/. Otherwise"
                " undo that change on the machine first."
            )


def _name_servers(plan: Plan, present: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the lists that lack a new machine or name a former one; other entries stay."""
    former = {each.name_server for each in plan.former}
    added = [each.name_server for each in plan.machines if each.is_added or each.replaces]
    for key in NAME_SERVER_KEYS:
        if listed := _entries(present.get(key, "")):
            future = [*dict.fromkeys(each for each in (*listed, *added) if each not in former)]
            if set(future) != set(listed):
                yield key, ";".join(future)


def _new_file(
    plan: Plan, machine: Machine, name: str, fleet: Mapping[Machine, Facts]
) -> tuple[str, Applied]:
    """Return a copy of another machine's file, which has the real passwords and all edits.

    A new broker group gets that of the first group, with its own names, ports and folders.
    """
    fresh, kind = confs(plan, machine)[name], kind_of(name)
    source = name if any(name in facts.files for facts in fleet.values()) else f"{kind}.conf"
    # A machine of a further group may have a broker.conf of a group that was made by hand.
    models = plan.machines if source in CONFS else fleet
    if not (having := [each for each in models if source in fleet.get(each, Facts()).files]):
        return rewrite(fresh, {PEERS: None}), Applied()
    model = max(having, key=lambda each: fleet[each].servers.get(source, Server()).is_current)
    file = fleet[model].files[source]
    host = re.compile(rf"(?<![\w.-]){re.escape(model.host)}(?![\w.-])")
    own: Values = {
        key: host.sub(machine.host, value)
        for key, value in values_in(file).items()
        if host.search(value) and key in names_of(kind, Apply.HOST)
    }
    if source != name:
        rules = Apply.IDENTITY, Apply.PORT, Apply.STORE_FOLDER, Apply.STORE_FILE, Apply.FILE_SIZE
        of_group = *names_of(kind, *rules), *ADDRESS_KEYS, _PREFERRED
        own |= {key: values_in(fresh.encode()).get(key) for key in of_group} | {PEERS: None}
    return rewrite(decode(file), own), fleet[model].record.files.get(source, Applied())


def _identity(group: Group, machine: Machine, text: str, members: Sequence[str]) -> Values:
    """Return the keys that make a new file that of this machine's broker."""
    known = members or _entries(values_in(_encoded(text)).get(PEERS, ""))
    peers = ";".join(sorted({*known, *map(group.peer, group.machines)}))
    return {"brokerIP1": machine.host, "dLegerSelfId": machine.node, PEERS: peers}
