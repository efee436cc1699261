"""Checks the arguments of a `Node`, and its folder."""

import re
import socket
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from os import PathLike, fspath
from os.path import isfile
from pathlib import Path
from typing import Literal

from ledgermq.base.errors import CallerError
from ledgermq.base.net.addresses import checked_address, is_host, is_ip, is_loopback
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.net.tls.contexts import client_tls, server_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.base.net.tls.shared_secret import SharedSecret, read_secrets
from ledgermq.dledger.config import ServerConfig
from ledgermq.dledger.disk import Disk, ensure_folder
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import NodeId, RaftConfig, Timing
from ledgermq.dledger.names import NODE_GROUP, NODE_NAMES
from ledgermq.dledger.rpc.security import NO_DEMANDS, PeerSecurity
from ledgermq.dledger.store.segments import translated_errors

from .errors import UsageError
from .records import too_new
from .values import Tls

MIN_FILE_BYTES, MAX_FILE_BYTES = 64 << 10, 1 << 30
# Only whole files of the entry index are removed, so a broker's would fill a small disk.
_INDEX_BYTES = 4 << 20
_NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")
# An empty file whose name has the version of the store.
_MARK = "node-1"
_ANY_MARK = re.compile(r"node-\d+")
_OF_A_BROKER = re.compile(r"identity\.json|hardstate|data|commitlog|consumequeue|dledger-.*")


def check_number(name: str, value: object, low: float, high: float, *, whole: bool = True) -> None:
    """Raise `UsageError` unless an argument is a number in this range."""
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if not (is_number and low <= value <= high and (isinstance(value, int) or not whole)):  # type: ignore[operator]
        kind = "a whole number" if whole else "a number of seconds"
        raise UsageError(f"{name} is {value!r}. Pass {kind} from {low} to {high}")


def checked_name(name: str) -> NodeId:
    """Return the name of a member; raise `UsageError` if it is malformed."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise UsageError(f"{name!r} is no name of a node. Use 1 to 64 of A-Z, a-z, 0-9 and _.-")
    return NodeId(name)


def checked_member(name: str, address: str) -> tuple[NodeId, tuple[str, int]]:
    """Return name, host and port of a member; raise `UsageError` if one is malformed."""
    node = checked_name(name)
    try:
        host, port = checked_address(str(address), "10.0.0.1:7001")
    except ValueError as e:
        raise UsageError(f"the address of {name} {e}") from None
    if not is_host(host) or host in EVERY_ADDRESS:
        raise UsageError(f"the others cannot reach {name} at {host!r}. Write its IP or hostname")
    return node, (host, port)


def check_exposure(host: str, security: PeerSecurity) -> None:
    """Raise `UsageError` for a host beyond loopback, unless the peers must prove who they are."""
    if security == NO_DEMANDS and not is_loopback(host):
        raise UsageError(
            f"{host} is not a loopback address, so anyone who reaches it could change the log."
            " Open all nodes with secret_file or tls"
        )


def peer_security(secret_file: str | PathLike[str] | None, tls: Tls | None) -> PeerSecurity:
    """Read the secret and the certificates; raise `UsageError` if a file is missing or wrong."""
    if not isinstance(tls, Tls | None):
        raise UsageError(f"tls is {tls!r}. Pass Tls(cert_file=…, key_file=…, ca_file=…)")
    is_file = isinstance(secret_file, str | PathLike) and isfile(secret_file)  # noqa: PTH113
    if secret_file is not None and not is_file:
        # The error does not quote the argument, because that may be the secret itself.
        raise UsageError(
            "secret_file names no file that this user can see. Create one, and copy it to all"
            " nodes: openssl rand -hex 32 >peer.secret"
        )
    try:
        secret = (
            None
            if secret_file is None
            else SharedSecret(partial(read_secrets, Path(secret_file).absolute()))
        )
        if tls is None:
            return PeerSecurity(secret=secret)
        files = {"certPath": tls.cert_file, "keyPath": tls.key_file, "trustCertPath": tls.ca_file}
        values = {f"tls.server.{key}": fspath(Path(at).absolute()) for key, at in files.items()}
        keys = TlsSettings(values | {"tls.server.mode": "enforcing"}, NODE_NAMES.tls)
        server, client = server_tls(keys, client_auth="require"), client_tls(keys, checks_host=True)
    except CallerError as e:
        raise UsageError(str(e)) from None
    return PeerSecurity(server, client, secret, needs_certificate=True)


def server_config(
    name: str,
    peers: Mapping[str, str],
    folder: str | PathLike[str],
    *,
    security: PeerSecurity,
    listen_host: str | None,
    election_timeout: float,
    file_bytes: int,
    recover: bool | Literal["force"],
) -> ServerConfig:
    """Return the configuration for these arguments of `Node`, or raise `UsageError`."""
    if not isinstance(peers, Mapping) or name not in peers:
        raise UsageError(
            f"peers is {peers!r}. Pass a dict with the address of each node, this one included,"
            f" such as {{{name!r}: '127.0.0.1:7001'}}"
        )
    if not isinstance(folder, str | PathLike) or not fspath(folder):
        raise UsageError(f"folder is {folder!r}. Pass the path of this node's store")
    if isfile(folder):  # noqa: PTH113 - unlike Path.is_file, it raises no error
        raise UsageError(f"{folder} is a file. Pass a folder for this node's store")
    places = dict(checked_member(*peer) for peer in peers.items())
    if len({*places.values()}) < len(places):
        raise UsageError(f"two of the peers {dict(peers)} have the same address. Correct one")
    listen_host = listen_host or places[NodeId(name)][0]
    for host in (listen_host, *(host for host, _ in places.values())):
        check_exposure(host, security)
    check_number("election_timeout", election_timeout, 0.1, 60, whole=False)
    check_number("file_bytes", file_bytes, MIN_FILE_BYTES, MAX_FILE_BYTES)
    if recover not in {False, True, "force"}:
        raise UsageError(f"recover is {recover!r}. Pass False, True or 'force'")
    election_ms = round(election_timeout * 1000)
    timing = Timing(election_ms * 3 // 20, election_ms, election_ms * 9 // 5)
    return ServerConfig(
        # The jobs of a leader make it slower than the others, and would move with it.
        raft=RaftConfig(NodeId(name), tuple(sorted(places)), timing, moves_slow_leader=False),
        group=NODE_GROUP,
        members=places,
        folder=Path(folder).absolute(),
        data_folder=None,
        segment_bytes=file_bytes,
        index_bytes=_INDEX_BYTES,
        sync_flush=True,
        flush_interval_ms=0,
        address="",
        listen_host=listen_host,
        security=security,
        bootstrap=bool(recover),
        force=recover == "force",
    )


async def with_listen_ip(config: ServerConfig, host: Host) -> ServerConfig:
    """Resolve the name on which a node listens, for which asyncio would use its default threads.

    Raises:
        CallerError: it has no address.
    """
    name, port = config.listen_host, config.members[config.raft.self_id][1]
    if is_ip(name):
        return config
    try:
        found = await host.look_up(name, port, type=socket.SOCK_STREAM)
    except (OSError, ValueError) as e:
        raise CallerError(f"cannot listen on {name}: {e}. Correct peers or listen_host") from e
    first = min(found, key=lambda info: info[0] != socket.AF_INET)
    return replace(config, listen_host=first[4][0])


def claim_folder(folder: Path, disk: Disk) -> None:
    """Mark a new store as a library's.

    Raises:
        CallerError: the folder has a broker's store, or a newer release's; nothing was changed.
    """
    with translated_errors(folder, "open"):
        names = disk.names(folder)
        if any(_ANY_MARK.fullmatch(name) and name != _MARK for name in names):
            raise too_new(f"the store in {folder}")
        if _MARK in names:
            return
        if found := next(filter(_OF_A_BROKER.fullmatch, names), None):
            raise CallerError(
                f"{folder} has {found}, but not the file {_MARK}: it is a broker's store, or"
                " another program's folder. Give this node an empty folder"
            )
        ensure_folder(disk, folder)
        disk.close(disk.open(folder / _MARK, create=True))
        disk.sync_folder(folder)
