"""The options of `init` for further broker groups, data disks and the dashboard."""

import re
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Final

from msgspec.structs import replace

from ledgermq.tooling.errors import BadInputError

from .plan import GROUP, Plan, checked_host, checked_hosts
from .service import HIDDEN

# Such a path needs no quotes in a configuration file, and has no variable.
_PLAIN_PATH: Final = re.compile(r"(/[\w@+-][\w.@+-]*)+/?", re.ASCII)


def with_layout(
    plan: Plan, groups: Sequence[str], data_dirs: Sequence[str], dashboard: str | None
) -> Plan:
    """Return the plan with the options that are given; an empty value removes its setting.

    Raises:
        BadInputError: an option is wrong.
    """
    for text in groups:
        plan = _with_group(plan, text)
    hosts = [each.host for each in plan.all_machines]
    folders = {host: path for host, path in plan.layout.data_dirs.items() if host in {"", *hosts}}
    for text in data_dirs:
        host, _, path = ("", "", text) if text.startswith("/") else text.rpartition("=")
        folders[host and _machine("--data-dir", host, hosts)] = path and _checked_path(path)
    chosen = plan.layout.dashboard if dashboard is None else dashboard
    layout = replace(
        plan.layout,
        data_dirs={host: path for host, path in folders.items() if path},
        dashboard=chosen and _machine("--dashboard", chosen, hosts),
    )
    return replace(plan, layout=layout)


def _with_group(plan: Plan, text: str) -> Plan:
    name, has_hosts, hosts = text.partition("=")
    if name == GROUP or not re.fullmatch(rf"{GROUP[:-2]}[0-9][0-9]", name):
        raise BadInputError(
            f"--group {text!a} names no further broker group. Use RaftNode01 to RaftNode99, alone"
            " or as RaftNode01=HOST,HOST,HOST."
        )
    if has_hosts:
        return plan.with_group(name, checked_hosts(hosts.split(",")) if hosts else [])
    is_known = any(group.name == name for group in plan.groups)
    return plan if is_known else plan.with_group(name, plan.groups[0].hosts)


def _machine(option: str, text: str, hosts: Sequence[str]) -> str:
    if (host := checked_host(text)) not in hosts:
        raise BadInputError(
            f"{host} is no machine of this cluster. Give {option} one of {' '.join(hosts)}."
        )
    return host


def _checked_path(text: str) -> str:
    if not _PLAIN_PATH.fullmatch(text):
        raise BadInputError(
            f"--data-dir {text!a} is no plain absolute path. Name a folder such as /data, without"
            " blanks."
        )
    if any(map((path := PurePosixPath(text)).is_relative_to, HIDDEN)):
        raise BadInputError(f"The services cannot see home folders. Mount {path} elsewhere.")
    return str(path)
