"""Finds the IP addresses of a host name, and names one of them together with that name."""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.threads import in_own_thread

from .addresses import join_address, split_address, without_brackets

SLOW_DNS: Final = "the DNS look-up of"
# With its defaults, glibc tries three silent DNS servers for 30 s.
LOOKUP_S: Final = 60.0
_MAX_NAMES: Final = 1000
# When the last look-up of each name began and ended; the end is None while it runs.
_times_ms: dict[str, tuple[int, int | None]] = {}


def is_ip(host: str) -> bool:
    """Whether a text is an IP address. Raises ValueError for a null character."""
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):
            socket.inet_pton(family, host)
            return True
    return False


async def address_info(*place: Any, **options: Any) -> Any:
    """`socket.getaddrinfo`, outside the loop's thread pool, which a silent resolver would fill."""
    try:
        return await in_own_thread(partial(socket.getaddrinfo, *place, **options), LOOKUP_S)
    except TimeoutError:
        problem = f"no response from the DNS resolver within {LOOKUP_S:g} s"
        raise socket.gaierror(socket.EAI_AGAIN, problem) from None


async def ips_of(host: str) -> list[str]:
    """Return a host's IP addresses; those of IPv4 come first, as in Java.

    Raises:
        OSError, ValueError: the look-up has failed, or the text cannot be a host name.
    """
    if is_ip(host):
        return [host]
    if len(_times_ms) >= _MAX_NAMES:
        _times_ms.clear()
    began_ms = mono_ms()
    if _times_ms.get(host, (0, 0))[1] is not None:  # else an older one runs, and says more
        _times_ms[host] = began_ms, None
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    finally:
        _times_ms[host] = began_ms, mono_ms()
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return list(dict.fromkeys(str(info[4][0]) for info in found))


def slow_look_ups(addresses: Iterable[str], timeout_ms: int) -> str:
    """Return an addition to the text of a timeout, if look-ups took at least half of its time."""
    now_ms, slow = mono_ms(), []
    for host, _ in filter(None, map(split_address, addresses)):
        began_ms, ended_ms = _times_ms.get(host, (0, 0))
        until_ms = now_ms if ended_ms is None else ended_ms
        if 2 * (until_ms - max(began_ms, now_ms - timeout_ms)) >= timeout_ms:
            verb = "has not ended after" if ended_ms is None else "took"
            slow.append(f"{SLOW_DNS} {host} {verb} {until_ms - began_ms} ms")
    return f" ({', '.join(slow)}; check the resolvers, or use an IP address)" if slow else ""


async def servers_behind(address: str) -> list[str]:
    """Return "name/ip:port" for each server of "name:port"; an IP address stands for itself.

    A name with IPv4 addresses gets only those, because its IPv6 addresses are the same servers.
    Raises as `ips_of`.
    """
    place = split_address(address)
    if place is None or is_ip(place[0]):
        return [address]
    ips = await ips_of(place[0])
    chosen = sorted(ip for ip in ips if (":" in ip) == (":" in ips[0]))
    return [f"{place[0]}/{join_address(ip, place[1])}" for ip in chosen]


def split_name(host: str) -> tuple[str, str]:
    """Return the name and the IP address of "name/ip"; any other host stands for both."""
    name, _, rest = host.partition("/")
    return (name, ip) if is_ip(ip := without_brackets(rest)) else (host, host)
