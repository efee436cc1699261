"""The command `ledgermq init`."""

import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from msgspec.structs import replace

from ledgermq.base.errors import CallerError
from ledgermq.base.flush import write_durably
from ledgermq.base.net.addresses import is_ip, join_address, split_address
from ledgermq.client import profile
from ledgermq.tooling.command_line import program
from ledgermq.tooling.errors import BadInputError, CommandError
from ledgermq.tooling.processes import interrupts_held

from .bundle import CONFS, BrokerConf, pack, unpack, values_in
from .confs import (
    ADDRESS_KEYS,
    BROKER_CONF,
    CA_FILE,
    METRICS_KEY,
    OPERATOR,
    OPTION_KEYS,
    PROFILE_FILE,
    SCRAPE_FILE,
    SERVER_FILE,
    TLS_KEYS,
    confs,
    scrape_configuration,
)
from .folder import PLAN_FILE, SETTINGS_FOLDER, read_plan, write_plan, write_recovered
from .layout_options import with_layout
from .plan import VERSION, Machine, Plan, checked_host, checked_hosts
from .record import Applied, Record, record_in
from .recovery import recovered
from .steps import next_steps

if TYPE_CHECKING:
    from .certificates import Authority

_CA_KEY_FILE: Final = "ca.key"


@click.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@click.option(
    "--name", metavar="NAME",
    help="A host name for all certificates, such as mq.example.com. Let it resolve to all machines;"
    " gRPC clients then connect to it.",
)  # fmt: skip
@click.option(
    "--floating-ip", metavar="IP",
    help="A group address: an unused IP address in the machines' subnet, which the leader takes.",
)  # fmt: skip
@click.option(
    "--group-address", "balancer", metavar="HOST:PORT",
    help="A group address: that of a TCP load balancer, which sends no PROXY header.",
)  # fmt: skip
@click.option(
    "--allow-plain/--tls-only", "allows_plain", default=None,
    help="Also serve clients without TLS, such as Go's classic one. They still need a user.",
)  # fmt: skip
@click.option(
    "--data-dir", "data_dirs", metavar="[HOST=]PATH", multiple=True,
    help="A folder for the stores, such as the mount point of a data disk, on all machines or on"
    " one. A machine that has a store cannot get another path.",
)  # fmt: skip
@click.option(
    "--group", "groups", metavar="NAME[=HOST,...]", multiple=True,
    help="A further broker group, from RaftNode01 to RaftNode99, on the same machines or on three"
    " or five named ones.",
)  # fmt: skip
@click.option("--dashboard", metavar="HOST", help="The machine that runs the dashboard.")
@click.option(
    "--recover", "source", metavar="FILE", type=click.Path(dir_okay=False, path_type=Path),
    help="Write a lost folder again, from a bundle or a tar file of a machine's /etc/ledgermq. It"
    " gets a new CA, and the machines keep their certificates.",
)  # fmt: skip
@click.option(
    "--new-certificates", is_flag=True,
    help="After --recover, when all clients have the new CA: let it sign the certificates.",
)  # fmt: skip
def init(
    *,
    folder: Path,
    hosts: tuple[str, ...],
    name: str | None,
    floating_ip: str | None,
    balancer: str | None,
    allows_plain: bool | None,
    data_dirs: tuple[str, ...],
    groups: tuple[str, ...],
    dashboard: str | None,
    source: Path | None,
    new_certificates: bool,
) -> None:
    """Write a secured cluster for three or five machines: a CA, a profile, and their bundles.

    Each HOST is an IP address or a host name. `ledgermq apply` then installs the cluster.

    In an existing FOLDER it renews the certificates, and keeps the CA, the passwords and the
    options. One HOST may differ, for a replacement, and three may become five.
    """
    before = _stored_plan(folder)
    authority = _authority(folder, is_new=before is None)
    if source and before:
        raise BadInputError(f"{folder} has a cluster. Choose a new folder for --recover.")
    record = Record()
    if source:
        plan, record, authority = _recovered(source, hosts, authority)
    else:
        plan = _planned(folder, before, hosts)
    plan = with_layout(plan, groups, data_dirs, dashboard)
    plan = _with_options(plan, name, floating_ip, balancer, allows_plain)
    closes_metrics = not plan.metrics_token and bool(before or source)
    plan = replace(plan, metrics_token=plan.metrics_token or profile.new_password())
    if closes_metrics:
        plan = replace(plan, chosen=plan.chosen | {METRICS_KEY})
    if before:
        given = {
            TLS_KEYS: allows_plain is not None,
            ADDRESS_KEYS: floating_ip is not None or balancer is not None,
        }
        plan = replace(plan, chosen=plan.chosen.union(*filter(given.get, given)))
        if before.group_address not in {"", plan.group_address}:
            plan = replace(plan, former_address=before.group_address)
    if new_certificates:
        plan = replace(plan, keeps_certificates=False)
    try:
        with interrupts_held():
            profiles = _write(folder, plan, before, authority)
            if source:
                write_recovered(folder, record)
    except OSError as e:
        raise CommandError(
            f"Cannot write in {folder}: {e.strerror}. Correct that, and repeat this command."
        ) from e
    end = f" The certificates are valid until {authority.certificates_end:%Y-%m-%d}."
    click.echo(
        f"Wrote {folder}.{'' if plan.keeps_certificates else end} Keep this folder private, and"
        " back it up: it has the CA's key and the passwords."
    )
    if closes_metrics:
        click.echo(
            f"\nThe metrics will need a token. First give Prometheus {folder / SCRAPE_FILE}."
        )
    click.echo("\n".join(next_steps(folder, plan, before, profiles)))


def _stored_plan(folder: Path) -> Plan | None:
    plan = read_plan(folder)
    if not plan and any(folder.glob("*")):
        raise BadInputError(f"{folder} is not empty, and has no {PLAN_FILE}. Choose a new folder.")
    return plan


def _recovered(
    source: Path, hosts: Sequence[str], new: Authority
) -> tuple[Plan, Record, Authority]:
    files = unpack(source)
    record = record_in(files, str(source))
    broker, certified = BrokerConf(values_in(files[BROKER_CONF])), new.hosts_in(files[SERVER_FILE])
    plan = recovered(broker, hosts, certified, record.layout)
    chosen = frozenset(record.files.get(BROKER_CONF, Applied()).values).intersection(OPTION_KEYS)
    return replace(plan, chosen=chosen), record, new.after(files[CA_FILE])


def _planned(folder: Path, before: Plan | None, hosts: Sequence[str]) -> Plan:
    if before:
        return before.with_hosts(checked_hosts(hosts)) if hosts else before
    if not hosts or is_ip(str(folder)):
        raise BadInputError(
            "Name a new folder, and then three or five machines:"
            f" {program('ledgermq')} init prod 192.168.0.11 192.168.0.12 192.168.0.13"
        )
    machines = tuple(Machine(f"n{n}", host) for n, host in enumerate(checked_hosts(hosts)))
    return Plan(VERSION, machines, profile.new_password(), profile.new_password())


def _with_options(
    plan: Plan,
    name: str | None,
    floating_ip: str | None,
    balancer: str | None,
    allows_plain: bool | None,
) -> Plan:
    """Return the plan with the options that are given; an empty one removes its setting."""
    if floating_ip and balancer:
        raise BadInputError("A group has one address: give --floating-ip or --group-address.")
    if name is not None:
        plan = replace(plan, name=name and checked_host(name))
    if floating_ip:
        if not is_ip(floating_ip := checked_host(floating_ip)):
            raise BadInputError(f"--floating-ip {floating_ip} is not an IP address.")
    elif balancer:
        if not (place := split_address(balancer)):
            raise BadInputError(
                f"--group-address {balancer!a} is not the HOST:PORT of a load balancer. For an"
                " address that the leader takes, use --floating-ip."
            )
        balancer = join_address(checked_host(place[0]), place[1])
    if floating_ip is not None or balancer is not None:
        plan = replace(plan, floating_ip=floating_ip or "", balancer=balancer or "")
    if any(plan.floating_ip == each.host for each in plan.all_machines):
        raise BadInputError(
            f"The floating IP {plan.floating_ip} is the address of a machine. Choose an unused one."
        )
    return plan if allows_plain is None else replace(plan, allows_plain=allows_plain)


def _authority(folder: Path, *, is_new: bool) -> Authority:
    try:
        from .certificates import Authority  # noqa: PLC0415 (slow, and an extra on some CPUs)
    except ImportError as e:
        raise CommandError(f"init needs the package {e.name}: pip install cryptography") from e
    if is_new:
        return Authority.create()
    path = folder / _CA_KEY_FILE
    try:
        return Authority.load(path.read_bytes())
    except (OSError, ValueError) as e:
        problem = e.strerror if isinstance(e, OSError) else "it is damaged"
        raise CommandError(
            f"Cannot read the CA's key {path}: {problem}. Restore it from your backup, or write a"
            " new folder with --recover."
        ) from e


def _write(folder: Path, plan: Plan, before: Plan | None, authority: Authority) -> list[str]:
    """Write the folder; return the profiles with new addresses.

    The plan comes last, so the repetition of a failed command does and prints the same.
    """
    folder.mkdir(0o700, parents=True, exist_ok=True)
    folder.chmod(0o700)
    try:
        _write_bundles(folder, plan, authority)
        write_durably(folder / SCRAPE_FILE, scrape_configuration(plan).encode())
        profiles = _write_profiles(folder, plan, before)
        write_plan(folder, plan)
    except OSError:
        if before is None:
            for name in (_CA_KEY_FILE, CA_FILE, SCRAPE_FILE, PROFILE_FILE, PLAN_FILE):
                (folder / name).unlink(missing_ok=True)
            shutil.rmtree(folder / SETTINGS_FOLDER, ignore_errors=True)
            _remove_bundles(folder, plan.all_machines)
        raise
    nodes = {each.node for each in plan.all_machines}
    _remove_bundles(
        folder, [m for m in before.all_machines if m.node not in nodes] if before else []
    )
    return profiles


def _write_bundles(folder: Path, plan: Plan, authority: Authority) -> None:
    if not (folder / _CA_KEY_FILE).exists():
        write_durably(folder / _CA_KEY_FILE, authority.private_pem)
    if not (folder / CA_FILE).exists():
        write_durably(folder / CA_FILE, authority.public_pem, 0o644)
    for machine in plan.all_machines:
        texts = confs(plan, machine)
        files = {name: texts.get(name, "").encode() for name in CONFS}
        files[BROKER_CONF] = texts[plan.groups_at(machine.host)[0].conf].encode()
        files[CA_FILE] = authority.public_pem
        is_kept = plan.keeps_certificates and not machine.is_added
        hosts = plan.certified_hosts(machine)
        files[SERVER_FILE] = b"" if is_kept else authority.issue(machine.node, hosts)
        write_durably(folder / machine.bundle, pack(files))


def _remove_bundles(folder: Path, machines: Sequence[Machine]) -> None:
    for machine in machines:
        (folder / machine.bundle).unlink(missing_ok=True)


def _write_profiles(folder: Path, plan: Plan, before: Plan | None) -> list[str]:
    """Write the operator's profile, and new addresses into the others; return the changed ones."""
    addresses = {profile.NAME_SERVERS: plan.name_servers, profile.ENDPOINTS: plan.endpoints}
    changed, has_moved = [], before and before.name_servers != plan.name_servers
    for path in sorted(folder.glob("*.profile")) if before else ():
        with suppress(CallerError):
            found = profile.read_profile(path)
            values = {**found.values, **addresses}
            # After a failed command, some have the new name servers already.
            is_own = before and found.name_servers in {before.name_servers, plan.name_servers}
            if is_own and (values != found.values or has_moved):
                profile.Profile(found.path, values).write()
                changed.append(path.name)
    if not (path := folder.absolute() / PROFILE_FILE).exists():
        own = {
            profile.ACCESS_KEY: OPERATOR,
            profile.SECRET_KEY: plan.operator_password,
            "tls.enable": "true",
            "tls.client.trustCertPath": str(path.with_name(CA_FILE)),
            "tls.client.checkHostname": "true",
        }
        profile.Profile(path, addresses | own).write()
    return changed
