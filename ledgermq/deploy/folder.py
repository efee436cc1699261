"""The files in the folder of `init` that both `init` and `apply` use."""

import os
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgermq.base.config.properties import decode, rewrite
from ledgermq.base.file_sizes import FILE_KEYS
from ledgermq.base.flush import write_durably
from ledgermq.tooling.errors import CommandError

from .bundle import CONFS, pack, unpack
from .confs import BROKER_CONF, OPTION_KEYS
from .plan import VERSION, VERSION_WITH_LAYOUT, Layout, Plan
from .record import Applied, Change, Record

PLAN_FILE: Final = "cluster.json"
# The state in which this copy of the folder was applied last.
CHANGE_FILE: Final = "last-change"
# It has the operator's own keys, in one file for each kind of server.
SETTINGS_FOLDER: Final = "settings"
_FIRST_LINES: Final = "# Your own keys for each mq{}, as key=value. `ledgermq apply` sets them.\n"


def read_plan(folder: Path) -> Plan | None:
    """Return the plan, or None if the folder has none.

    Raises:
        CommandError: it cannot be used.
    """
    path = folder / PLAN_FILE
    try:
        plan = msgspec.json.decode(path.read_bytes(), type=Plan)
    except FileNotFoundError:
        return None
    except OSError as e:
        raise CommandError(f"Cannot read {path}: {e.strerror}.") from e
    except msgspec.DecodeError as e:
        raise CommandError(f"{path} is damaged: {e}. Restore it from your backup.") from e
    if plan.version > VERSION_WITH_LAYOUT:
        raise CommandError(f"A newer ledgermq has written {path}. Use that version.")
    return replace(plan, version=VERSION)


def _write_settings(folder: Path) -> None:
    (folder / SETTINGS_FOLDER).mkdir(0o700, exist_ok=True)
    for name in CONFS:
        if not os.path.lexists(path := folder / SETTINGS_FOLDER / name):
            write_durably(path, _FIRST_LINES.format(path.stem).encode())


def write_plan(folder: Path, plan: Plan) -> None:
    """Write the plan, and the missing files for the operator's own keys."""
    _write_settings(folder)
    version = VERSION if plan.layout == Layout() else VERSION_WITH_LAYOUT
    encoded = msgspec.json.encode(replace(plan, version=version), order="deterministic")
    write_durably(folder / PLAN_FILE, msgspec.json.format(encoded) + b"\n")


def write_file_sizes(folder: Path, plan: Plan, sizes: dict[str, str]) -> None:
    """Give the plan and its bundles the broker group's sizes, for `join`; raises CommandError."""
    if sizes == plan.file_sizes:
        return
    try:
        for path in (folder / machine.bundle for machine in plan.machines):
            files = unpack(path)
            text = rewrite(decode(files[BROKER_CONF]), dict.fromkeys(FILE_KEYS) | sizes)
            write_durably(path, pack(files | {BROKER_CONF: text.encode()}))
        write_plan(folder, replace(plan, file_sizes=sizes))
    except OSError as e:
        raise CommandError(f"Cannot write in {folder}: {e.strerror}.") from e


def read_change(folder: Path) -> Change:
    """Return the folder's last change; raises CommandError if it cannot be used."""
    path = folder / CHANGE_FILE
    try:
        number, digest = path.read_text().split()
        return Change(int(number), digest)
    except FileNotFoundError:
        return Change()
    except (OSError, ValueError) as e:
        raise CommandError(f"Cannot use {path}: {e}. Restore it, or remove it.") from e


def write_change(folder: Path, change: Change) -> None:
    """Write the folder's last change, and its missing files for keys; raises CommandError."""
    try:
        _write_settings(folder)
        write_durably(folder / CHANGE_FILE, f"{change.number} {change.digest}\n".encode())
    except OSError as e:
        raise CommandError(f"Cannot write {folder / CHANGE_FILE}: {e.strerror}.") from e


def write_recovered(folder: Path, record: Record) -> None:
    """Write the own keys and the last change of a lost folder, from a machine's record."""
    for name in CONFS:
        values = record.files.get(name, Applied()).values
        own = {key: value for key, value in values.items() if key not in OPTION_KEYS}
        path = folder / SETTINGS_FOLDER / name
        write_durably(path, rewrite(path.read_text(), own).encode())
    if record.change.number:
        write_change(folder, record.change)
