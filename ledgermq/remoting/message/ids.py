"""Host addresses as stored in records, and the two kinds of message ids.

Source: docs/internals/upstream/message-format.md §4.
"""

import struct
from collections.abc import Callable
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

from ledgermq.base.checksum import crc32
from ledgermq.base.errors import PeerError
from ledgermq.remoting.response_codes import ResponseCode

_PORT = struct.Struct(">I")
_OFFSET = struct.Struct(">q")
_HOST4 = struct.Struct(">4BI")


class OffsetMsgId(NamedTuple):
    """Content of an offset message id: address of the broker, and the commitlog offset."""

    ip: str
    port: int
    offset: int


@lru_cache(maxsize=4096)
def born_address(address: str) -> str:
    """Return a client's address as records have it: of 'client via ip:port', the relay's."""
    return address.rpartition(" via ")[2]


def pack_host(address: str) -> bytes:
    """Pack 'ip:port' or '[ip6]:port' as in records: 4 or 16 bytes of IP, 4 bytes of port.

    Raises:
        PeerError: not an IP address and a port.
    """
    ip, _, port = born_address(address).rpartition(":")
    try:
        return ip_address(ip.strip("[]")).packed + _PORT.pack(int(port))
    except (ValueError, struct.error) as e:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR, f"host {address!r} is not ip:port, e.g. 127.0.0.1:10911"
        ) from e


@lru_cache(maxsize=4096)
def host_text(host: bytes) -> str:
    """Format a packed host of 8 or 20 bytes as text; the inverse of `pack_host`."""
    if len(host) == 8:
        a, b, c, d, port = _HOST4.unpack(host)
        return f"{a}.{b}.{c}.{d}:{port}"
    return f"[{IPv6Address(host[:16])}]:{_PORT.unpack_from(host, 16)[0]}"


def offset_msg_id(ip: str, port: int, offset: int) -> str:
    """Make the id by which any broker finds a message: upper-case hex of host and offset."""
    return host_offset_msg_id(ip_address(ip).packed + _PORT.pack(port), offset)


def host_offset_msg_id(host: bytes, offset: int) -> str:
    """Like `offset_msg_id`, for a packed host."""
    return (host + _OFFSET.pack(offset)).hex().upper()


def parse_offset_msg_id(text: str) -> OffsetMsgId:
    """Read an offset message id.

    Raises:
        PeerError: not 32 or 56 hex digits.
    """
    try:
        data = bytes.fromhex(text)
    except ValueError:
        data = b""
    if len(text) != 2 * len(data) or len(data) not in (16, 28):
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"message id {text!r} is no offset message id: 32 hex digits (56 with IPv6)",
        )
    ip, port, offset = data[:-12], data[-12:-8], data[-8:]
    address = IPv4Address(ip) if len(ip) == 4 else IPv6Address(ip)
    return OffsetMsgId(str(address), _PORT.unpack(port)[0], _OFFSET.unpack(offset)[0])


class UniqueIdMaker:
    """Makes client message ids (UNIQ_KEY): upper-case hex, 32 digits, 56 with an IPv6 address.

    Parts: IP, process id, a number for this maker, ms since the local month began, a counter. Ids
    are unique for a month among makers that differ in IP, process id or the ms of their creation.
    """

    def __init__(self, ip: bytes, pid: int, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._ip, self._pid = ip, pid
        self._salt = 0
        self._begin = self._salted(now_ms())
        self._counter, self._of_ms, self._last_ms = 0, "", -1
        self._month_ms = self._month_end_ms = 0

    def _salted(self, now_ms: int) -> str:
        """The prefix of the ids. Java has the hash of a class loader in the place of the salt."""
        self._salt = crc32(b"%d %d %s" % (self._pid, now_ms, self._ip), self._salt)
        return f"{self._ip.hex().upper()}{self._pid & 0xFFFF:04X}{self._salt:08X}"

    def next_id(self) -> str:
        """Return a new id."""
        if (now_ms := self._now_ms()) != self._last_ms:
            self._enter(now_ms)
        self._counter = counter = (self._counter + 1) & 0xFFFF
        return self._of_ms + counter.to_bytes(2).hex().upper()

    def _enter(self, now_ms: int) -> None:
        """Compute what the ids of a millisecond share."""
        if now_ms < self._last_ms:
            self._begin = self._salted(now_ms)  # the clock was set back: its times come again
        if not self._month_ms <= now_ms < self._month_end_ms:
            self._month_ms, self._month_end_ms = _month(now_ms)
        self._of_ms, self._last_ms = f"{self._begin}{now_ms - self._month_ms:08X}", now_ms


def _month(now_ms: int) -> tuple[int, int]:
    """Return begin and end of the local month, in ms since 1970."""
    now = datetime.fromtimestamp(now_ms / 1000, tz=UTC).astimezone()
    begin = now.replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    months = begin.year * 12 + begin.month
    end = begin.replace(year=months // 12, month=months % 12 + 1)
    return int(begin.timestamp() * 1000), int(end.timestamp() * 1000)
