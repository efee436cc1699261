"""The command `ledgermq join`."""

import os
import pwd
import shlex
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click

from ledgermq.base.config.properties import decode
from ledgermq.base.flush import write_durably
from ledgermq.compiled import HOW_TO_COMPILE, IS_COMPILED
from ledgermq.process.printable import printable
from ledgermq.tooling import processes, ready
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.waiting import wait_for

from . import fit, service
from .bundle import CONFS, BrokerConf, Files, unpack, values_in
from .confs import BROKER_CONF, CA_FILE, ETC, INSTALL, METRICS_KEY, SERVER_FILE, STATE
from .service import UNITS, USER

# The time for the servers to respond, and then for the members to find each other.
_START_S, _MEETING_S, _POLL_S = 60.0, 6.0, 0.3
_LOG_LINES: Final = 12
# The prefix of the copies that the servers check. They lie beside the files, for relative paths.
_TRIAL: Final = ".trial-"


@click.command()
@click.argument("bundle", type=click.Path(dir_okay=False, path_type=Path))
def join(bundle: Path) -> None:
    """Install a bundle of `ledgermq init` on this machine, and start its servers; needs root.

    It checks all files before it changes one. It can be repeated: it replaces the certificate, but
    never a store or an existing setting.
    Without systemd, it prints the commands that start the servers.
    """
    files = unpack(bundle)
    broker = BrokerConf(values_in(files[BROKER_CONF]))
    if os.geteuid():
        raise CommandError("join creates a user and services, so it needs root. Run it with sudo.")
    installation = service.own_installation()
    try:
        names = (CA_FILE, SERVER_FILE, *CONFS)
        present = {name: (ETC / name).read_bytes() for name in names if (ETC / name).exists()}
        fit.check_machine(bundle, broker)
        fit.check_cluster(bundle, files, present)
        changes = fit.new_certificates(bundle, files, present) | _new_confs(files, present)
        user = service.service_user()
        _make_folders(user, installation)
        if present:
            _check_as(user, present, changes)
        _install(files, present, changes, user)
        if not present:  # nothing can break here, and the operator may have to edit these files
            _check_as(user, changes, {})
        broker = BrokerConf(values_in((present | changes)[BROKER_CONF]))
        if not IS_COMPILED:
            click.echo(f"warning: this installation has no C extensions. {HOW_TO_COMPILE}.")
        if not service.has_systemd():
            _print_commands(broker)
            return
        _install_units(broker)
    except OSError as e:
        raise CommandError(
            f"Cannot install {str(e.filename or bundle).replace(_TRIAL, '')}: {e.strerror}. Correct"
            " that, and join again."
        ) from e
    _start()
    _tell_state(broker)
    click.echo(f"{bundle} has passwords and a key, and is no longer needed here. Remove it.")


def _new_confs(files: Files, present: Files) -> dict[str, bytes]:
    """Return the missing files, and those that get the metrics' token."""
    found = {name: files[name] for name in CONFS if name not in present}
    for name in CONFS:
        token = values_in(files[name]).get(METRICS_KEY)
        if token and name in present and METRICS_KEY not in values_in(present[name]):
            found[name] = f"{decode(present[name]).rstrip()}\n{METRICS_KEY}={token}\n".encode()
    return found


def _make_folders(user: pwd.struct_passwd, installation: Path) -> None:
    owner = user.pw_uid, user.pw_gid
    if not os.path.lexists(INSTALL):
        _make_folder(INSTALL.parent, 0o755)
        INSTALL.symlink_to(installation)
    # Servers rewrite their files, so they own the folder. Clients of this machine may read ca.pem.
    _make_folder(ETC, 0o755)
    os.chown(ETC, *owner)
    _make_folder(STATE, 0o755)
    for name in CONFS:
        _make_folder(home := STATE / Path(name).stem, 0o750)
        if not home.stat().st_uid:  # it may also be the mount point of a new disk
            os.chown(home, *owner)


def _install(
    files: Files,
    present: Files,
    changes: Files,
    user: pwd.struct_passwd,
) -> None:
    for name, data in changes.items():  # the CAs come first
        _write(ETC / name, data, 0o644 if name == CA_FILE else 0o600, (user.pw_uid, user.pw_gid))
        if name in CONFS and name in present:
            click.echo(f"Added {METRICS_KEY} to {ETC / name}; it applies after a restart.")
        else:
            click.echo(f"Installed {ETC / name}.")
    if SERVER_FILE not in changes:
        again = " Its new one has a new CA: join all other machines, and then this one again."
        click.echo(f"Kept the certificate.{again if files[SERVER_FILE] else ''}")
    for name in filter(present.__contains__, CONFS):
        kept, wanted = values_in(changes.get(name, present[name])), values_in(files[name])
        if keys := ", ".join(key for key, value in wanted.items() if kept.get(key) != value):
            click.echo(printable(f"Kept {ETC / name}; the bundle has other values for {keys}."))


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


def _command(name: str, prefix: str = "") -> list[str]:
    """Return the command line of the server that has this file."""
    return [f"{INSTALL}/bin/mq{Path(name).stem}", "-c", str(ETC / f"{prefix}{name}")]


@contextmanager
def _trial_copies(present: Files, changes: Files, user: pwd.struct_passwd) -> Iterator[None]:
    """Write the new certificates, and configurations that name them, with their future rights."""
    files = {name: present[name] for name in CONFS if name in present} | dict(changes)
    try:
        for name, data in files.items():
            copy, mode, owner = data, 0o600, (user.pw_uid, user.pw_gid)
            for named in changes.keys() - CONFS if name in CONFS else ():
                copy = copy.replace(bytes(ETC / named), bytes(ETC / f"{_TRIAL}{named}"))
            if name not in changes:
                found = (ETC / name).stat()
                mode, owner = stat.S_IMODE(found.st_mode), (found.st_uid, found.st_gid)
            _write(ETC / f"{_TRIAL}{name}", copy, mode, owner)
        yield
    finally:
        for name in files:
            (ETC / f"{_TRIAL}{name}").unlink(missing_ok=True)


def _check_as(user: pwd.struct_passwd, present: Files, changes: Files) -> None:
    """Let each server check its future files as the service's user, who lacks root's rights."""
    runs = any(str(ETC / BROKER_CONF) in processes.words(p) for p in processes.pids_of("broker"))
    # A running broker would fail --check, because its ports and its store are in use.
    checks = [(name, "--check-access") for name in CONFS] + [(BROKER_CONF, "--check")] * (not runs)
    with _trial_copies(present, changes, user):
        for name, option in checks:
            home = STATE / Path(name).stem
            code, output = service.run([*_command(name, _TRIAL), option], user, home)
            output = output.replace(_TRIAL, "")
            if code:
                raise CommandError(
                    f"As the user {USER}, {' '.join(_command(name))} {option} would fail:\n"
                    f"{output}\nNothing was {'changed' if changes else 'started'}."
                    f" {service.closed_installation() or 'Correct that, and join again.'}"
                )
            for line in output.splitlines():
                if line.startswith("warning: "):
                    click.echo(line)
    click.echo(f"Checked the files as the user {USER}.")


def _print_commands(broker: BrokerConf) -> None:
    click.echo("This machine has no systemd. Let its service manager run these commands, as root:")
    for name in CONFS:
        home = STATE / Path(name).stem
        words = ["runuser", "-u", USER, "--", "env", "-C", str(home), f"HOME={home}"]
        click.echo(f"  {shlex.join([*words, *_command(name)])}")
    if broker.floating_ip:
        click.echo("For the floating IP, the broker also needs CAP_NET_ADMIN and CAP_NET_RAW.")
    others = [f"{node} at {host}" for node, host in broker.hosts.items() if node != broker.node]
    click.echo(printable(f"The broker {broker.node} then waits for {', '.join(others)}."))


def _install_units(broker: BrokerConf) -> None:
    for path, text in service.unit_files(broker.floating_ip).items():
        if not os.path.lexists(path):
            _make_folder(path.parent, 0o755)
            _write(path, text, 0o644)
        elif path.read_bytes() != text:
            click.echo(f"Kept {path}, which differs from that of this version.")
    service.require(["systemctl", "daemon-reload"])


def _start() -> None:
    units = list(UNITS.values())
    # systemd refuses to start a unit that has failed too often.
    service.run(["systemctl", "reset-failed", *units])
    code, output = service.run(["systemctl", "enable", "--now", *units])

    def has_started() -> bool | None:
        time.sleep(_POLL_S)
        _require_running()
        troubles = [trouble for _, trouble in ready.states(alive=True)]
        return (len(troubles) >= len(units) and not any(troubles)) or None

    if code:
        _require_running()
        raise CommandError(f"systemctl has failed:\n{output}")
    if not wait_for(has_started, _START_S):
        raise CommandError(
            f"The servers do not respond after {_START_S:.0f} s. See `ledgermq ready`, and the logs"
            " in /var/log/ledgermq."
        )
    click.echo(f"These services run, and start at boot: {' '.join(units)}")


def _require_running() -> None:
    for unit in UNITS.values():
        if service.run(["systemctl", "is-active", "--quiet", unit])[0]:
            log = ["journalctl", "--no-pager", "-o", "cat", "-n", str(_LOG_LINES), "-u", unit]
            raise CommandError(f"{unit} does not run. Its last lines:\n{service.run(log)[1]}")


def _tell_state(broker: BrokerConf) -> None:
    """Print whom the broker waits for, or that the machine is ready."""
    troubles: dict[str, str] = {}

    def is_ready() -> bool | None:
        nonlocal troubles
        time.sleep(_POLL_S)
        troubles = {server: trouble for server, trouble in ready.states() if trouble}
        return not troubles or None

    if wait_for(is_ready, _MEETING_S):
        click.echo(
            printable(f"{broker.node} is ready: its group has a leader, and it has caught up.")
        )
        return
    for server, trouble in troubles.items():
        click.echo(printable(f"{server} {trouble}."))
    click.echo(
        "Join the other machines; a replacement needs `mqadmin replacePeer`. If it still waits"
        " then, /var/log/ledgermq/broker/broker.log names the reason."
    )
