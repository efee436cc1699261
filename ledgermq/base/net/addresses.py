"""Checks and parses host:port addresses; an IPv6 host may have brackets."""

import re
from collections.abc import Mapping
from functools import lru_cache
from ipaddress import ip_address
from urllib.parse import urlsplit

from ledgermq.base.errors import shortened

# Container and DNS names. A text of digits and dots only is a mistyped IP address.
_NAME = re.compile(r"(?![0-9.]+$)[\w-]+(?:\.[\w-]+)*\.?")
MAX_PORT = 65_535
_MAX_PORT_DIGITS = 5
_SHOWN_CHARS = 300
URL_SCHEMES = ("http://", "https://")
# Upstream's defaults for an address server, and its -D option that names the host.
_ADDRESS_SERVER_PORT, _ADDRESS_SERVER_GROUP = 8080, "nsaddr"
ADDRESS_SERVER_DOMAIN = "rocketmq.namesrv.domain"


def is_ip(host: str) -> bool:
    """Whether a text is an IP address, without brackets."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


@lru_cache(maxsize=256)
def is_loopback(host: str) -> bool:
    """Whether a host is a loopback address, or the name of one."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_host(text: str) -> bool:
    """Whether a text can be a host: an IP address or a name."""
    return is_ip(text) or _NAME.fullmatch(text) is not None


def without_brackets(host: str) -> str:
    """Remove the brackets around an IPv6 host; other texts are unchanged."""
    return host[1:-1] if host.startswith("[") and host.endswith("]") else host


def join_address(host: str, port: int) -> str:
    """Format `host:port`; an IPv6 host gets brackets, which some clients need to find its end."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_address(text: str) -> tuple[str, int] | None:
    """Return host (without brackets) and port, or None if either is missing or invalid."""
    host, _, port = text.rpartition(":")
    if not (host and port.isascii() and port.isdecimal() and len(port) <= _MAX_PORT_DIGITS):
        return None
    if not 0 < int(port) <= MAX_PORT:
        return None
    return without_brackets(host), int(port)


def checked_address(text: str, example: str) -> tuple[str, int]:
    """Return host and port as `split_address` does.

    Raises:
        ValueError: either is missing. The text starts after the name of the setting, and ends with
            `example` as what to write.
    """
    address = split_address(text)
    if address is None:
        shown = shortened(without_password(text), _SHOWN_CHARS)
        raise ValueError(
            f"holds {shown!r}, not host:port with a port from 1 to 65535. Write it like {example}"
        )
    return address


def split_name_servers(text: str) -> list[str]:
    """Return the addresses in a list of name servers, each once and as written.

    `;`, `,` and white space separate them. Quotes, which a shell may have left, are ignored.

    Raises:
        ValueError: one is not host:port, see `checked_address`.
    """
    addresses = list(dict.fromkeys(re.findall(r"[^;,\s'\"]+", text)))
    for address in addresses:
        checked_address(address, "'10.0.0.1:9876;10.0.0.2:9876'")
    return addresses


def without_password(url: str) -> str:
    """Return a URL for messages, with asterisks as its user and password; it may be malformed."""
    return re.sub(r"^(\w+://)?.*@", r"\1***@", url, flags=re.DOTALL)


def address_server_url(text: str, subgroup: str = _ADDRESS_SERVER_GROUP) -> str:
    """Return the URL of an address server. One without a path gets upstream's port and path.

    Raises:
        ValueError: the text is no HTTP URL.
    """
    try:
        parts = urlsplit(text)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = None
    if not host or not text.startswith(URL_SCHEMES):
        raise ValueError(
            f"is {without_password(text)!r}, which has no host."
            " Write http://host:8080/rocketmq/nsaddr"
        )
    if parts.path.strip("/"):
        return text
    user, at, _ = parts.netloc.rpartition("@")
    place = join_address(host, port or _ADDRESS_SERVER_PORT)
    return f"{parts.scheme}://{user}{at}{place}/rocketmq/{subgroup}"


def address_server_of(env: Mapping[str, str]) -> str:
    """Return the URL that -Drocketmq.namesrv.domain stands for, or "". There is no default host.

    Raises:
        ValueError: see `address_server_url`.
    """
    domain = env.get(ADDRESS_SERVER_DOMAIN, "").rstrip("/")
    subgroup = env.get(f"{ADDRESS_SERVER_DOMAIN}.subgroup", _ADDRESS_SERVER_GROUP)
    if "/" in domain and "/rocketmq/" not in domain:
        # As in upstream's MixAll.getWSAddr, where even the default port follows the path.
        port = "" if ":" in domain else f":{_ADDRESS_SERVER_PORT}"
        domain = f"{domain}{port}/rocketmq/{subgroup}"
    return address_server_url(f"http://{domain}", subgroup) if domain else ""
