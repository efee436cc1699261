"""Reads and checks the folder of `init`: what the machines should have."""

import hashlib
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from ledgermq.base.config.keys import fields_of, keys_of
from ledgermq.base.config.properties import decode, may_be_secret, parse
from ledgermq.base.errors import why_unreadable
from ledgermq.client import profile
from ledgermq.deploy.bundle import CONFS, unpack, values_in
from ledgermq.deploy.confs import (
    BROKER_CONF,
    NAMESRV_CONF,
    OPTION_KEYS,
    PROFILE_FILE,
    PROXY_CONF,
    SERVER_FILE,
    confs,
    kind_of,
)
from ledgermq.deploy.folder import PLAN_FILE, SETTINGS_FOLDER, read_change, read_plan
from ledgermq.deploy.plan import Plan
from ledgermq.deploy.record import Change
from ledgermq.process.configuration import ServerConfig
from ledgermq.tooling.errors import BadInputError

# One value for all machines, and a restart, cannot change these keys safely.
_REFUSED: Final = {
    "belongs to a server's identity": (
        r"^(broker(ClusterName|Name|Id|Role|IP\d)|rocketMQClusterName|dLeger(Group|Peers|SelfId)"
        r"|enableDLegerCommitLog|bindAddress|metricsPromExporterHost|remotingAccessAddr)$"
    ),
    "is a port": r"Ports?$",
    "is a path": r"Path|[fF]ile$|Dir$|^storeCheckpoint$",
    "is the size of a store's files": r"^(mapp?edFileSize|maxHashSlotNum|maxIndexNum)",
}


@dataclass(frozen=True, slots=True, repr=False)
class Wish:
    """The content of the folder.

    Attributes:
        bundles: the files of each machine, by its host.
        settings: the operator's own keys, by the kind of server.
        last_change: the state in which this copy of the folder was applied last.
        digest: a hash of its present state.
    """

    plan: Plan
    bundles: Mapping[str, dict[str, bytes]]
    settings: Mapping[str, Mapping[str, str]]
    last_change: Change
    digest: str


def read_wish(folder: Path) -> Wish:
    """Read the folder; raises CommandError if a file is missing or wrong."""
    if not (plan := read_plan(folder)):
        raise BadInputError(f"{folder} has no {PLAN_FILE}. Name a folder of `ledgermq init`.")
    _refuse_unread(folder / SETTINGS_FOLDER)
    bundles = {each.host: unpack(folder / each.bundle) for each in plan.machines}
    settings = {
        kind_of(name): dict(_own_keys(folder / SETTINGS_FOLDER / name, plan)) for name in CONFS
    }
    # The sizes come from the machines, so they are no change of the folder.
    content = (
        msgspec.structs.replace(plan, file_sizes={}),
        settings,
        [files[SERVER_FILE] for files in bundles.values()],
    )
    digest = hashlib.sha256(msgspec.json.encode(content, order="deterministic")).hexdigest()[:12]
    return Wish(plan, bundles, settings, read_change(folder), digest)


def _refuse_unread(settings: Path) -> None:
    """Refuse a file that the operator may believe to apply; editors leave the skipped ones."""
    try:
        paths = sorted(settings.iterdir()) if os.path.lexists(settings) else []
    except OSError as e:
        raise BadInputError(f"Cannot read {settings}: {why_unreadable(e, 'Restore it')}") from e
    for path in paths:
        if not (path.name in CONFS or path.name.startswith((".", "#")) or path.name.endswith("~")):
            raise BadInputError(
                f"No server reads {path}. Write its keys into one of {', '.join(CONFS)}, and move"
                f" it out of {settings}."
            )


def _own_keys(path: Path, plan: Plan) -> Iterator[tuple[str, str]]:
    if not os.path.lexists(path):
        return
    config = _config_class(path.name)
    names = {alias: keys_of(config)[field].name for alias, field in fields_of(config).items()}
    of_init = {*values_in(confs(plan, plan.machines[0])[path.name].encode()), *OPTION_KEYS}
    for each in parse(decode(_read(path)), str(path)):
        key, place = names.get(each.key, each.key), f"{path}:{each.line}"
        if unknown := config.why_unknown(key):
            raise BadInputError(f"{place}: {unknown.replace(' is ignored', '')}")
        reasons = [reason for reason, pattern in _REFUSED.items() if re.search(pattern, key)]
        reasons += ["is a secret"] * may_be_secret(key) + ["is set by `init`"] * (key in of_init)
        if reasons:
            raise BadInputError(
                f"{place}: {key} {reasons[0]}, so `apply` does not set it. Remove this line. Use"
                " an option of `init`, or edit the file on each machine."
            )
        yield key, each.value.strip()


def _config_class(name: str) -> type[ServerConfig]:
    # The other commands of `ledgermq` must start without these modules.
    from ledgermq.broker.config.fields import BrokerConfig  # noqa: PLC0415
    from ledgermq.namesrv.config import NamesrvConfig  # noqa: PLC0415
    from ledgermq.proxy.config import ProxyConfig  # noqa: PLC0415

    classes: dict[str, type[ServerConfig]] = {
        BROKER_CONF: BrokerConfig, NAMESRV_CONF: NamesrvConfig, PROXY_CONF: ProxyConfig,
    }  # fmt: skip
    return classes[name]


def operator_profile(folder: Path) -> tuple[dict[str, str], dict[str, bytes]]:
    """Return the values of the operator's profile, and the contents of its paths by their keys."""
    values = dict(profile.read_profile(folder / PROFILE_FILE).values)
    return values, {key: _read(Path(path)) for key, path in values.items() if profile.is_path(key)}


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as e:
        raise BadInputError(f"Cannot read {path}: {why_unreadable(e, 'Restore it')}") from e
