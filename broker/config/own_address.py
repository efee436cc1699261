"""Finds the address of this machine that other hosts can reach. Sends nothing."""

import socket
from collections.abc import Iterable
from contextlib import suppress

from ledgermq.base.net.addresses import is_loopback, join_address, split_address

# Addresses for documentation; the routing table tells how they would be reached.
_ELSEWHERE = ("192.0.2.1", "2001:db8::1")


def own_address(hosts: Iterable[str] = ()) -> str:
    """Return the address from which this machine reaches one of the hosts, or else other networks.

    Without a network: 127.0.0.1.
    """
    return source_address((*hosts, *_ELSEWHERE)) or "127.0.0.1"


def source_address(hosts: Iterable[str]) -> str | None:
    """Return the address from which this machine reaches the first host beyond its loopback."""
    found = (_source_address(host) for host in hosts)
    return next((address for address in found if address and not is_loopback(address)), None)


def seen_from_here(announced: str, host: str) -> str:
    """Return the address of another node of the group, whose host in dLegerPeers is `host`.

    A container may announce 127.0.0.1, where its published ports are for the programs of that
    machine. To the other nodes this would be their own address.
    """
    place = split_address(announced)
    if place is None or not is_loopback(place[0]) or is_loopback(host):
        return announced
    return join_address(host, place[1])


def has_ip(ip: str) -> bool:
    """Whether this machine has an IP address."""
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((ip, 0))
    except OSError:
        return False
    return True


def _source_address(host: str) -> str | None:
    """Return the address from which a packet to the host would leave, IPv4 if possible."""
    with suppress(OSError, ValueError):
        found = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)
        for family, *_, far in sorted(found, key=lambda info: info[0] != socket.AF_INET):
            # Connecting a datagram socket only looks up the route.
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect(far)
                return str(probe.getsockname()[0])
    return None
