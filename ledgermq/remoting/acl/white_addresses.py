"""Addresses whose clients need no signature, in the patterns of plain_acl.yml.

`192.168.0.1`, `192.168.0.*`, `192.168.1-10.*`, `10.0.0.{1,2}`, `10.0.0.1,10.0.0.2`; the same with
IPv6 addresses; `*` for all.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address

from ledgermq.base.net.addresses import without_brackets

# The lowest and highest value of each part of an address: 4 parts, or 8 of an IPv6 address.
_Pattern = tuple[tuple[int, int], ...]
_EVERY = ("*", "*.*.*.*", "*:*:*:*:*:*:*:*")
_MAX_KNOWN = 10_000


class WhiteAddresses:
    """Patterns of addresses; remembers which hosts they match."""

    def __init__(self, patterns: Iterable[str] = ()) -> None:
        """Read the patterns; empty ones match nothing.

        Raises:
            ValueError: one is no pattern.
        """
        texts = [text.strip() for text in patterns]
        self._matches_all = any(text in _EVERY for text in texts)
        self._patterns = [
            pattern
            for text in texts
            if text and text not in _EVERY
            for pattern in _read(text)
        ]  # fmt: skip
        self._known: dict[str, bool] = {}

    def __contains__(self, host: str) -> bool:
        """Whether a pattern matches an address."""
        if self._matches_all or not self._patterns:
            return self._matches_all
        found = self._known.get(host)
        if found is None:
            found = self._match(host)
            if len(self._known) < _MAX_KNOWN:
                self._known[host] = found
        return found

    def _match(self, host: str) -> bool:
        parts = _parts(host)
        return any(
            len(pattern) == len(parts)
            and all(low <= part <= high for part, (low, high) in zip(parts, pattern, strict=True))
            for pattern in self._patterns
        )


def read_host(host: str) -> IPv4Address | IPv6Address | None:
    """Parse a client's address; None for other texts. IPv4 clients of an IPv6 port are IPv4."""
    try:
        address = ip_address(without_brackets(host).partition("%")[0])
    except ValueError:
        return None
    return address.ipv4_mapped or address if isinstance(address, IPv6Address) else address


def _parts(host: str) -> tuple[int, ...]:
    """The numbers in an address; () for other texts."""
    address = read_host(host)
    if isinstance(address, IPv6Address):
        return tuple(int.from_bytes(address.packed[at : at + 2]) for at in range(0, 16, 2))
    return tuple(address.packed) if address is not None else ()


def _read(text: str) -> Iterable[_Pattern]:
    """Read one pattern, or several joined by commas, with or without a common beginning."""
    head, brace, choices = text.partition("{")
    if brace:
        if not choices.endswith("}") or head[-1:] not in {".", ":"}:
            raise ValueError(f"{text!r}: {{…}} must be the last part of an address")
        return [_read_one(f"{head}{choice.strip()}", text) for choice in choices[:-1].split(",")]
    return [_read_one(one.strip(), text) for one in text.split(",")]


def _read_one(address: str, text: str) -> _Pattern:
    wide = ":" in address
    count, high, base = (8, 0xFFFF, 16) if wide else (4, 255, 10)
    try:
        if wide and "::" in address:
            before, after = (part.split(":") if part else [] for part in address.split("::"))
            parts = [*before, *["0"] * (count - len(before) - len(after)), *after]
        else:
            parts = address.split(":" if wide else ".")
        if parts[-1] == "*":  # the last one covers the missing ones
            parts += ["*"] * (count - len(parts))
        if len(parts) != count:
            raise ValueError
        return tuple(_range(part, high, base) for part in parts)
    except ValueError:
        raise ValueError(
            f"{text!r} is no address: write for example 192.168.0.1, 192.168.0.* or 10.0.0.{{1,2}}"
        ) from None


def _range(part: str, limit: int, base: int) -> tuple[int, int]:
    if part == "*":
        return 0, limit
    first, dash, last = part.partition("-")
    low = int(first, base)
    high = int(last, base) if dash else low
    if not 0 <= low <= high <= limit:
        raise ValueError
    return low, high
