"""Listens on both IP families by default, and waits for ports that are about to be free."""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any, Protocol

from ledgermq.base.errors import CallerError

from .addresses import join_address

# Each of them means all IPv4 and IPv6 addresses of this machine, as in Java.
EVERY_ADDRESS = ("0.0.0.0", "::")
# After a failover all clients connect at once, and those beyond the backlog wait for seconds.
# The kernel limits it further: net.core.somaxconn.
BACKLOG = 8192
# The system selects a port that is free for IPv4; it can be in use by IPv6.
_PORT_RETRIES = 5
# From an accepted connection to the first step of a task that its protocol starts.
_ITERATIONS_TO_OPEN = 3
# Linux keeps the local port of a closed connection for 60 s (TIME_WAIT).
_CLOSING_S = 75.0
_PAUSE_S = 0.5
_CLOSING = (
    "port {} was the local port of a closed connection; the start waits until the system"
    " frees it, at most a minute. docs/by-hand.md says how to reserve ports"
)
_CLOSED_STATES = {"FIN_WAIT1", "FIN_WAIT2", "CLOSING", "LAST_ACK", "TIME_WAIT"}


class Listener(Protocol):
    """An `asyncio.Server` or an `Acceptor`."""

    @property
    def sockets(self) -> Sequence[Any]:
        """The listening sockets."""

    def close(self) -> None:
        """Close them; accepted connections stay open."""


def _lacks_family(error: OSError) -> bool:
    """Whether an error means that the machine has no IPv6; some errors of asyncio have no errno."""
    return isinstance(error, socket.gaierror) or error.errno in {
        None,
        errno.EADDRNOTAVAIL,
        errno.EAFNOSUPPORT,
    }


async def listen(factory: Callable[[], asyncio.Protocol], host: str, port: int) -> list[Listener]:
    """Listen on the addresses of a host; 0.0.0.0 and :: are all addresses of this machine.

    Args:
        factory: makes the protocol of a connection.
        host: a name or an IP address.
        port: 0 selects a free port, the same for both families.

    Raises:
        OSError: the port is taken, or the host is not this machine; no socket is left open.
    """
    for _ in range(0 if port else _PORT_RETRIES):
        with suppress(OSError):
            return await _listen_once(factory, host, port)
    return await _listen_once(factory, host, port)


async def _listen_once(
    factory: Callable[[], asyncio.Protocol], host: str, port: int
) -> list[Listener]:
    loop = asyncio.get_running_loop()
    servers: list[Listener] = []
    for address in EVERY_ADDRESS if host in EVERY_ADDRESS else (host,):
        try:
            server = await loop.create_server(
                factory, address, port, backlog=BACKLOG, reuse_address=True
            )
        except OSError as e:
            if servers and _lacks_family(e):
                break
            for opened in servers:
                opened.close()
            raise
        servers.append(server)
        port = server.sockets[0].getsockname()[1]
    return servers


def cannot_listen(host: str, port: int, error: OSError) -> CallerError:
    """Return the error of a server for which `listen` has failed; it says what to do."""
    # Newer versions of asyncio set no errno for an address of another machine.
    if isinstance(error, socket.gaierror) or error.errno in (None, errno.EADDRNOTAVAIL):
        advice = "Choose an address of this machine: ip addr"
    else:
        advice = f"Find the process that uses it: lsof -i:{port}"
    place = join_address(host, port)
    return CallerError(f"cannot listen on {place}: {error.strerror or error}. {advice}")


async def stop_listening(servers: list[Listener]) -> None:
    """Close the servers and remove them from the list; their open connections stay.

    asyncio leaks a connection if the server closes in the loop iteration after the accept. So
    the servers stop accepting, and close some iterations later: when the last connection is known
    to its protocol, and a task that serves it has started.
    """
    loop = asyncio.get_running_loop()
    for server in servers:
        for listener in server.sockets:
            loop.remove_reader(listener.fileno())
    for _ in range(_ITERATIONS_TO_OPEN if servers else 0):
        await asyncio.sleep(0)
    for server in servers:
        server.close()
    servers.clear()


def port_trouble(host: str, port: int) -> str:
    """Return why `listen` would fail at this moment, or would not get local clients; else ""."""
    if host in EVERY_ADDRESS:
        # With SO_REUSEADDR, macOS binds all addresses beside another program's 127.0.0.1.
        in_use = os.strerror(errno.EADDRINUSE)
        if port_trouble("127.0.0.1", port) == in_use:
            return in_use
    probes: list[socket.socket] = []
    try:
        for address in EVERY_ADDRESS if host in EVERY_ADDRESS else (host,):
            try:
                family = socket.getaddrinfo(address, port, type=socket.SOCK_STREAM)[0][0]
                probes.append(socket.create_server((address, port), family=family))
            except OSError as e:
                if not (probes and _lacks_family(e)):
                    return (e.strerror or str(e)).partition(" (while")[0]
    finally:
        for probe in probes:
            probe.close()
    return ""


def is_closing(port: int) -> bool:
    """Whether only closed connections occupy a port; on macOS, only root can tell."""
    import psutil  # noqa: PLC0415 (a server needs it only if a port is in use)

    with suppress(psutil.Error, OSError):
        held = [s for s in psutil.net_connections("tcp") if s.laddr and s.laddr.port == port]
        return bool(held) and all(s.pid is None and s.status in _CLOSED_STATES for s in held)
    return False


def wait_for_closing_ports(
    places: Collection[tuple[str, int]], warn: Callable[[Iterable[str]], None]
) -> None:
    """Wait while only closed connections occupy the ports, at most 75 s.

    The default ports of peers are in the range from which the system assigns local ports.

    Args:
        places: host and port of each listener.
        warn: called with a warning before the wait begins.
    """
    end_s = time.monotonic() + _CLOSING_S
    warned = False
    while time.monotonic() < end_s:
        held = [p for host, p in places if port_trouble(host, p) and is_closing(p)]
        if not held:
            return
        if not warned:
            warned = True
            warn([_CLOSING.format(", ".join(map(str, held)))])
        time.sleep(_PAUSE_S)
