"""The command `ledgermq join`."""

import os
import pwd
import shlex
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import click

from ledgermq.base.flush import write_durably
from ledgermq.base.net.listening import port_trouble
from ledgermq.process.printable import printable
from ledgermq.tooling import processes, ready
from ledgermq.tooling.errors import BadInputError, CommandError
from ledgermq.tooling.waiting import wait_for

from . import service
from .bundle import CONFS, BrokerConf, unpack, values_in
from .confs import BROKER_CONF, CA_FILE, ETC, INSTALL, SERVER_FILE, STATE
from .service import UNITS, USER

# The time for the servers to respond, and then for the members to find each other.
_START_S, _MEETING_S, _POLL_S = 60.0, 6.0, 0.3
_LOG_LINES: Final = 12


@click.command()
@click.argument("bundle", type=click.Path(dir_okay=False, path_type=Path))
def join(bundle: Path) -> None:
    """Install a bundle of `ledgermq init` on this machine, and start its servers; needs root.

    It can be repeated: it replaces the certificate, but never a store or existing configuration.
    Without systemd, it prints the commands that start the servers.
    """
    files = unpack(bundle)
    broker = BrokerConf(values_in(files[BROKER_CONF]))
    if os.geteuid():
        raise CommandError("join creates a user and services, so it needs root. Run it with sudo.")
    installation = service.own_installation()
    try:
        _check_machine(bundle, broker)
        _check_existing(bundle, files, broker)
        user = service.service_user()
        _install(files, user, installation)
        broker = BrokerConf(values_in((ETC / BROKER_CONF).read_bytes()))
        _check_as(user)
        if not service.has_systemd():
            _print_commands(broker)
            return
        _install_units(broker)
    except OSError as e:
        raise CommandError(
            f"Cannot install {e.filename or bundle}: {e.strerror}. Correct that, and join again."
        ) from e
    _start()
    _tell_state(broker)
    click.echo(f"{bundle} has passwords and a key, and is no longer needed here. Remove it.")


def _check_machine(bundle: Path, broker: BrokerConf) -> None:
    """Refuse another member's bundle. Behind NAT, no address of a bundle is the machine's own."""
    own = [node for node, host in broker.hosts.items() if not port_trouble(host, 0)]
    if own and broker.node not in own:
        raise BadInputError(
            printable(
                f"{bundle} is for {broker.hosts[broker.node]}, and this machine is"
                f" {broker.hosts[own[0]]}. Use {own[0]}.bundle here."
            )
        )


def _check_existing(bundle: Path, files: Mapping[str, bytes], broker: BrokerConf) -> None:
    """Refuse a bundle whose certificate would not suit the configuration that stays."""
    if not (existing := [name for name in CONFS if (ETC / name).exists()]):
        return
    if not _has_ca(files):
        owner = "a cluster with another CA, or with none"
    elif BROKER_CONF in existing and (
        (node := BrokerConf(values_in((ETC / BROKER_CONF).read_bytes())).node) != broker.node
    ):
        owner = f"the node {node}, not of {broker.node}"
    else:
        return
    raise CommandError(
        printable(
            f"{ETC} has the files of {owner}, so nothing of {bundle} was installed. If this machine"
            f" is to start again, stop its services, and move {ETC} and {STATE} away."
        )
    )


def _has_ca(files: Mapping[str, bytes]) -> bool:
    """Whether the servers trust the bundle's CA; the file may have further ones."""
    path = ETC / CA_FILE
    return path.exists() and files[CA_FILE].strip() in path.read_bytes()


def _install(files: Mapping[str, bytes], user: pwd.struct_passwd, installation: Path) -> None:
    owner = user.pw_uid, user.pw_gid
    if not os.path.lexists(INSTALL):
        _make_folder(INSTALL.parent, 0o755)
        INSTALL.symlink_to(installation)
    # Servers rewrite their files, so they own the folder. Clients of this machine may read ca.pem.
    _make_folder(ETC, 0o755)
    os.chown(ETC, *owner)
    _make_folder(STATE, 0o755)
    for name in CONFS:
        _make_folder(STATE / Path(name).stem, 0o750, owner)
    if not _has_ca(files):
        _write(ETC / CA_FILE, files[CA_FILE], 0o644, owner)
    _write(ETC / SERVER_FILE, files[SERVER_FILE], 0o600, owner)
    click.echo(f"Installed the certificate {ETC / SERVER_FILE}.")
    for name in CONFS:
        if not (path := ETC / name).exists():
            _write(path, files[name], 0o600, owner)
            click.echo(f"Installed {path}.")
            continue
        kept, wanted = values_in(path.read_bytes()), values_in(files[name])
        keys = ", ".join(key for key, value in wanted.items() if kept.get(key) != value)
        click.echo(printable(f"Kept {path}{keys and f'; the bundle has other values for {keys}'}."))


def _write(path: Path, data: bytes, mode: int, owner: tuple[int, int] | None = None) -> None:
    try:
        write_durably(path, data, mode, owner)
    except OSError as e:  # It names no file, or a temporary one.
        raise OSError(e.errno, e.strerror, str(path)) from e


def _make_folder(path: Path, mode: int, owner: tuple[int, int] | None = None) -> None:
    """Create a folder with this mode, whatever the umask; leave an existing one as it is."""
    if not path.is_dir():
        path.mkdir()
        path.chmod(mode)
        if owner:
            os.chown(path, *owner)


def _command(name: str) -> list[str]:
    """Return the command line of the server that has this file."""
    return [f"{INSTALL}/bin/mq{Path(name).stem}", "-c", str(ETC / name)]


def _check_as(user: pwd.struct_passwd) -> None:
    """Let each server check its files as the service's user, who may lack rights that root has."""
    runs = any(str(ETC / BROKER_CONF) in processes.words(p) for p in processes.pids_of("broker"))
    # A running broker would fail --check, because its ports and its store are in use.
    checks = [(name, "--check-access") for name in CONFS] + [(BROKER_CONF, "--check")] * (not runs)
    for name, option in checks:
        code, output = service.run([*_command(name), option], user, STATE / Path(name).stem)
        if code:
            raise CommandError(
                f"As the user {USER}, {' '.join(_command(name))} {option} has failed:\n{output}\n"
                "Nothing was started. Correct that, and join again."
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
