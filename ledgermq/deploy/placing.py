"""Checks and writes the files of this machine's servers, for `join` and `apply`."""

import os
import pwd
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import click
import psutil

from ledgermq.base.config.keys import Apply
from ledgermq.base.flush import write_durably
from ledgermq.tooling import processes
from ledgermq.tooling.errors import CommandError

from . import drop_ins, service
from .bundle import Files, values_in
from .confs import CA_FILE, ETC, INSTALL, STATE, home_of, kind_of, own_folder
from .service import USER

# The prefix of the copies that the servers check. They lie beside the files, for relative paths.
_TRIAL: Final = ".trial-"


@contextmanager
def reporting_files(bundle: Path) -> Iterator[None]:
    """Turn an OSError into a CommandError that names its file."""
    try:
        yield
    except OSError as e:
        raise CommandError(
            f"Cannot install {str(e.filename or bundle).replace(_TRIAL, '')}: {e.strerror}. Correct"
            " that, and repeat this command."
        ) from e


def check_folders(confs: Files) -> None:
    """Refuse the files of new stores or archives if their disks are missing."""
    for name, conf in confs.items():
        for rule in Apply.STORE_FOLDER, Apply.SHARED_FOLDER:
            for key, path in drop_ins.outside(name, values_in(conf), rule).items():
                needed = own_folder(name, path).parent if rule == Apply.STORE_FOLDER else path
                if not needed.is_dir():
                    raise CommandError(
                        f"{name} has {key}={path}, but this machine has no folder {needed}. Mount"
                        " its disk there, or correct the path."
                    )


def make_folders(user: pwd.struct_passwd, installation: Path, confs: Files) -> None:
    """Create the link to the installation, and the folders of new servers with these files."""
    check_folders(confs)
    owner = user.pw_uid, user.pw_gid
    if not os.path.lexists(INSTALL):
        _make_folder(INSTALL.parent, 0o755)
        INSTALL.symlink_to(installation)
    # Servers rewrite their files, so they own the folder. Clients of this machine may read ca.pem.
    _make_folder(ETC, 0o755)
    os.chown(ETC, *owner)
    _make_folder(STATE, 0o755)
    for name, conf in confs.items():
        _make_folder(home := home_of(name), 0o750)
        if not home.stat().st_uid:  # it may also be the mount point of a new disk
            os.chown(home, *owner)
        for store in drop_ins.outside(name, values_in(conf), Apply.STORE_FOLDER).values():
            for folder in own_folder(name, store), store:
                _make_folder(folder, 0o750)
                if {path.name for path in folder.iterdir()} <= {"lost+found"}:
                    os.chown(folder, *owner)


def place(name: str, data: bytes, user: pwd.struct_passwd) -> None:
    """Write a file of /etc/ledgermq."""
    _write(ETC / name, data, 0o644 if name == CA_FILE else 0o600, (user.pw_uid, user.pw_gid))


def place_unit(path: Path, text: bytes) -> None:
    """Write a unit or a drop-in."""
    _make_folder(path.parent, 0o755)
    _write(path, text, 0o644)


def _write(path: Path, data: bytes, mode: int, owner: tuple[int, int] | None = None) -> None:
    try:
        write_durably(path, data, mode, owner)
    except OSError as e:  # It names no file, or a temporary one.
        raise OSError(e.errno, e.strerror, str(path)) from e


def _make_folder(path: Path, mode: int) -> None:
    """Create a folder with this mode, whatever the umask; leave an existing one as it is."""
    if not path.is_dir():
        path.mkdir()
        path.chmod(mode)


def command_of(name: str) -> list[str]:
    """Return the command line of the server that has this file."""
    return [f"{INSTALL}/bin/mq{kind_of(name)}", "-c", str(ETC / name)]


@contextmanager
def _trial_copies(present: Files, changes: Files, user: pwd.struct_passwd) -> Iterator[list[str]]:
    """Write the new certificates, and configurations that name them; yield the latter's names."""
    confs = [name for name in {**present, **changes} if name.endswith(".conf")]
    files = {name: present[name] for name in confs if name in present} | dict(changes)
    try:
        for name, data in files.items():
            copy, mode, owner = data, 0o600, (user.pw_uid, user.pw_gid)
            for named in changes.keys() - confs if name in confs else ():
                copy = copy.replace(bytes(ETC / named), bytes(ETC / f"{_TRIAL}{named}"))
            if name not in changes:
                found = (ETC / name).stat()
                mode, owner = stat.S_IMODE(found.st_mode), (found.st_uid, found.st_gid)
            _write(ETC / f"{_TRIAL}{name}", copy, mode, owner)
        yield confs
    finally:
        for name in files:
            (ETC / f"{_TRIAL}{name}").unlink(missing_ok=True)


def check_as(
    user: pwd.struct_passwd, present: Files, changes: Files, prefix: str = sys.prefix
) -> None:
    """Let an installation's servers check their future files as the user, without root's rights.

    Raises:
        CommandError: a server would not start.
    """
    with _trial_copies(present, changes, user) as names:
        for name in names:
            kind, env = kind_of(name), _running_with(name)
            command = [
                str(Path(prefix, "bin", f"mq{kind}")),
                "-c",
                str(ETC / f"{_TRIAL}{name}"),
            ]
            checks = [["--check-access"]]
            if kind == "broker":
                checks.append(["--check", "--running"] if env else ["--check"])
            # A failed check must leave no mark in the log folder of a server that runs.
            env = env | {"HOME": str(home_of(name)), "ROCKETMQ_LOG_HOME": os.devnull}
            for options in checks:
                code, output = service.run([*command, *options], user, env)
                output = output.replace(_TRIAL, "")
                if code:
                    raise CommandError(
                        f"As the user {USER}, mq{kind} would fail with {ETC / name}:\n{output}\n"
                        f"Nothing was {'changed' if changes else 'started'}. "
                        + (
                            service.closed_installation()
                            or "Correct that, and repeat this command."
                        )
                    )
                for line in output.splitlines():
                    if line.startswith("warning: "):
                        click.echo(line)


def _running_with(name: str) -> dict[str, str]:
    """Return the variables of the server that runs with this file; a drop-in may have set some."""
    for pid in processes.pids_of(kind_of(name)):
        if str(ETC / name) in processes.words(pid):
            with suppress(psutil.Error):
                return psutil.Process(pid).environ()
    return {}
