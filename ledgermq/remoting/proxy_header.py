"""Parses the PROXY protocol header with which a load balancer names its client. No I/O.

Source: "The PROXY protocol, versions 1 & 2" of HAProxy, sections 2.1 and 2.2.
"""

import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from .acl.white_addresses import WhiteAddresses

NO_BALANCERS: Final = "none"
# Version 2 allows 64 KiB of extensions; load balancers send a few hundred bytes at most.
MAX_BYTES: Final = 4096
_V1, _V2 = b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"
_V1_MAX_BYTES: Final = 107
_V1_FAMILIES: Final = {"TCP4": IPv4Address, "TCP6": IPv6Address}
_MAX_PORT: Final = 65535
# Signature; version and command; family and transport; length of the rest.
_V2_START: Final = struct.Struct(">12xBBH")
_V2_LOCAL, _V2_PROXY = 0x20, 0x21
# Source address and source port, for TCP over IPv4 and over IPv6.
_V2_SOURCES: Final = {0x11: struct.Struct(">4s4xH2x"), 0x21: struct.Struct(">16s16xH2x")}


class ProxyHeader(NamedTuple):
    """The start of a connection.

    Attributes:
        size: the size of the header in bytes; 0 if the connection has none.
        source: the client's host and port; None if the header names none, as in a health check.
    """

    size: int
    source: tuple[str, int] | None = None


def read_balancers(text: str) -> WhiteAddresses:
    """Read address patterns with semicolons between; raise ValueError for a malformed one."""
    try:
        return WhiteAddresses(() if text == NO_BALANCERS else text.split(";"))
    except ValueError as e:
        raise ValueError(f"is not a list such as 10.0.0.5;10.0.1.*: {e}") from e


def parse_header(data: bytes) -> ProxyHeader | None:
    """Parse the first bytes of a connection; return None if more are needed.

    Raises:
        ValueError: the header is malformed or too long.
    """
    if data.startswith(_V1):
        return _parse_v1(data)
    if data.startswith(_V2):
        return _parse_v2(data)
    return None if _V1.startswith(data) or _V2.startswith(data) else ProxyHeader(0)


def _parse_v1(data: bytes) -> ProxyHeader | None:
    line, end, _ = data[:_V1_MAX_BYTES].partition(b"\r\n")
    if not end:
        if len(data) < _V1_MAX_BYTES:
            return None
        raise ValueError(f"its line does not end within {_V1_MAX_BYTES} bytes")
    size = len(line) + len(end)
    match line.decode("latin-1").split(" "):
        case [_, "UNKNOWN", *_]:
            return ProxyHeader(size)
        case [_, family, host, _, port, _] if family in _V1_FAMILIES and "%" not in host:
            if port.isdecimal() and int(port) <= _MAX_PORT:
                return ProxyHeader(size, (str(_V1_FAMILIES[family](host)), int(port)))
    raise ValueError("its line is not PROXY TCP4|TCP6 SOURCE TARGET SOURCE_PORT TARGET_PORT")


def _parse_v2(data: bytes) -> ProxyHeader | None:
    if len(data) < _V2_START.size:
        return None
    command, family, length = _V2_START.unpack_from(data)
    size = _V2_START.size + length
    if command not in {_V2_LOCAL, _V2_PROXY}:
        raise ValueError(f"its version and command {command:#x} are unknown")
    if size > MAX_BYTES:
        raise ValueError(f"it has {size} bytes, and the limit is {MAX_BYTES}")
    if len(data) < size:
        return None
    source = _V2_SOURCES.get(family)
    if command == _V2_LOCAL or source is None:
        return ProxyHeader(size)
    if length < source.size:
        raise ValueError("it is too short for its addresses")
    host, port = source.unpack_from(data, _V2_START.size)
    return ProxyHeader(size, (str(ip_address(host)), port))
