"""Gives a machine the systemd units of its future release, unless the operator edited them."""

import re
from pathlib import Path
from typing import NamedTuple

from ledgermq.deploy import drop_ins, placing, service
from ledgermq.deploy.confs import ETC, INSTALL, home_of
from ledgermq.deploy.service import is_unit_of
from ledgermq.process import loaded

from .installer import PACKAGES_IN


class UnitState(NamedTuple):
    """A unit; `pid` is 0 unless it is active."""

    is_enabled: bool
    pid: int


def state_of(unit: str) -> UnitState:
    """Ask systemd; raises CommandError, because a server in an unknown state may be running."""
    shown = service.require(["systemctl", "show", "-p", "UnitFileState,ActiveState,MainPID", unit])
    found = dict(re.findall(r"(?m)^(\w+)=(.*)$", shown))
    pid = int(found["MainPID"]) if found.get("ActiveState") == "active" else 0
    return UnitState(found.get("UnitFileState") == "enabled", pid)


def differing(shipped: Path) -> tuple[dict[Path, bytes | None], list[Path]]:
    """Return the future content of the units to replace, None to remove one; and the edited ones.

    The only drop-ins among them are those that follow from the configuration files.
    """
    confs = {path.name: path.read_bytes() for path in ETC.glob("[!.]*.conf")}
    wanted = service.unit_files(confs, shipped)
    installed = INSTALL.parent.glob(f"{INSTALL.name}*/{PACKAGES_IN}/ledgermq/units/*")
    ours = {_without_ip(path.read_bytes()) for path in installed}
    old, edited = {}, []
    for path, text in wanted.items():
        present = path.read_bytes() if path.exists() else None
        if present == text:
            continue
        is_ours = present is None or path.name == drop_ins.FILE or _without_ip(present) in ours
        if is_ours and not path.is_symlink():
            old[path] = text
        elif text:
            edited.append(path)
    return old, edited


def _without_ip(unit: bytes) -> bytes:
    return re.sub(rb"(?<=mqaddress ip )\S+", b"", unit)


def update(shipped: Path) -> None:
    """Replace the old units; their servers then count as not current."""
    for path, text in differing(shipped)[0].items():
        for name in (conf.name for conf in ETC.glob("[!.]*.conf")):
            if is_unit_of(path, name):
                loaded.forget(home_of(name))
        if text is None:
            path.unlink()
        else:
            placing.place_unit(path, text)
    service.require(["systemctl", "daemon-reload"])
