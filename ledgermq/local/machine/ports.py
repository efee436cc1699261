"""Checks that ports are free, and reserves free ones.

A port of the ephemeral range without a listener is used by an outgoing connection. Such ports are
retried for some seconds, and for up to a minute after the connection has closed.
"""

import atexit
import errno
import logging
import os
import random
import socket
import time
from collections.abc import Mapping
from pathlib import Path

from ledgermq.base.net.addresses import without_brackets
from ledgermq.base.net.listening import EVERY_ADDRESS, port_trouble, wait_for_closing_ports
from ledgermq.local.errors import PortTakenError, TrialError
from ledgermq.process.port_users import users_of

log = logging.getLogger(__name__)

RETRY_S = 5.0
_PAUSE_S = 0.1
_DEFAULT_RANGE = (49152, 65535)
# Below Linux's ephemeral range, so that no outgoing connection takes the port of a killed node.
_RESERVED = range(10_000, 32_000, 100)
# First port of a reserved block -> the socket that occupies its last one.
_guards: dict[int, socket.socket] = {}


def is_free(host: str, port: int) -> bool:
    """Return True if a server can listen on the port, on `host` and on all addresses."""
    for address in (EVERY_ADDRESS[0], host):
        trouble = port_trouble(address, port)
        if trouble == os.strerror(errno.EADDRINUSE):
            return False
        if trouble:
            raise TrialError(f"Cannot listen on port {port} of {address}: {trouble}")
    return True


def has_listener(host: str, port: int) -> bool:
    """Return True if a server accepts connections there."""
    try:
        socket.create_connection((host, port), 1).close()
    except OSError:
        return False
    return True


def ephemeral_range() -> tuple[int, int]:
    """Return the first and last port that the system uses for outgoing connections."""
    try:
        low, high = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    except OSError:
        return _DEFAULT_RANGE
    return int(low), int(high)


def wait_for_outgoing(host: str, ports: list[int]) -> list[int]:
    """Return the ports in use; retry those of outgoing connections for `RETRY_S` seconds."""
    low, high = ephemeral_range()
    end = time.monotonic() + RETRY_S
    taken = [port for port in ports if not is_free(host, port)]
    while taken and time.monotonic() < end:
        if not all(low <= port <= high and not has_listener(host, port) for port in taken):
            break
        time.sleep(_PAUSE_S)
        taken = [port for port in taken if not is_free(host, port)]
    return taken


def check_ports(host: str, labels: Mapping[int, str]) -> None:
    """Check that servers can listen on the ports; `labels` says for each whose it is.

    Raises:
        PortTakenError: with a line for each process that uses some of them.
    """
    host = without_brackets(host)
    wait_for_closing_ports(
        [(EVERY_ADDRESS[0], port) for port in labels], lambda lines: log.warning("%s", *lines)
    )
    taken: dict[str, list[str]] = {}
    for port in wait_for_outgoing(host, list(labels)):
        taken.setdefault(users_of(port), []).append(f"{port} ({labels[port]})")
    if taken:
        lines = [f"Taken: port {', '.join(ports)} by {users}." for users, ports in taken.items()]
        if len(lines) > 2:
            lines[1:] = [f"{len(lines) - 1} more processes have other ports of this cluster."]
        lines += ["Stop that program, or choose other ports with NAMESRV_PORT, BROKER_PORT,"]
        lines += ["DLEDGER_PORT, PROXY_PORT, RELAY_PORT."]
        raise PortTakenError("\n".join(lines))


def reserve_block() -> int:
    """Return the first of 99 free ports.

    The hundredth stays bound until `release_block` or the end of this program, so no other caller
    gets the block.

    Raises:
        TrialError: no block is free.
    """
    for first in random.sample(_RESERVED, len(_RESERVED)):
        if first in _guards:  # in another network namespace its guard could be bound again
            continue
        guard = socket.socket()
        try:
            guard.bind(("", first + 99))
        except OSError:
            guard.close()
            continue
        if all(is_free("127.0.0.1", port) for port in range(first, first + 99)):
            _guards[first] = guard
            return first
        guard.close()
    raise TrialError("No hundred ports in a row are free between 10000 and 32000.")


def release_block(first: int) -> None:
    """Let others reserve a block again."""
    _guards.pop(first).close()


@atexit.register
def _release_all() -> None:
    for first in list(_guards):
        release_block(first)
