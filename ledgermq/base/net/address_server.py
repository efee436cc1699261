"""An address server: an HTTP endpoint that returns the name servers as "host:port;host:port"."""

import base64
import http.client
import io
import socket
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from functools import partial
from typing import Any, override

from ledgermq.base.errors import shortened
from ledgermq.base.log_once import LogOnce
from ledgermq.base.logger import get_logger
from ledgermq.base.threads import in_own_thread

from .addresses import is_loopback, split_name_servers, without_password

# How often a client fetches the list, as in RocketMQ; brokers have fetchNamesrvAddrInterval.
REFRESH_MS = 120_000
MAX_BYTES = 64 * 1024
MAX_SERVERS = 100
_SHOWN_CHARS = 400

_once = LogOnce(get_logger(__name__))


async def fetch(
    url: str, timeout_s: float, fetch_text: Callable[[str, float], str] | None = None
) -> list[str]:
    """Return the name servers that an address server lists.

    Raises:
        OSError: no response in time, or no valid list; the text starts with the URL.
    """
    shown = without_password(url)
    try:
        text = await in_own_thread(partial(fetch_text or get_text, url, timeout_s), timeout_s)
        servers = split_name_servers(text)
    except TimeoutError as e:
        raise OSError(f"{shown}: no response within {timeout_s * 1000:.0f} ms") from e
    except (OSError, ValueError) as e:
        raise OSError(f"{shown}: {shortened(str(e).partition('. ')[0], _SHOWN_CHARS)}") from e
    if not servers:
        raise OSError(f"{shown}: the list is empty")
    if len(servers) > MAX_SERVERS:
        raise OSError(f"{shown}: the list has {len(servers)} addresses, more than {MAX_SERVERS}")
    return servers


def get_text(url: str, timeout_s: float) -> str:
    """Return the first line of the text at a URL, as RocketMQ does; blocking.

    The timeout covers all but name lookups. A request to this machine bypasses `http_proxy`.

    Raises:
        OSError, ValueError: no response, an error status, too long, or not UTF-8 text.
    """
    parts = urllib.parse.urlsplit(url)
    user, _, place = parts.netloc.rpartition("@")
    request = urllib.request.Request(parts._replace(netloc=place).geturl())
    if user:
        pair = urllib.parse.unquote_to_bytes(user if ":" in user else f"{user}:")
        request.add_unredirected_header("Authorization", f"Basic {base64.b64encode(pair).decode()}")
    # Not `build_opener`, which would follow a redirect to FTP without the deadline.
    opener = urllib.request.OpenerDirector()
    for handler in (
        urllib.request.ProxyHandler({} if is_loopback(parts.hostname or "") else None),
        _TimedHandler(time.monotonic() + timeout_s),
        urllib.request.HTTPRedirectHandler(),
        urllib.request.HTTPDefaultErrorHandler(),
        urllib.request.HTTPErrorProcessor(),
        urllib.request.UnknownHandler(),
    ):
        opener.add_handler(handler)
    try:
        with opener.open(request) as reply:
            body: bytes = reply.read()
            if len(body) > MAX_BYTES:
                raise OSError(f"the reply is longer than {MAX_BYTES} bytes")
            if reply.length:
                raise OSError(f"the connection closed after {len(body)} bytes of the reply")
    except urllib.error.HTTPError as e:
        e.close()
        raise
    except http.client.HTTPException as e:
        raise OSError(f"invalid HTTP reply: {e!r}") from e
    first, *others = body.strip().splitlines() or [b""]
    if others:
        text = "%s: only the first line of the reply counts. Join all addresses with ';' in it"
        _once.warning(text, without_password(url))
    return first.decode("utf-8").strip()


class _TimedHandler(urllib.request.AbstractHTTPHandler):
    """HTTP and HTTPS with one deadline. urllib's own timeout starts again with each byte."""

    http_request = https_request = urllib.request.AbstractHTTPHandler.do_request_

    def __init__(self, deadline_s: float) -> None:
        super().__init__()
        self._deadline_s = deadline_s

    def http_open(self, request: urllib.request.Request) -> http.client.HTTPResponse:
        """Send a request, or a redirected one."""
        is_secure = request.type == "https"
        kind = http.client.HTTPSConnection if is_secure else http.client.HTTPConnection

        def connect(host: str, **_: object) -> Any:
            connection: Any = kind(host, timeout=_left_s(self._deadline_s))
            connection.response_class = partial(_Response, self._deadline_s)
            return connection

        return self.do_open(connect, request)

    https_open = http_open


class _Response(http.client.HTTPResponse):
    """A response that ends at a deadline; one `read` returns all, up to `MAX_BYTES` + 1."""

    def __init__(self, deadline_s: float, sock: socket.socket, **options: Any) -> None:
        super().__init__(sock, **options)
        self.fp = io.BufferedReader(_TimedReader(self.fp.detach(), sock, deadline_s))

    @override
    def read(self, amt: int | None = None) -> bytes:
        with self:  # urllib does not close a redirect that it fails to read
            return super().read(MAX_BYTES + 1)


class _TimedReader(io.RawIOBase):
    """Reads a socket's file until a deadline."""

    def __init__(self, file: Any, sock: socket.socket, deadline_s: float) -> None:
        self._file, self._socket, self._deadline_s = file, sock, deadline_s

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> Any:
        self._socket.settimeout(_left_s(self._deadline_s))
        return self._file.readinto(buffer)

    @override
    def close(self) -> None:
        self._file.close()
        super().close()


def _left_s(deadline_s: float) -> float:
    if (left_s := deadline_s - time.monotonic()) <= 0:
        raise TimeoutError("timed out")
    return left_s
