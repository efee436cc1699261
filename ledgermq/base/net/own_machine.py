"""Tells this machine's addresses from others, for servers that serve only their own machine."""

import asyncio
import logging
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from ledgermq.base.log_once import LogOnce

log = logging.getLogger(__name__)

# Returns why the requests of a connection are refused; "" if they are served.
Refusal = Callable[[asyncio.BaseTransport], str]

HOW_TO_OPEN: Final = (
    "Set up accounts (docs/security.md). Or, if every machine that reaches it may read and change"
    " everything, add the line bindAddress=0.0.0.0 to its configuration file, or start it with"
    " BIND_ADDRESS=0.0.0.0"
)
_LOG_AGAIN_MS: Final = 60_000
_LOOK_UP_S: Final = 3.0


def _plain(ip: str) -> str:
    """Return an IP address without its zone, and without the IPv6 form of an IPv4 address."""
    address = ip_address(ip.partition("%")[0])
    return str(getattr(address, "ipv4_mapped", None) or address)


def is_own_ip(ip: str) -> bool:
    """Whether an IP address is this machine's now.

    A test with `bind` would accept every address where `ip_nonlocal_bind` is set.
    """
    address = ip_address(_plain(ip))
    if address.is_loopback or address.is_unspecified:
        return True
    import psutil  # noqa: PLC0415 (most connections do not need it)

    try:
        found = [one for addresses in psutil.net_if_addrs().values() for one in addresses]
    except OSError:  # the systemd units forbid its netlink socket; a guess could open a server
        return False
    families = socket.AF_INET, socket.AF_INET6
    return any(one.family in families and _plain(one.address) == str(address) for one in found)


def ips_of(host: str) -> set[str]:
    """Look a host up; the set is empty if it is unknown, or if the resolver is silent."""
    found: set[str] = set()

    def look_up() -> None:
        with suppress(OSError, ValueError):
            found.update(str(info[4][0]) for info in socket.getaddrinfo(host, None))

    thread = threading.Thread(target=look_up, daemon=True)
    thread.start()
    thread.join(_LOOK_UP_S)
    return set(found)


class OwnMachine:
    """The `Refusal` of a server that serves only its own machine.

    The socket's addresses decide, so the clients of a local tunnel or relay are served.
    """

    def __init__(self, program: str) -> None:
        self._program = program
        # Java's clients do not show the error, so the log is the only place where users see it.
        self._once = LogOnce(log, _LOG_AGAIN_MS)

    def __call__(self, transport: asyncio.BaseTransport) -> str:
        """Return why a connection is refused, and log that; "" if it comes from this machine."""
        far, own = (transport.get_extra_info(name) or ("", 0) for name in ("peername", "sockname"))
        if far[0] and (far[0] == own[0] or is_own_ip(far[0])):
            return ""
        reason = f"{self._program} at {own[0]} serves only its own machine. {HOW_TO_OPEN}"
        self._once.warning("%s is refused: %s", far[0], reason)
        return reason


def refuses_none(_transport: asyncio.BaseTransport) -> str:
    """The `Refusal` of a server that serves other machines."""
    return ""
