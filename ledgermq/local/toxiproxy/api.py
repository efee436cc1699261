"""Calls the HTTP API of one toxiproxy server.

toxiproxy-python has one server address for each process, and no timeouts, so the faults do not use
it. `proxies` offers its classes to tests.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from ledgermq.local.errors import TrialError

HOST = "127.0.0.1"
# "upstream" is what the dialling end sends, "downstream" what it receives.
BOTH_WAYS = ("upstream", "downstream")
NOT_FOUND, CONFLICT = 404, 409
# The kinds of toxics for a partition and for a slow link.
CUT, DELAY = "timeout", "latency"
# The names of ledgermq's toxics begin with it.
OWN_PREFIX = "ledgermq-"
# The removal of a toxic waits up to 5 s for each connection whose receiver does not read.
TIMEOUT_S = 30.0


def is_own(toxic: Mapping[str, Any]) -> bool:
    """Whether a fault of ledgermq has added a toxic."""
    return bool(toxic["name"].startswith(OWN_PREFIX))


class ApiError(TrialError):
    """toxiproxy has rejected a call with this HTTP status; 0 if it did not respond."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status


@dataclass(frozen=True, slots=True)
class Api:
    """The server that listens on a port of 127.0.0.1."""

    port: int

    @property
    def url(self) -> str:
        """Its address for people, and for toxiproxy-cli."""
        return f"http://{HOST}:{self.port}"

    def call(
        self, method: str, *path: str, body: object = None, timeout_s: float = TIMEOUT_S
    ) -> Any:
        """Return the response to a call, which ignores `http_proxy`.

        Raises:
            ApiError: it was rejected, or there is no response.
        """
        from http.client import HTTPConnection, HTTPException  # noqa: PLC0415 (slow to import)

        target = "".join(f"/{quote(part, safe='')}" for part in path)
        try:
            with closing(HTTPConnection(HOST, self.port, timeout=timeout_s)) as connection:
                connection.request(method, target, None if body is None else json.dumps(body))
                response = connection.getresponse()
                text = response.read().decode(errors="replace")
            if response.status < 300:
                return json.loads(text or "null")
        except (OSError, HTTPException, ValueError) as e:
            raise ApiError(f"toxiproxy at {self.url} does not respond: {e}") from e
        raise ApiError(f"toxiproxy rejects {method} {target}: {text.strip()}", response.status)

    def proxies(self, timeout_s: float = TIMEOUT_S) -> dict[str, dict[str, Any]]:
        """Return all proxies by name, each with its addresses and its toxics."""
        found: dict[str, dict[str, Any]] = self.call("GET", "proxies", timeout_s=timeout_s)
        return found


@dataclass(frozen=True, slots=True)
class Link:
    """A proxy that leads the connections to `listen` on to `upstream`; both are "host:port".

    Attributes:
        stream: that of a test's toxic which names none.
        is_paused: returns whether the process at `upstream` is paused.
    """

    api: Api
    name: str
    listen: str
    upstream: str
    stream: str = "downstream"
    is_paused: Callable[[], bool] = field(default=lambda: False, compare=False)

    @property
    def definition(self) -> dict[str, str]:
        """The proxy as the API and the server's configuration file describe it."""
        return {"name": self.name, "listen": self.listen, "upstream": self.upstream}

    def call(self, method: str, *path: str, body: object = None) -> Any:
        """Return the response to a call about this proxy."""
        # toxiproxy changes toxics only between two writes, and blocks its whole API until then. A
        # write to a paused process may never end, so those connections are closed first.
        if path and method != "GET" and self.is_paused() and self.call("GET")["enabled"]:
            try:
                self.call("POST", body={"enabled": False})
            finally:
                self.call("POST", body={"enabled": True})
        return self.api.call(method, "proxies", self.name, *path, body=body)

    def create(self) -> None:
        """Create the proxy at its server."""
        self.api.call("POST", "proxies", body=self.definition)

    def add_toxic(self, name: str, kind: str, stream: str, attributes: Mapping[str, int]) -> None:
        """Add a toxic."""
        toxic = {"name": name, "type": kind, "stream": stream, "attributes": attributes}
        self.call("POST", "toxics", body=toxic)

    def update_toxic(self, name: str, attributes: Mapping[str, int]) -> None:
        """Change a toxic; the connections stay open."""
        self.call("POST", "toxics", name, body={"attributes": attributes})

    def destroy_toxic(self, name: str) -> bool:
        """Remove a toxic; return False if it does not exist."""
        try:
            self.call("DELETE", "toxics", name)
        except ApiError as e:
            if e.status != NOT_FOUND:
                raise
            return False
        return True
