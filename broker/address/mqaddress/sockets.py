"""`mqaddress socket`: listens at a group address, and passes the sockets to the nodes.

A socket stays in the network in which it was created. So nodes in other containers can accept the
connections to this container's published port, and no data passes through this process.
"""

import os
import select
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path

from . import AddressError

_MAX_NODES = 64


def offer_name(port: int) -> str:
    """Return the name of the Unix socket at which nodes get the sockets."""
    return f"external-{port}.sock"


def offer_sockets(port: int, folder: str) -> None:
    """Run until SIGTERM. Each node stays connected, which tells it when this process ends.

    Raises:
        AddressError: a port is taken, or the folder is unusable.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        sockets = [
            socket.create_server(("", p), backlog=socket.SOMAXCONN) for p in (port, port - 2)
        ]
    except OSError as e:
        raise AddressError(
            f"cannot listen on the ports {port} and {port - 2}: {e.strerror}. Free them, and set"
            " groupAddressSocketExternal=true for all nodes"
        ) from e
    offering = _listen(Path(folder), offer_name(port))
    links: list[socket.socket] = []
    while True:
        watched = [*links, offering] if len(links) < _MAX_NODES else links
        for ready in select.select(watched, [], [])[0]:
            if ready is offering:
                with suppress(OSError):
                    links.append(offering.accept()[0])
                    socket.send_fds(links[-1], [b"\0"], [s.fileno() for s in sockets])
            else:
                links.remove(ready)
                ready.close()


def _listen(folder: Path, name: str) -> socket.socket:
    offering = socket.socket(socket.AF_UNIX)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        os.chdir(folder)  # the address of a Unix socket has at most 103 bytes
        Path(name).unlink(missing_ok=True)
        offering.bind(name)
        Path(name).chmod(0o600)
        offering.listen()
    except OSError as e:
        raise AddressError(
            f"cannot use {folder}: {e.strerror}. Name the nodes' groupAddressSocketDir, and run"
            " this command as their user"
        ) from e
    return offering
