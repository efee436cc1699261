"""Lets containers that have separate networks act as one machine.

Their servers announce 127.0.0.1, where the machine publishes their ports. Inside a container that
is the container itself, so LEDGERMQ_LOOPBACK_HOSTS says which host has which port.
"""

import asyncio
import os
import socket
from functools import lru_cache

from ledgermq.base.errors import CallerError
from ledgermq.base.tasks import gather

from .addresses import is_loopback, split_address

_VARIABLE = "LEDGERMQ_LOOPBACK_HOSTS"
_LOOK_UP_S = 2.0


def hosts_by_port() -> dict[int, str]:
    """Return the entries of the variable; raise CallerError for a malformed one."""
    return _parse(os.environ.get(_VARIABLE, ""))


@lru_cache(maxsize=1)
def _parse(text: str) -> dict[int, str]:
    hosts = {}
    for entry in text.replace(";", " ").split():
        if (place := split_address(entry)) is None:
            raise CallerError(f"{_VARIABLE} has {entry!r}. Write it like n0:10911;n1:10921")
        hosts[place[1]] = place[0]
    return hosts


def host_to_dial(host: str, port: int) -> str:
    """Return the host at which this process reaches an address."""
    return hosts_by_port().get(port, host) if is_loopback(host) else host


async def is_loopback_host(ip: str) -> bool:
    """Whether one of the hosts has this IP now. The name of a stopped container has none."""
    loop, names = asyncio.get_running_loop(), set(hosts_by_port().values())

    async def has_ip(name: str) -> bool:
        try:
            async with asyncio.timeout(_LOOK_UP_S):
                found = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except OSError, ValueError:
            return False
        return any(info[4][0] == ip for info in found)

    return any(await gather(*map(has_ip, names)))
