"""Converts the text of a configuration value to a typed value, and back.

Every reader raises ValueError. Its text completes the sentence "<key> <problem>" and ends with what
to write instead.
"""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address

from ledgermq.base.confidential import Confidential
from ledgermq.base.net.addresses import (
    URL_SCHEMES,
    address_server_url,
    checked_address,
    is_host,
    is_ip,
    join_address,
    split_address,
    split_name_servers,
    without_brackets,
    without_password,
)
from ledgermq.base.net.listening import EVERY_ADDRESS

Reader = Callable[[str], object]
Address = tuple[str, int]

# Chinese input methods type these in place of ASCII separators and digits, and they look alike.
_FULL_WIDTH = {chr(code): chr(code - 0xFEE0) for code in range(0xFF01, 0xFF5F)} | {
    "\u3000": " ",
    "\u3002": ".",
}
_PEER_ID = re.compile(r"[A-Za-z][0-9]+")
# Upstream reads all of these as false.
_BOOLEANS = dict.fromkeys(("yes", "on", "1"), "true") | dict.fromkeys(("no", "off", "0"), "false")
_UNIT_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

MAX_INT = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Secret(Confidential):
    """A text that neither `show` nor `repr` reveals. The class is its own reader."""

    text: str = field(repr=False)


def wide_characters(value: str) -> dict[str, str]:
    """Each full-width character of a text -> the ASCII character that it stands for."""
    return {c: _FULL_WIDTH[c] for c in value if c in _FULL_WIDTH}


def typing_hint(text: str) -> str:
    """A probable typing error in a value, as the end of an error message; "" for none."""
    if wide := wide_characters(text):
        pairs = ", ".join(f"{w!r} for {narrow!r}" for w, narrow in wide.items())
        return f". It holds full-width characters: {pairs}. Type the ASCII ones"
    if re.search(r"\s(?:#|//)", text):
        return ". A comment cannot follow a value: give it a line of its own"
    return ""


def text(value: str) -> str:
    """Any text."""
    return value


def checked(check: Callable[[str], object]) -> Reader:
    """A text that `check` accepts, kept as it is written."""

    def read(value: str) -> str:
        check(value)
        return value

    return read


def name(value: str) -> str:
    """Any text; a guide writes the same name with one blank for a master, two for its slave."""
    return " ".join(value.split())


def _host(advice: str) -> Reader:
    """A host: a name, an IPv4 address, or an IPv6 address with or without brackets."""

    def read(value: str) -> str:
        host = without_brackets(value)
        if is_ip(host):
            return str(ip_address(host))
        if is_host(host):
            return host
        address = split_address(value)
        if address and is_host(address[0]):
            next_step = f"Write {address[0]}; listenPort has the port"
        else:
            next_step = advice
        raise ValueError(f"is {value!r}, neither an IP address nor a host name. {next_step}")

    return read


client_host = _host("Write the one that clients reach, like 192.168.1.201")
own_host = _host("Write one of this machine's, or 0.0.0.0 for all")
metrics_host = _host("Write one of this machine's, or leave it out for that of bindAddress")


def boolean(value: str) -> bool:
    """`true` or `false`, in any case."""
    lowered = value.lower()
    if lowered not in {"true", "false"}:
        meant = _BOOLEANS.get(lowered, "one of the two")
        raise ValueError(f"is {value!r}, not true or false. Write {meant}")
    return lowered == "true"


def exactly(low: int, high: int = MAX_INT) -> Reader:
    """A whole number from `low` to `high`; others are refused."""

    def read(value: str) -> int:
        number = _whole_number(value)
        if not low <= number <= high:
            raise ValueError(f"is {number}, outside {low} to {high}. Choose a number inside")
        return number

    return read


def integer(low: int = 0, high: int = MAX_INT) -> Reader:
    """A whole number; one outside `low` to `high` is replaced by the nearer of the two."""

    def read(value: str) -> int:
        number = _whole_number(value)
        if number < min(low, 0):
            raise ValueError(f"is {number}. Write a number from {low} to {high}")
        return min(max(number, low), high)

    return read


def exceeded_limit(written: str, value: object) -> str:
    """Return "maximum" or "minimum" if `integer` replaced the written number by it; else ""."""
    if type(value) is not int or value == int(written):
        return ""
    return "maximum" if value < int(written) else "minimum"


def _whole_number(value: str) -> int:
    # As in Java, the digits may be those of any script. Python converts at most 4,300 digits.
    if not re.fullmatch(r"[+-]?\d{1,4300}", value):
        raise ValueError(f"is {value!r}, not a whole number. Write digits only")
    return int(value)


def choice(*names: str) -> Reader:
    """One of the names, exactly."""

    def read(value: str) -> str:
        if value not in names:
            from difflib import get_close_matches  # noqa: PLC0415 (only this error needs it)

            near = get_close_matches(value.upper(), names, n=1, cutoff=0.5)
            meant = near[0] if near else "one of them"
            raise ValueError(f"is {value!r}, not one of {', '.join(names)}. Write {meant}")
        return value

    return read


def _refuse_wide_characters(value: str) -> None:
    for wide, narrow in wide_characters(value).items():
        meant = "".join(wide_characters(value).get(c, c) for c in value)
        meant = without_password(meant)
        raise ValueError(
            f"holds the full-width character {wide!r}. Type the ASCII {narrow!r}: {meant}"
        )


def _items(value: str) -> list[str]:
    """The entries of a `;` list, without surrounding blanks and without empty entries."""
    _refuse_wide_characters(value)
    items = [item.strip() for item in value.split(";")]
    if any(re.search(r"[,\s]", item) for item in items):
        meant = re.sub(r"[;,\s]+", ";", value)
        raise ValueError(f"is {value!r}. Separate the entries by ';' alone: {meant}")
    return [item for item in items if item]


_PEERS = "n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913"


def addresses(value: str) -> tuple[str, ...]:
    """`host:port;host:port` -> the entries, each once, in order."""
    _refuse_wide_characters(value)
    return tuple(split_name_servers(value))


def url(value: str) -> str:
    """The URL of an address server."""
    return address_server_url(value)


def group_address(value: str) -> str:
    """One `host:port` that clients can dial."""
    _refuse_wide_characters(value)
    host, port = checked_address(value, "10.0.0.100:30911")
    # Java clients up to 4.4 send to the port - 2.
    if not is_host(host) or host in EVERY_ADDRESS or port < 3:
        raise ValueError(f"is {value!r}, which clients cannot dial. Write it like 10.0.0.100:30911")
    # In the spelling that sockets report.
    return join_address(str(ip_address(host)) if is_ip(host) else host, port)


def command(value: str) -> str:
    """A program with its arguments, quoted as for a shell."""
    try:
        shlex.split(value)
    except ValueError as e:
        raise ValueError(f"is {value!r}: {str(e).lower()}. Quote it as for a shell") from e
    return value


def peer_ids(value: str) -> tuple[str, ...]:
    """`n0;n1` -> the ids, in order."""
    return tuple(peer_id(item) for item in _items(value))


def peer_id(value: str) -> str:
    """One id of a peer, like n0."""
    # A follower's broker id is the number after the first letter + 1.
    if not _PEER_ID.fullmatch(value):
        raise ValueError(
            f"holds the id {value!r}. An id is one letter and then digits, like n0; rename it"
        )
    return value


def peers(value: str) -> dict[str, Address]:
    """`n0-host:port;…` -> id -> (host, port).

    The id ends at the first '-'; the host name may contain more of them.
    """
    found: dict[str, Address] = {}
    for entry in _items(value):
        name, dash, place = entry.partition("-")
        if not dash:
            raise ValueError(f"holds {entry!r}, not id-host:port. Write it like {_PEERS}")
        address = checked_address(place, _PEERS)
        if peer_id(name) in found:
            raise ValueError(f"names {name!r} twice. Give every peer its own id")
        if address in found.values():
            raise ValueError(f"holds the address {place} twice. Give every peer its own port")
        found[name] = address
    return found


def delay_levels(value: str) -> tuple[int, ...]:
    """`1s 5s 10m` -> the delay of level 1, 2, 3 in ms."""
    levels = []
    for item in value.split():
        number, unit = item[:-1], _UNIT_MS.get(item[-1])
        if unit is None or not number.isascii() or not number.isdigit() or int(number) == 0:
            raise ValueError(
                f"holds {item!r}. A level is a number and one of s, m, h, d; blanks between: 1s 5m"
            )
        levels.append(int(number) * unit)
    return tuple(levels)


def names(value: str) -> tuple[str, ...]:
    """`a;b` -> the names, in order."""
    return tuple(_items(value))


def hours(value: str) -> tuple[str, ...]:
    """`04;16` -> hours of the day, as written."""
    found = tuple(_items(value))
    for item in found:
        if not item.isascii() or not item.isdigit() or int(item) > 23:
            raise ValueError(f"holds {item!r}, not an hour from 00 to 23. Write it like 04;16")
    return found


def show(value: object) -> str:
    """The text of a typed value in a configuration file; asterisks for a secret."""
    if isinstance(value, Confidential):
        return "***"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Mapping):
        return ";".join(f"{name}-{join_address(*address)}" for name, address in value.items())
    if isinstance(value, Sequence) and not isinstance(value, str):
        if value and isinstance(value[0], int):
            return " ".join(_show_delay(ms) for ms in value)
        return ";".join(value)
    if isinstance(value, str) and value.startswith(URL_SCHEMES):
        return without_password(value)
    return "" if value is None else str(value)


def _show_delay(delay_ms: int) -> str:
    unit = next(u for u in ("d", "h", "m", "s") if delay_ms % _UNIT_MS[u] == 0)
    # The largest unit that divides the delay; upstream writes 60m as 1h, but never days.
    return f"{delay_ms // _UNIT_MS[unit]}{unit}"
