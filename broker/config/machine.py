"""Checks of a configuration against this machine: its folders, addresses and ports."""

import errno
import os
import re
import shlex
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlsplit

from ledgermq.base.config import store_folders
from ledgermq.base.config.keys import keys_of
from ledgermq.base.errors import CallerError
from ledgermq.base.net.addresses import split_address
from ledgermq.base.net.listening import is_closing, port_trouble
from ledgermq.base.net.own_machine import HOW_TO_OPEN, ips_of, is_own_ip
from ledgermq.base.net.tls.certificates import warn_of_end
from ledgermq.base.private_files import is_readable_by_others
from ledgermq.dledger.disk import OsDisk
from ledgermq.process.port_users import users_of
from ledgermq.process.reading import NOT_SET, Place
from ledgermq.remoting.acl.access import Access

from .access import read_access, secret_files
from .checks import listeners
from .fields import BrokerConfig
from .peer_security import peer_security

_KEYS = keys_of(BrokerConfig)


class Findings(NamedTuple):
    """Problems prevent a start on this machine; warnings do not."""

    problems: list[str]
    warnings: list[str]


class Machine(Protocol):
    """What the checks need to know about a machine."""

    def has_address(self, host: str) -> bool:
        """Whether a host name or an IP address belongs to the machine."""

    def is_elsewhere(self, host: str) -> bool:
        """Whether a host name or an IP address leads to another machine."""

    def port_trouble(self, host: str, port: int) -> str:
        """Why no process can listen there now, "" when one can."""

    def is_locked(self, path: Path) -> bool:
        """Whether another process has locked a file or folder."""


class ThisMachine:
    """The machine that runs this program."""

    def has_address(self, host: str) -> bool:
        """Whether a socket can be bound to the address, or to one that the name resolves to."""
        try:
            found = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)
        except OSError:
            return False
        return any(_can_bind(family, address) for family, _, _, _, address in found)

    def is_elsewhere(self, host: str) -> bool:
        """An unknown name leads nowhere."""
        return not all(map(is_own_ip, ips_of(host)))

    def port_trouble(self, host: str, port: int) -> str:
        """The system's error; "" if only ended connections hold the port: a start waits then."""
        trouble = port_trouble(host, port)
        if trouble == os.strerror(errno.EADDRINUSE):
            return "" if is_closing(port) else f"{trouble} by {users_of(port)}"
        return trouble

    def is_locked(self, path: Path) -> bool:
        """Try to take the lock of a store, and release it."""
        disk = OsDisk()
        try:
            if path.exists():
                disk.close(disk.lock(path, folder=path.is_dir()))
        except BlockingIOError:
            return True
        except OSError:
            return False  # no permission: the start reports it
        return False


def _can_bind(family: int, address: tuple[Any, ...]) -> bool:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind(address)
    except OSError as e:
        return e.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
    return True


def has_store(config: BrokerConfig) -> bool:
    """Whether a broker, ours or Java's, has used the folder of this configuration."""
    root = config.store_path_root_dir
    try:
        return any(path.exists() for path in (root / "lock", *root.glob("dledger-*/lock")))
    except OSError:
        return False  # for example a name that is too long: the start reports it


def check_machine(config: BrokerConfig, place: Place, machine: Machine) -> Findings:
    """Check addresses and folders, as a start does.

    Args:
        config: the values that could be read, defaults for the others.
        place: field name -> where it was set.
        machine: `ThisMachine()` except in tests.
    """
    found = Findings([], [])
    _check_addresses(config, place, machine, found)
    _check_markers(config, place, found)
    _check_folders(config, place, found)
    _check_other_stores(config, place, machine, found)
    _check_kind_of_store(config, place, found)
    _check_former_store(config, place, found)
    _check_security(config, place, found)
    found.problems.extend(filter(None, [why_closed(config, place, machine)]))
    return found


def why_closed(config: BrokerConfig, place: Place, machine: Machine) -> str:
    """Return why a broker that would refuse the machines in its own file does not start, or ""."""
    if config.serves_others:
        return ""
    address_server = urlsplit(config.address_server_url).hostname
    named = {
        "dleger_peers": [host for host, _ in config.dleger_peers.values() if config.in_group],
        "namesrv_addr": [found[0] for found in map(split_address, config.namesrv_addr) if found],
        "address_server_url": [address_server or ""] if config.uses_address_server else [],
    }
    for name, hosts in named.items():
        if host := next(filter(machine.is_elsewhere, hosts), None):
            return (
                f"{place(name)}: {_KEYS[name].name} names {host}, another machine, but this broker"
                f" would serve only its own. {HOW_TO_OPEN}. Its name servers need the same"
            )
    return ""


def _check_security(config: BrokerConfig, place: Place, found: Findings) -> None:
    try:
        access = read_access(config)
    except CallerError as e:
        found.problems.append(f"{place(config.access_field)}: {e}")
        access = Access()
    try:
        peer_security(config, access)
    except CallerError as e:
        found.problems.append(str(e))
    files = {config.tls.path(f"tls.{side}.certPath") for side in ("server", "client")}
    found.warnings.extend(filter(None, (warn_of_end(file) for file in files if file)))
    found.warnings.extend(
        f"{file} has secrets, and every user of this machine can read it. Run chmod o= on it"
        for file in secret_files(config, access)
        if is_readable_by_others(file)
    )


def check_in_use(config: BrokerConfig, place: Place, machine: Machine) -> Findings:
    """Check for ports and stores that another process uses."""
    found = Findings([], [])
    reported: set[tuple[str, str]] = set()
    for use, (host, port) in listeners(config).items():
        # `check_machine` has reported an address that this machine does not have.
        if not machine.has_address(host) or not (trouble := machine.port_trouble(host, port)):
            continue
        key = use.partition(" ")[0]
        if (key, trouble) in reported:
            continue  # listenPort and listenPort - 2, by the same process
        reported.add((key, trouble))
        text = f"{use} is {port}, and no process can listen there now: {trouble}"
        if use.startswith("dLeger"):
            found.problems.append(
                f"{place('dleger_peers')}: {text}. Free the port, or write another one"
            )
            continue
        advice = (
            f"Free the port, or write listenPort={_free_listen_port(config, machine)}: a broker"
            " uses the ports from listenPort - 2 to listenPort + 1 (haListenPort)"
        )
        if use == "haListenPort":
            found.warnings.append(
                f"{place('ha_listen_port')}: {text}. No slave can connect to this master. {advice}"
            )
        else:
            found.problems.append(f"{place('listen_port')}: {text}. {advice}")
    found.problems.extend(_stores_in_use(config, place, machine))
    return found


def _free_listen_port(config: BrokerConfig, machine: Machine) -> int:
    """A port that is free, as its neighbours are; the configured one if there is none."""
    host, port = config.host, config.listen_port
    return next(
        (
            other
            for other in range(port + 10, 65_000, 10)
            if not any(machine.port_trouble(host, other + near) for near in (-2, 0, 1))
        ),
        port,
    )


def _stores_in_use(config: BrokerConfig, place: Place, machine: Machine) -> Iterator[str]:
    root = config.store_path_root_dir
    if machine.is_locked((config.dledger_dir if config.in_group else root) / "lock"):
        default = "" if "store_path_root_dir" in config.sources else ", the default,"
        name = re.split(r"[^\w.-]", config.broker_name)[0]
        own = config.dleger_self_id if config.in_group else config.broker_id
        yield (
            f"{place('store_path_root_dir')}: storePathRootDir is {root}{default} and is in use"
            " by another process. Stop that process, or give this broker a folder of its own, like"
            f" storePathRootDir={root}-{name}-{own}"
        )
    if config.in_group:
        return
    folders = [folder for folder in _folders(config).values() if folder.parent != root]
    used = {folder.parent for folder in folders if folder != root and machine.is_locked(folder)}
    paths = _folders(config) | _marker_files(config)
    names = [name for name, path in paths.items() if path.parent in used and path != root]
    if names:
        keys = ", ".join(_KEYS[name].name for name in names)
        where = " and ".join(map(str, sorted(used)))
        yield (
            f"{place(names[0])}: {where} is in use by another broker."
            f" Remove {keys}: then this broker has all in its storePathRootDir"
        )


def refuse_other_node(config: BrokerConfig) -> None:
    """Refuse a folder with the store of another node: both would write the same queues."""
    own = config.dledger_dir.name
    for folder in sorted(config.store_path_root_dir.glob("dledger-*")):
        if folder.name != own:
            raise CallerError(
                f"{config.store_path_root_dir} holds the store of node"
                f" {folder.name.removeprefix('dledger-')!r}, this node is"
                f" {config.dleger_self_id!r}. Correct dLegerSelfId, or give this node its own"
                " storePathRootDir"
            )


def replace_marker_folders(config: BrokerConfig) -> list[str]:
    """Remove the empty folders that guides tell users to create where the store has files.

    Returns:
        A warning for each.

    Raises:
        CallerError: a folder is not empty; its content is unchanged.
    """
    warnings = []
    for field_name, path in _marker_folders(config):
        try:
            path.rmdir()
        except OSError as e:
            raise CallerError(_full_marker(NOT_SET, field_name, path)) from e
        warnings.append(f"{path} was an empty folder; {_KEYS[field_name].name} is a file there now")
    return warnings


def _marker_files(config: BrokerConfig) -> dict[str, Path]:
    """Field name -> path of each marker file."""
    markers = {"abort_file": config.abort_path}
    return markers if config.in_group else markers | {"store_checkpoint": config.checkpoint_path}


def _marker_folders(config: BrokerConfig) -> Iterator[tuple[str, Path]]:
    """(field name, path) of each marker file in whose place there is a folder."""
    return ((name, path) for name, path in _marker_files(config).items() if path.is_dir())


def _full_marker(place: str, field_name: str, path: Path) -> str:
    return (
        f"{place}: {_KEYS[field_name].name} is {path}, which must be a file but is a folder with"
        " content. Move that folder away, or name another file"
    )


def _check_markers(config: BrokerConfig, place: Place, found: Findings) -> None:
    for name, path in _marker_folders(config):
        if any(path.iterdir()):
            found.problems.append(_full_marker(place(name), name, path))
        else:
            found.warnings.append(
                f"{place(name)}: {_KEYS[name].name} is {path}, which must be a file but is an empty"
                f" folder. The start replaces it; rmdir {path} removes it now"
            )


def _check_addresses(config: BrokerConfig, place: Place, machine: Machine, found: Findings) -> None:
    if not machine.has_address(config.host):
        found.problems.append(
            f"{place('bind_address')}: bindAddress is {config.host}, no address of this"
            " machine, so the broker cannot listen there. Write one that ip addr shows, or 0.0.0.0"
            " for all"
        )
    if "broker_ip1" in config.sources and not machine.has_address(config.broker_ip1):
        found.warnings.append(
            f"{place('broker_ip1')}: brokerIP1 is {config.broker_ip1}, no address of this machine:"
            " clients cannot connect unless something forwards it here. See the addresses: ip addr"
        )


def _folders(config: BrokerConfig) -> dict[str, Path]:
    """Field name -> folder, for each folder that this kind of broker writes."""
    folders = {
        "store_path_root_dir": config.store_path_root_dir,
        "store_path_consume_queue": config.consume_queue_dir,
        "store_path_index": config.index_dir,
    }
    if config.in_group:
        return folders | {"store_path_dledger_commit_log": config.dledger_data_dir}
    return folders | {"store_path_commit_log": config.commit_log_dir}


def _check_folders(config: BrokerConfig, place: Place, found: Findings) -> None:
    """Each folder must be writable, or possible to create; report each obstacle once."""
    blocked: set[Path] = set()
    for name, folder in _folders(config).items():
        existing = next(p for p in (folder, *folder.parents) if os.path.lexists(p))
        if existing in blocked:
            continue
        if not existing.is_dir():
            reason = os.strerror(errno.ENOTDIR)
        elif not os.access(existing, os.W_OK | os.X_OK):
            reason = os.strerror(errno.EACCES)
        else:
            continue
        blocked.add(existing)
        found.problems.append(
            f"{place(name)}: {_KEYS[name].name} is {folder}, and {existing}: {reason}."
            " Choose a folder that this user can write"
        )


def _check_other_stores(
    config: BrokerConfig, place: Place, machine: Machine, found: Findings
) -> None:
    """No folder of this broker may be inside the store of another broker."""
    root = config.store_path_root_dir
    for name, folder in _folders(config).items():
        if name not in config.sources or folder.is_relative_to(root):
            continue
        for above in folder.parents:
            locks = [p for p in (above / "lock", *above.glob("dledger-*/lock")) if p.is_file()]
            if not locks or not (above / "config").is_dir():
                continue
            text = f"{place(name)}: {_KEYS[name].name} is {folder}, in the store {above} of another"
            if any(machine.is_locked(lock) for lock in locks):
                found.problems.append(f"{text} broker, which is running. Choose another folder")
            else:
                found.warnings.append(
                    f"{text} broker. Two brokers must not share a folder: choose another one,"
                    " unless that broker will never start again"
                )
            break


def _check_former_store(config: BrokerConfig, place: Place, found: Findings) -> None:
    """A node of a shipped file must not start empty while its store is at the former place."""
    root, home = config.store_path_root_dir, store_folders.home_folder()
    if not config.in_group or root.parent != home or has_store(config):
        return
    if store_folders.has_own(f"{root.name}/{config.dledger_dir.name}/identity.json"):
        former, target = store_folders.FORMER_FOLDER / root.name, shlex.quote(str(home))
        found.problems.append(
            f"{place('store_path_root_dir')}: {root} has no store, but this node has one in"
            f" {former}. Remove that to start empty, or stop its broker and move it:"
            f" mkdir -p {target} && mv {former} {target}/"
        )


def _is_java_log(folder: Path) -> bool:
    """Whether only Java's DLedger has written there: our nodes first write identity.json."""
    return (folder / "currterm").exists() and not (folder / "identity.json").exists()


def _check_kind_of_store(config: BrokerConfig, place: Place, found: Findings) -> None:
    """A group's node and a master do not read each other's messages."""
    root, where = config.store_path_root_dir, place("enable_dleger_commit_log")
    if not config.in_group:
        for folder in sorted(root.glob("dledger-*")):
            found.problems.append(
                f"{where}: {root} holds the store of a group's node,"
                f" {folder.name.removeprefix('dledger-')}, and only a broker with"
                " enableDLegerCommitLog=true reads its messages. Set that, or choose another"
                " storePathRootDir"
            )
    elif _is_java_log(config.dledger_dir):
        found.problems.append(
            f"{place('store_path_root_dir')}: {config.dledger_dir} holds the log of a Java broker's"
            " group. Choose another storePathRootDir, and fill it from there: mqadmin importStore"
        )
    elif config.commit_log_dir.is_dir() and any(config.commit_log_dir.iterdir()):
        found.warnings.append(
            f"{where}: {config.commit_log_dir} holds a standalone commitlog, and a group's node"
            " does not read its messages. Consume them first with enableDLegerCommitLog=false"
        )
