"""The future files of a machine, from the folder and from what the machines have. No I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ledgermq.base.config.keys import Apply
from ledgermq.base.config.properties import decode, may_be_secret, rewrite
from ledgermq.base.file_sizes import FILE_KEYS, file_settings, fitting_file_bytes
from ledgermq.deploy.bundle import CONFS, values_in
from ledgermq.deploy.confs import ADDRESS_KEYS, BROKER_CONF, ETC, METRICS_KEY, confs, kind_of
from ledgermq.deploy.folder import SETTINGS_FOLDER
from ledgermq.deploy.keys import names_of
from ledgermq.deploy.plan import Machine, Plan
from ledgermq.deploy.record import Applied, Values
from ledgermq.tooling.errors import CommandError

from .facts import Edit, Facts, Server
from .wish import Wish

PEERS: Final = "dLegerPeers"
NAME_SERVER_KEYS: Final = ("namesrvAddr", "rocketmq.config.namesrvAddr")


def servers_of(facts: Facts) -> dict[str, Server]:
    """Return a machine's future servers. One that the operator has disabled is not among them."""
    has_joined = facts.servers.keys() & CONFS
    return facts.servers if has_joined else dict.fromkeys(CONFS, Server()) | facts.servers


def shown(key: str, value: str | None) -> str:
    """Return a value for the terminal."""
    if value is None:
        return "(no line)"
    return "***" if key == METRICS_KEY or may_be_secret(f"{key}={value}") else value or '""'


def edits_of(
    wish: Wish, machine: Machine, fleet: Mapping[Machine, Facts], members: Sequence[str]
) -> list[Edit]:
    """Return an edit for each server of a machine.

    Args:
        members: the entries of the broker group's present members; none if they are unknown.

    Raises:
        CommandError: somebody has changed a key that would now change again.
    """
    edits, facts = [], fleet[machine]
    for name, server in servers_of(facts).items():
        before, applied = facts.files.get(name), facts.record.files.get(name, Applied())
        text = decode(before or b"")
        if before is None and name in CONFS:
            text, applied = _new_file(wish.plan, machine, name, fleet, members)
        present, managed = values_in(_encoded(text)), _managed(wish, machine, name)
        if before is not None:
            _refuse_drift(f"{machine.host}:{ETC / name}", present, applied, managed)
        wanted = dict.fromkeys(applied.values) | managed | dict(_name_servers(wish.plan, present))
        wanted |= _first_sizes(wish, fleet) if name == BROKER_CONF else {}
        peers = sorted(each.peer for each in wish.plan.machines)
        # Until its log has the list of members, a broker takes the voters from its file.
        has_list = name == BROKER_CONF and server.pid and sorted(members) == peers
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


def _first_sizes(wish: Wish, fleet: Mapping[Machine, Facts]) -> Values:
    """Return the sizes of a new broker group's files. Later machines copy another one's file."""
    disks = [facts.disk_bytes or 0 for facts in fleet.values() if BROKER_CONF not in facts.files]
    if len(disks) < len(wish.plan.machines) or not all(disks):
        return {}
    file_bytes = fitting_file_bytes(min(disks), wish.settings["broker"].get("maxMessageSize"))
    return dict.fromkeys(FILE_KEYS) | file_settings(file_bytes)


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _entries(value: str) -> list[str]:
    return [entry.strip() for entry in value.split(";") if entry.strip()]


def _managed(wish: Wish, machine: Machine, name: str) -> Values:
    """Return the operator's own keys, and those of the options that a later `init` was given."""
    kind = kind_of(name)
    if kind not in wish.settings:
        return {}
    of_init = values_in(confs(wish.plan, machine)[f"{kind}.conf"].encode())
    chosen = wish.plan.chosen - set(() if name == BROKER_CONF else ADDRESS_KEYS)
    return {key: of_init.get(key) for key in sorted(chosen)} | dict(wish.settings[kind])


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
    plan: Plan, machine: Machine, name: str, fleet: Mapping[Machine, Facts], members: Sequence[str]
) -> tuple[str, Applied]:
    """Return a copy of another machine's file, which has the real passwords and all edits."""
    having = [each for each, facts in fleet.items() if name in facts.files]
    if not having:
        peers = {PEERS: ";".join(each.peer for each in plan.machines)}
        return rewrite(confs(plan, machine)[name], peers if name == BROKER_CONF else {}), Applied()
    model = max(having, key=lambda each: fleet[each].servers.get(name, Server()).is_current)
    file = fleet[model].files[name]
    values, host = values_in(file), re.compile(rf"(?<![\w.-]){re.escape(model.host)}(?![\w.-])")
    own = {
        key: host.sub(machine.host, value)
        for key, value in values.items()
        if host.search(value) and key in names_of(kind_of(name), Apply.HOST)
    }
    if name == BROKER_CONF:
        listed = {*(members or _entries(values.get(PEERS, ""))), *(m.peer for m in plan.machines)}
        own |= {"brokerIP1": machine.host, "dLegerSelfId": machine.node}
        own[PEERS] = ";".join(sorted(listed))
    return rewrite(decode(file), own), fleet[model].record.files.get(name, Applied())
