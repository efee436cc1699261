"""toxiproxy-python's proxies, each bound to the server of its link. Needs the extra `chaos`."""

from typing import Any

from toxiproxy.exceptions import InvalidToxic, NotFound, ProxyExists
from toxiproxy.proxy import Proxy
from toxiproxy.toxic import Toxic

from .api import CONFLICT, NOT_FOUND, ApiError, Link

_ERRORS = {400: InvalidToxic, NOT_FOUND: NotFound, CONFLICT: ProxyExists}


class BoundProxy(Proxy):  # type: ignore[misc]  # the library has no annotations
    """A `Proxy` that does not use the library's server address, which is one for each process."""

    def __init__(self, link: Link) -> None:
        self._link = link
        super().__init__(**self._call("GET"))

    def toxics(self) -> dict[str, Toxic]:
        """Return all toxics by name."""
        return {toxic["name"]: Toxic(**toxic) for toxic in self._call("GET", "toxics")}

    def add_toxic(self, **toxic: Any) -> None:
        """Add a toxic. The server has the library's defaults for `name` and `toxicity`."""
        self._call("POST", "toxics", body={"stream": self._link.stream} | toxic)

    def destroy_toxic(self, toxic_name: str) -> bool:
        """Remove a toxic."""
        self._call("DELETE", "toxics", toxic_name)
        return True

    def destroy(self) -> bool:
        """Remove the proxy."""
        self._call("DELETE")
        return True

    def disable(self) -> None:
        """Close all connections, and stop listening."""
        self.enabled = self._call("POST", body={"enabled": False})["enabled"]

    def enable(self) -> None:
        """Listen again."""
        self.enabled = self._call("POST", body={"enabled": True})["enabled"]

    def _call(self, method: str, *path: str, body: object = None) -> Any:
        try:
            return self._link.call(method, *path, body=body)
        except ApiError as e:
            if e.status in _ERRORS:
                raise _ERRORS[e.status](str(e)) from e
            raise
