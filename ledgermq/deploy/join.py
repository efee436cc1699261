"""The command `ledgermq join`."""

import os
import pwd
import shlex
import time
from pathlib import Path

import click

from ledgermq.base.config.properties import decode
from ledgermq.compiled import HOW_TO_COMPILE, IS_COMPILED
from ledgermq.process.printable import printable
from ledgermq.tooling import ready
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.waiting import wait_for

from . import fit, placing, service
from .bundle import CONFS, BrokerConf, Files, unpack, values_in
from .confs import BROKER_CONF, CA_FILE, ETC, METRICS_KEY, NAMESRV_CONF, SERVER_FILE, home_of
from .service import USER, unit_of

# The time for the servers to respond, and then for the members to find each other.
_START_S, _MEETING_S, _POLL_S = 60.0, 6.0, 0.3


@click.command()
@click.argument("bundle", type=click.Path(dir_okay=False, path_type=Path))
def join(bundle: Path) -> None:
    """Install a bundle of `ledgermq init` on this machine, and start its servers; needs root.

    It checks all files before it changes one. It can be repeated: it replaces the certificate, but
    never a store or an existing setting.
    Without systemd, it prints the commands that start the servers.
    """
    files = unpack(bundle)
    if not files[NAMESRV_CONF]:
        raise CommandError(f"{bundle} is for a further broker group. Use `ledgermq apply`.")
    if os.geteuid():
        raise CommandError("join creates a user and services, so it needs root. Run it with sudo.")
    with placing.reporting_files(bundle):
        broker = _install(bundle, files)
        if not IS_COMPILED:
            click.echo(f"warning: this installation has no C extensions. {HOW_TO_COMPILE}.")
        if not service.has_systemd():
            _print_commands(broker)
            return
        _install_units()
    _start()
    _tell_state(broker)
    click.echo(f"{bundle} has passwords and a key, and is no longer needed here. Remove it.")


def _install(bundle: Path, files: Files) -> BrokerConf:
    """Check and write a bundle's files; return the broker's configuration. Nothing starts."""
    installation = service.own_installation()
    names = (CA_FILE, SERVER_FILE, *CONFS)
    present = {name: (ETC / name).read_bytes() for name in names if (ETC / name).exists()}
    fit.check_machine(bundle, BrokerConf(values_in(files[BROKER_CONF])))
    fit.check_cluster(bundle, files, present)
    changes = fit.new_certificates(bundle, files, present) | _new_confs(files, present)
    user = service.service_user()
    # An existing broker gets no new folder for its store, whose disk may not be mounted.
    placing.make_folders(
        user, installation, {name: b"" if name in present else files[name] for name in CONFS}
    )
    if present:
        placing.check_as(user, present, changes)
    _place(files, present, changes, user)
    if not present:  # nothing can break here, and the operator may have to edit these files
        placing.check_as(user, changes, {})
    click.echo(f"Checked the files as the user {USER}.")
    return BrokerConf(values_in((present | changes)[BROKER_CONF]))


def _new_confs(files: Files, present: Files) -> dict[str, bytes]:
    """Return the missing files, and those that get the metrics' token."""
    found = {name: files[name] for name in CONFS if name not in present}
    for name in CONFS:
        token = values_in(files[name]).get(METRICS_KEY)
        if token and name in present and METRICS_KEY not in values_in(present[name]):
            found[name] = f"{decode(present[name]).rstrip()}\n{METRICS_KEY}={token}\n".encode()
    return found


def _place(files: Files, present: Files, changes: Files, user: pwd.struct_passwd) -> None:
    for name, data in changes.items():  # the CAs come first
        placing.place(name, data, user)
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


def _print_commands(broker: BrokerConf) -> None:
    click.echo("This machine has no systemd. Let its service manager run these commands, as root:")
    for name in CONFS:
        home = home_of(name)
        words = ["runuser", "-u", USER, "--", "env", "-C", str(home), f"HOME={home}"]
        click.echo(f"  {shlex.join([*words, *placing.command_of(name)])}")
    if broker.floating_ip:
        click.echo("For the floating IP, the broker also needs CAP_NET_ADMIN and CAP_NET_RAW.")
    others = [f"{node} at {host}" for node, host in broker.hosts.items() if node != broker.node]
    click.echo(printable(f"The broker {broker.node} then waits for {', '.join(others)}."))


def _install_units() -> None:
    confs = {name: (ETC / name).read_bytes() for name in CONFS}
    for path, text in service.unit_files(confs, service.shipped_folder()).items():
        if text is None:
            continue
        if not os.path.lexists(path):
            placing.place_unit(path, text)
        elif path.read_bytes() != text:
            click.echo(f"Kept {path}, which differs from that of this version.")
    service.require(["systemctl", "daemon-reload"])


def _start() -> None:
    units = list(map(unit_of, CONFS))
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
    for unit in map(unit_of, CONFS):
        if service.run(["systemctl", "is-active", "--quiet", unit])[0]:
            raise CommandError(f"{unit} does not run. Its last lines:\n{service.last_lines(unit)}")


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
