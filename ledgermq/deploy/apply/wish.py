"""Reads and checks the folder of `init`: what the machines should have."""

import hashlib
import hmac
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from ledgermq.base.config.keys import Apply
from ledgermq.base.config.properties import decode, may_be_secret, parse
from ledgermq.base.errors import why_unreadable
from ledgermq.client import profile
from ledgermq.deploy.bundle import CONFS, unpack, values_in
from ledgermq.deploy.confs import (
    BROKER_CONF,
    CA_FILE,
    COPY,
    ETC,
    OPTION_KEYS,
    PROFILE_FILE,
    SERVER_FILE,
    confs,
    kind_of,
)
from ledgermq.deploy.folder import PLAN_FILE, SETTINGS_FOLDER, read_change, read_plan
from ledgermq.deploy.keys import config_class, declared
from ledgermq.deploy.plan import Plan
from ledgermq.deploy.record import Change
from ledgermq.tooling.errors import BadInputError

# One value for all machines, and a restart, cannot change these keys safely.
_REFUSED: Final = {
    Apply.IDENTITY: "belongs to a server's identity",
    Apply.HOST: "belongs to a server's identity",
    Apply.PORT: "is a port",
    Apply.STORE_FOLDER: "is a path of the store (see `ledgermq init --data-dir`)",
    Apply.STORE_FILE: "is a path of the store",
    Apply.PATH: "is a path",
    Apply.FILE_SIZE: "is the size of a store's files",
    Apply.SECRET: "is a secret",
}


@dataclass(frozen=True, slots=True, repr=False)
class Wish:
    """The content of the folder.

    Attributes:
        bundles: the files of each machine, by its host.
        settings: the operator's own keys, by the kind of server.
        copies: the files that the servers' keys name, by their names on the machines.
        dashboard_profile: the path of the dashboard's copy of the operator's profile.
        last_change: the state in which this copy of the folder was applied last.
        digest: a hash of its present state.
    """

    plan: Plan
    bundles: Mapping[str, dict[str, bytes]]
    settings: Mapping[str, Mapping[str, str]]
    copies: Mapping[str, bytes]
    dashboard_profile: str
    last_change: Change
    digest: str


def read_wish(folder: Path) -> Wish:
    """Read the folder; raises CommandError if a file is missing or wrong."""
    if not (plan := read_plan(folder)):
        raise BadInputError(f"{folder} has no {PLAN_FILE}. Name a folder of `ledgermq init`.")
    bundles = {each.host: unpack(folder / each.bundle) for each in plan.all_machines}
    own, copies = folder / SETTINGS_FOLDER, _Copies(plan.inner_password)
    settings = {kind_of(name): dict(_own_keys(own / name, plan, copies)) for name in CONFS}
    _refuse_unread(own, {*CONFS, *copies.sources})
    dashboard_profile = plan.layout.dashboard and copies.add(PROFILE_FILE, _profile_there(folder))
    # The sizes come from the machines, so they are no change of the folder.
    content = (
        msgspec.structs.replace(plan, file_sizes={}),
        settings,
        [files[SERVER_FILE] for files in bundles.values()],
    )
    digest = hashlib.sha256(msgspec.json.encode(content, order="deterministic")).hexdigest()[:12]
    change = read_change(folder)
    return Wish(plan, bundles, settings, copies.files, dashboard_profile, change, digest)


class _Copies:
    """The files for the machines.

    Each name has a hash of the content, so a new content is a new value of a key. It is then
    checked, tried and put back like any other.
    """

    def __init__(self, secret: str) -> None:
        self._secret = secret.encode()  # Every user of a machine can read the names.
        self.files: dict[str, bytes] = {}
        self.sources: set[str] = set()

    def add(self, source: str, data: bytes) -> str:
        """Return the path on the machines."""
        name = f"{source}.{hmac.digest(self._secret, data, 'sha256').hex()[:12]}{COPY}"
        self.files[name] = data
        self.sources.add(source)
        return str(ETC / name)


def _profile_there(folder: Path) -> bytes:
    """Return the operator's profile, for a program on one of the machines."""
    values = profile.read_profile(folder / PROFILE_FILE).values
    there = {key: value for key, value in values.items() if not profile.is_path(key)}
    there["tls.client.trustCertPath"] = str(ETC / CA_FILE)
    return b"".join(b"%b: %b\n" % (k.encode(), msgspec.json.encode(v)) for k, v in there.items())


def _refuse_unread(settings: Path, read: set[str]) -> None:
    """Refuse a file that the operator may believe to apply; editors leave the skipped ones."""
    try:
        paths = sorted(settings.iterdir()) if os.path.lexists(settings) else []
    except OSError as e:
        raise BadInputError(f"Cannot read {settings}: {why_unreadable(e, 'Restore it')}") from e
    for path in paths:
        if not (path.name in read or path.name.startswith((".", "#")) or path.name.endswith("~")):
            raise BadInputError(
                f"No server reads {path}. Write its keys into one of {', '.join(CONFS)}, and move"
                f" it out of {settings}. If it has a bucket's keys, write objectStoreKeyFile="
                f"{path.name} into {BROKER_CONF}."
            )


def _own_keys(path: Path, plan: Plan, copies: _Copies) -> Iterator[tuple[str, str]]:
    if not os.path.lexists(path):
        return
    config, keys = config_class(kind := kind_of(path.name)), declared(kind)
    assert config
    of_init = {*values_in(confs(plan, plan.machines[0])[path.name].encode()), *OPTION_KEYS}
    for each in parse(decode(_read(path)), str(path)):
        found, place = keys.get(each.key), f"{path}:{each.line}"
        key = found.name if found else each.key
        if unknown := config.why_unknown(key):
            raise BadInputError(f"{place}: {unknown.replace(' is ignored', '')}")
        # RocketMQ's other keys have no effect, and so no declaration.
        rule = found.apply if found else Apply.SECRET if may_be_secret(key) else Apply.SET
        if rule in _REFUSED or key in of_init:
            advice = "`init` sets it" if key in of_init else "Edit the file on each machine instead"
            raise BadInputError(
                f"{place}: {key} {_REFUSED.get(rule, 'is a key of `init`')}, so `apply` does not"
                f" take it from here. Remove this line. {advice}."
            )
        value = each.value.strip()
        if rule == Apply.COPIED_FILE and re.fullmatch(r"\w[\w.-]*", value):
            value = copies.add(value, _read(path.with_name(value)))
        elif rule in {Apply.COPIED_FILE, Apply.SHARED_FOLDER} and not value.startswith("/"):
            or_name = f", or the name of a file in {path.parent}" * (rule == Apply.COPIED_FILE)
            raise BadInputError(f"{place}: {key} needs an absolute path on the machines{or_name}.")
        yield key, value


def operator_profile(folder: Path) -> tuple[dict[str, str], dict[str, bytes]]:
    """Return the values of the operator's profile, and the contents of its paths by their keys."""
    values = dict(profile.read_profile(folder / PROFILE_FILE).values)
    return values, {key: _read(Path(path)) for key, path in values.items() if profile.is_path(key)}


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as e:
        raise BadInputError(f"Cannot read {path}: {why_unreadable(e, 'Restore it')}") from e
