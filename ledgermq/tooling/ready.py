"""Checks whether the servers of this machine, or of this container, are ready for clients."""

import os
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from ledgermq.base.config.properties import decode, parse_all
from ledgermq.base.errors import CallerError, LedgerMQError, PeerError
from ledgermq.base.net.addresses import is_loopback, join_address
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.net.own_machine import HOW_TO_OPEN
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.base.net.tls.contexts import ClientTls, client_tls
from ledgermq.process import refused_start
from ledgermq.process.daemon import DaemonParser, apply_java_opt
from ledgermq.process.user_keys import initial_user, inner_credentials
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.route import (
    CATCH_UP_S,
    COMMIT_INDEX,
    DURABLE_INDEX,
    FENCED,
    IS_CLOSED,
    LEADER,
    NO_VOTE,
    NODE,
    OLD_MEMBERS,
    SYNC_S,
    WAITING_FOR,
    link_problem,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.namesrv import RouteRequest
from ledgermq.remoting.names import DEFAULT_TOPIC

from . import processes
from .servers import NameServer

# By kind: the key of the port, and its default.
_PORTS = {
    "namesrv": ("listenPort", 9876),
    "broker": ("listenPort", 10911),
    "proxy": ("grpcServerPort", 8081),
    "relay": ("remotingListenPort", 8080),
}
_ANY_ROUTE = RouteRequest(topic=DEFAULT_TOPIC)
_PAUSE_S = 0.05
_KEYS_HINT = (
    ". Its own files must have keys that it accepts: innerClientAuthenticationCredentials, or an"
    " account in plain_acl.yml"
)
# After five refusals, systemd rejects every start of a unit for up to a minute.
_START_AGAIN = "Then start it again; with systemd, run systemctl reset-failed first"

# Connects to an address, with the TLS and the keys that a server itself has.
Connect = Callable[[str], NameServer]


def states(*, alive: bool = False) -> Iterator[tuple[str, str]]:
    """Yield each server with its address, and why it is not ready; "" if it is.

    Args:
        alive: servers need only answer.
    """
    for kind in ("namesrv", "broker", "proxy"):
        for pid in processes.pids_of(kind):
            yield state_of(kind, pid, alive=alive)
    for file, reason in () if alive else refused_start.saved():
        next_step = f"{_START_AGAIN}. If this machine does not need that server, remove {file}"
        yield file.stem, f"has refused to start: {reason}. {next_step}"


def state_of(kind: str, pid: int, *, alive: bool) -> tuple[str, str]:
    """Return the entry of `states` for one process."""
    troubles: dict[str, Callable[[str, Connect], str]] = {
        "namesrv": partial(_name_server_trouble, alive=alive),
        "broker": partial(_broker_trouble, alive=alive),
        "proxy": _proxy_trouble,
        # It works without name servers for a while, so their loss must not restart it.
        "relay": partial(_name_server_trouble, alive=True),
    }
    server = f"mq{kind}"
    try:
        path, values = _configuration(kind, pid)
        role = "relay" if values.get("enableGrpc", "").lower() == "false" else kind
        address, keys = _address(role, values), _keys(path, values)
        server += f" {address}"
        return server, troubles[role](address, partial(NameServer, tls=_tls(values), keys=keys))
    except (CallerError, OSError) as e:
        return server, f"has settings that cannot be used: {e}"


def connect_as(pid: int) -> Connect:
    """Return what connects with the TLS and the keys of a running broker's own files.

    Raises:
        CallerError, OSError: these files cannot be used.
    """
    path, values = _configuration("broker", pid)
    return partial(NameServer, tls=_tls(values), keys=_keys(path, values))


def _configuration(kind: str, pid: int) -> tuple[Path | None, Mapping[str, str]]:
    """Return the configuration file of a process, with its keys and values."""
    parser = DaemonParser(f"mq{kind}", "")
    parser.add_argument("--proxyConfigPath", dest="config")  # -pc FILE is -p -c FILE, too
    parser.add_argument("--remoting-port")
    options, _ = parser.parse_known_args(processes.words(pid))
    parse, overrides = parse_all, {}
    if kind == "proxy":
        from ledgermq.proxy import config  # noqa: PLC0415 (slow, and most machines have no proxy)

        parse = config.parse
        overrides = config.relay_keys(options.remoting_port, has_file=bool(options.config))
    if not options.config:
        return None, overrides
    path = processes.path_in(pid, options.config)
    text = decode(path.read_bytes())
    found, _ = parse(text, str(path))
    return path, {p.key: p.value for p in found} | overrides


def _keys(path: Path | None, values: Mapping[str, str]) -> Credentials | None:
    """Return keys that the server accepts, from its own files."""
    if values.get("authenticationEnabled", "").lower() == "true":
        with suppress(ValueError):
            return inner_credentials(values.get("innerClientAuthenticationCredentials", ""))
        with suppress(ValueError):
            return initial_user(values.get("initAuthenticationUser", ""))
    return Access.read(path, enabled=False).rules.any_account


def _tls(values: Mapping[str, str]) -> ClientTls | None:
    env = dict(os.environ)
    apply_java_opt(env)
    own = {key: (text, "its file") for key, text in values.items() if key in tls_settings.KEYS}
    return client_tls(tls_settings.read(own, env))


def _address(kind: str, values: Mapping[str, str]) -> str:
    """Return where a process listens."""
    bound = values.get("bindAddress") or os.environ.get("BIND_ADDRESS") or EVERY_ADDRESS[0]
    key, default = _PORTS[kind]
    port = int(values.get(key) or default)
    return join_address("127.0.0.1" if bound in EVERY_ADDRESS else bound, port)


def _name_server_trouble(address: str, connect: Connect, *, alive: bool) -> str:
    with closing(connect(address)) as server:
        try:
            reply = server.ask(request(RequestCode.GET_ROUTEINFO_BY_TOPIC, _ANY_ROUTE.to_ext()))
            if alive:
                return ""
            is_closed = server.ask(request(RequestCode.GET_NAMESRV_CONFIG)).field(IS_CLOSED)
        except OSError, LedgerMQError:
            return "does not answer"
    # Otherwise a rolling upgrade without the systemd units would close all name servers in turn.
    if is_closed and not _has_only_local_brokers():
        return (
            f"refuses other machines. {HOW_TO_OPEN}. For this machine alone, write"
            " bindAddress=127.0.0.1"
        )
    is_waiting = reply.code == ResponseCode.SYSTEM_ERROR
    return "serves no routes yet (waitSecondsForService)" if is_waiting else ""


def _has_only_local_brokers() -> bool:
    """Whether this machine has brokers, and none of them has a bindAddress for other machines."""
    pids = processes.pids_of("broker")
    for pid in pids:
        with suppress(OSError, LedgerMQError):  # its own line reports that
            address = _address("broker", _configuration("broker", pid)[1])
            with closing(connect_as(pid)(address)) as server:
                keys = server.ask(request(RequestCode.GET_BROKER_CONFIG)).body
            found = re.search(r"^bindAddress=(.+)$", keys.decode(errors="replace"), re.MULTILINE)
            if found and not is_loopback(found[1]):
                return False
    return bool(pids)


def _proxy_trouble(address: str, connect: Connect) -> str:
    return "" if connect(address).speaks_http2() else "does not answer"


def _broker_trouble(address: str, connect: Connect, *, alive: bool) -> str:
    """Return why a broker is not ready, "" if it is; a follower must vote and be caught up."""
    try:
        state = _figures(address, connect)
        if state is None:
            return "does not answer"
        return "" if alive else _state_trouble(state, address, connect)
    except PeerError as e:
        if alive:
            return ""
        trouble = f"rejects the request for its state: {e.remark}"
        return trouble + (_KEYS_HINT if e.code == ResponseCode.NO_PERMISSION else "")


def _state_trouble(state: Mapping[str, str], address: str, connect: Connect) -> str:
    if reason := state.get(FENCED):
        return f"is fenced: {reason}"
    is_leader = NODE not in state or state["brokerActive"] == "true"  # or without a group
    if OLD_MEMBERS in state and not (is_leader or LEADER in state):
        return f"has no leader: {state[OLD_MEMBERS]}"
    if waiting := state.get(WAITING_FOR):
        return f"waits for {waiting}"
    if is_leader:
        return lag(state, state, partial(_figures, address, connect))
    if LEADER in state and NO_VOTE in state:
        return "has no vote yet: it still gets the log, or `mqadmin addPeer` has not finished"
    try:
        leader = _figures(state[LEADER], connect) if LEADER in state else None
    except PeerError:
        return ""  # it has other keys while a rolling restart changes them, which must go on
    if leader is None:
        return "has no leader"
    return lag(state, leader, partial(_figures, address, connect))


def lag(
    state: Mapping[str, str],
    leader: Mapping[str, str],
    ask_again: Callable[[], Mapping[str, str] | None],
) -> str:
    """Return why commits could not rely on a node: it must soon have the committed entries."""
    if problem := link_problem(state, leader):
        return f"{problem}: see mqadmin doctor"
    wanted, start_s = int(leader.get(COMMIT_INDEX, 0)), time.monotonic()
    for key, limit_s, problem in (
        (COMMIT_INDEX, CATCH_UP_S, "is {} entries behind its leader"),
        (DURABLE_INDEX, SYNC_S, "has not synced {} committed entries in time: check its disk"),
    ):
        # Masters do not report these indexes.
        while (behind := wanted - int(state.get(key, wanted))) > 0:
            if time.monotonic() >= start_s + limit_s:
                return problem.format(behind)
            time.sleep(_PAUSE_S)
            if not (state := ask_again() or {}):
                return "does not answer"
    return ""


def _figures(address: str, connect: Connect) -> Mapping[str, str] | None:
    """Return a broker's figures (28), None without an answer; raise PeerError if it rejects."""
    with closing(connect(address)) as server:
        try:
            return server.status()
        except PeerError:
            raise
        except OSError, LedgerMQError:
            return None
