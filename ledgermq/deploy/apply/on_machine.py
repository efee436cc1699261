"""What the agent reads and changes on its own machine."""

import re
import shutil
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec
import psutil

from ledgermq import __version__
from ledgermq.base.config.properties import decode, rewrite
from ledgermq.base.flush import write_durably
from ledgermq.client.profile import PROFILE_VARIABLE
from ledgermq.deploy import fit, placing, service
from ledgermq.deploy.bundle import CONFS, BrokerConf, values_in
from ledgermq.deploy.confs import (
    BROKER_CONF,
    CA_FILE,
    COPY,
    DASHBOARD_CONF,
    ETC,
    INSTALL,
    SERVER_FILE,
    STORE_KEY,
    home_of,
    kind_of,
    store_of,
)
from ledgermq.deploy.plan import Layout
from ledgermq.deploy.record import RECORD_FILE, Applied, Change, Record, Values, record_in
from ledgermq.deploy.service import UNIT_FOLDER, unit_of
from ledgermq.process import loaded
from ledgermq.tooling import processes, ready
from ledgermq.tooling.errors import CommandError

from . import units
from .facts import Edit, Facts, Progress, Server
from .installer import PACKAGES_IN, PREVIOUS, Installation, installation_in
from .rollback import READ_STORE

_OWN: Final = Path(sys.prefix).resolve()
_PRIVATE_KEY: Final = re.compile(rb"(?s)-----BEGIN [A-Z ]*PRIVATE KEY.*?END [A-Z ]*KEY-----")


@dataclass(slots=True)
class _Release:
    """The installation that the servers are to run; `units` is its folder with the units."""

    folder: Path = _OWN
    version: str = __version__
    units: Path = field(default_factory=service.shipped_folder)


_future = _Release()


def aim_at(earlier: Installation | None) -> None:
    """Make an earlier installation the servers' future one, or the agent's own again."""
    global _future  # noqa: PLW0603 (an agent serves one run)
    _future = _Release()
    if earlier:
        shipped = next((folder := Path(earlier.folder)).glob(f"{PACKAGES_IN}/ledgermq/units"), None)
        if not shipped:
            raise CommandError(f"{folder} has no units, so no rollback to it is possible.")
        _future = _Release(folder, earlier.version, shipped)


def check_stores(edits: list[Edit]) -> None:
    """Refuse a future installation that cannot read a broker's store; nothing changes."""
    for edit in edits:
        if kind_of(edit.name) == "broker" and (store := _store(edit.name, edit.after, "")):
            command = [f"{_future.folder}/bin/python", "-I", "-c", READ_STORE, store]
            code, output = service.run(command, service.service_user())
            if code:
                raise CommandError(
                    f"No rollback is possible, because ledgermq {_future.version} cannot read the"
                    f" store {store}:\n{output}\nNothing was changed."
                )


def survey(wanted: list[str], data_dir: str) -> Facts:
    """Return the state of this machine, for which the folder has these files and this data disk."""
    names = {*CONFS, *wanted, *(path.name for path in ETC.glob("[!.]*.conf"))}
    servers = {name: server for name in sorted(names) if (server := _server(name))}
    may_be_new = {*wanted} - set(CONFS if servers.keys() & CONFS else ())
    files = _present(*servers, *may_be_new, CA_FILE, SERVER_FILE)
    if SERVER_FILE in files:
        files[SERVER_FILE] = _PRIVATE_KEY.sub(b"", files[SERVER_FILE])
    files |= {path.name: b"" for path in ETC.glob(f"[!.]*{COPY}")}
    old, edited = (
        [str(p.relative_to(UNIT_FOLDER)) for p in paths] for paths in units.differing(_future.units)
    )
    stores = {name: store for name in wanted if (store := _store(name, files.get(name), data_dir))}
    has_release = INSTALL.resolve() == _future.folder
    return Facts(servers, files, _record(), has_release, old, edited, stores, _disk_bytes(data_dir))


def _store(name: str, conf: bytes | None, data_dir: str) -> str:
    """Return the folder of a broker's store; "" if it has none. Its file may have been lost."""
    if conf is None:
        places = [store_of(name, ""), store_of(name, data_dir)]
    else:
        places = [home_of(name) / values_in(conf).get(STORE_KEY, "store").removeprefix("~/")]
    return next((str(place) for place in places if any(place.glob("dledger-*"))), "")


def _disk_bytes(data_dir: str) -> int:
    store = store_of(BROKER_CONF, data_dir)
    use = shutil.disk_usage(next(path for path in (store, *store.parents) if path.exists()))
    return use.used + use.free


def _server(name: str) -> Server | None:
    state = units.state_of(unit_of(name))
    if state.pid:
        is_old = not processes.command_line(state.pid).startswith(
            (f"{_future.folder}/", f"{INSTALL}/")
        )
        return Server(state.pid, _is_current(name, state.pid), is_old)
    return Server() if state.is_enabled else None


def _is_current(name: str, pid: int) -> bool:
    installation = str(_future.folder), _future.version
    return loaded.is_current(ETC / name, pid, str(home_of(name)), installation)


def _present(*names: str) -> dict[str, bytes]:
    return {name: (ETC / name).read_bytes() for name in names if (ETC / name).exists()}


def _record() -> Record:
    return record_in(_present(RECORD_FILE), str(ETC))


def _save(record: Record) -> None:
    write_durably(ETC / RECORD_FILE, msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def new_certificates(
    bundle: str, files: dict[str, bytes], name: str, broker: bytes
) -> dict[str, bytes]:
    """Return the certificate files that change; `broker` is the future of its first broker's file.

    Raises:
        CommandError: the bundle does not fit this machine.
    """
    path, present = Path(bundle), _present(CA_FILE, SERVER_FILE)
    if any(ETC.glob("[!.]*.conf")):  # Any server makes it a machine of some cluster.
        present[BROKER_CONF] = _present(name).get(name, b"")
    fit.check_machine(path, BrokerConf(values_in(files[BROKER_CONF])))
    fit.check_cluster(path, files, present, needs_ca=True)
    future = present | {BROKER_CONF: broker}
    # All machines get a new CA before any gets a certificate, so both can come in one run.
    found = fit.new_certificates(path, files, future)
    found |= fit.new_certificates(path, files, future | found)
    return {each: data for each, data in found.items() if data != present.get(each)}


def check_folders(edits: list[Edit]) -> None:
    """Refuse a new path whose disk this machine lacks; nothing changes."""
    placing.check_folders({edit.name: _new_lines(edit) for edit in edits})


def _new_lines(edit: Edit) -> bytes:
    if edit.before is None:
        return edit.after
    new = rewrite("", {key: value for key, (_, value) in edit.changes.items()})
    return new.encode(errors="surrogateescape")


def check(edits: list[Edit], files: dict[str, bytes]) -> None:
    """Let the new release's servers check their future files; nothing changes."""
    edits = [edit for edit in edits if kind_of(edit.name) != "dashboard"]
    changes = {edit.name: edit.after for edit in edits if edit.after != edit.before}
    present = {edit.name: edit.before for edit in edits if edit.before is not None}
    with placing.reporting_files(ETC):
        placing.check_as(service.service_user(), present, files | changes, str(_future.folder))


def prepare(edits: list[Edit]) -> None:
    """Create the user, and the folders of new servers and stores.

    An existing broker gets no new folder for its store, whose disk may not be mounted.
    """
    with placing.reporting_files(ETC):
        confs = {edit.name: _new_lines(edit) for edit in edits}
        placing.make_folders(service.service_user(), _OWN, confs)


def place_file(name: str, data: bytes) -> None:
    """Write a copy, or a certificate file, which the servers load by themselves."""
    with placing.reporting_files(ETC):
        placing.place(name, data, service.service_user())


def mark(change: Change, layout: Layout, managed: dict[str, Values]) -> None:
    """Record the folder's state, and the managed keys of files that need no change."""
    record = _record()
    record.change, record.layout = change, layout
    for name, values in managed.items():
        record.files[name] = msgspec.structs.replace(
            record.files.get(name, Applied()), values=values
        )
    _save(record)


def confirm(name: str) -> None:
    """Record that a server works with its file, which is then no longer put back."""
    record = _record()
    if (applied := record.files.get(name)) and applied.undo:
        record.files[name] = Applied(applied.values)
        _save(record)


def place(edits: list[Edit]) -> None:
    """Give the machine the new release, its units, and these files. No server stops."""
    record, user = _record(), service.service_user()
    with placing.reporting_files(ETC):
        for edit in edits:
            if _present(edit.name).get(edit.name) not in {edit.before, edit.after}:
                raise CommandError(
                    f"{ETC / edit.name} has changed meanwhile. Run the same command again."
                )
            # The record comes first, so an interruption cannot lose the old values.
            record.files[edit.name] = edit.applied_after(record.files.get(edit.name, Applied()))
            _save(record)
            if edit.after != edit.before:
                placing.place(edit.name, edit.after, user)
        if (present := INSTALL.resolve()) != _future.folder:
            if _future.folder == _OWN:
                _link(_OWN / PREVIOUS, _before_this_release(present))
            _link(INSTALL, _future.folder)
        units.update(_future.units)


def _before_this_release(present: Path) -> Path:
    """An installation that only adds an extra or a Python must keep the way back."""
    ours, theirs = installation_in(_OWN), installation_in(present)
    is_same = ours and theirs and ours.build == theirs.build
    earlier = (present / PREVIOUS).resolve()
    return earlier if is_same and earlier.is_dir() and earlier != _OWN else present


def _link(path: Path, target: Path) -> None:
    (new := path.with_name(f".{path.name}.new")).unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(path)


def enable(names: list[str]) -> None:
    """Let new servers start at boot."""
    service.require(["systemctl", "enable", *map(unit_of, names)])


def remove_dashboard() -> None:
    """Disable the dashboard, and take its profile away."""
    service.require(["systemctl", "disable", "--now", unit_of(DASHBOARD_CONF)])
    record, text = _record(), decode(_present(DASHBOARD_CONF).get(DASHBOARD_CONF, b""))
    with placing.reporting_files(ETC):
        kept = rewrite(text, {PROFILE_VARIABLE: None}).encode(errors="surrogateescape")
        placing.place(DASHBOARD_CONF, kept, service.service_user())
        del record.files[DASHBOARD_CONF]
        _save(record)


def remove_unused_copies() -> None:
    """Remove those that no file names, and that no failed change would need again."""
    used = b"".join(_present(RECORD_FILE, *(path.name for path in ETC.glob("*.conf"))).values())
    for path in ETC.glob(f"*{COPY}"):
        if path.name.encode() not in used:
            path.unlink()


def put_back(name: str) -> list[str]:
    """Give the keys of an unproven change their old values, and return them."""
    record = _record()
    if not (applied := record.files.get(name)) or not applied.undo:
        return []
    with placing.reporting_files(ETC):
        text = rewrite(decode((ETC / name).read_bytes()), applied.undo)
        placing.place(name, text.encode(errors="surrogateescape"), service.service_user())
        record.files[name] = Applied(applied.values_before)
        _save(record)
        units.update(_future.units)
    return sorted(applied.undo)


def restart(name: str) -> int:
    """Restart a server, and return its pid; 0 if it has failed at once."""
    # systemd refuses to start a unit that has failed too often.
    service.run(["systemctl", "reset-failed", unit_of(name)])
    code, _ = service.run(["systemctl", "restart", unit_of(name)])
    return 0 if code else units.state_of(unit_of(name)).pid


def progress(name: str, pid: int) -> Progress:
    """Return how far the server with this pid is."""
    with suppress(psutil.Error):
        if pid and units.state_of(unit_of(name)).pid == pid:
            process, kind = psutil.Process(pid), kind_of(name)
            if not _is_current(name, pid):
                trouble = f"has not loaded {ETC / name}"
            elif kind == "dashboard":
                listens = any(c.status == psutil.CONN_LISTEN for c in process.net_connections())
                trouble = "" if listens else "does not listen"
            else:
                trouble = ready.state_of(kind, pid, alive=True)[1]
            disk = process.io_counters()
            used_s = sum(process.cpu_times()[:2])
            return Progress(trouble, False, used_s, disk.read_bytes + disk.write_bytes)
    return Progress(f"has ended. Its last lines:\n{service.last_lines(unit_of(name))}", True)
