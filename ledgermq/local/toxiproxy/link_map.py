"""The links of a test's cluster by name, as toxiproxy-python's proxies."""

from collections.abc import Iterator, Mapping
from typing import Any

from ledgermq.local.errors import TrialError

from .api import Link


class NoLinkError(TrialError, KeyError):
    """A cluster has no link with this name."""

    __str__ = TrialError.__str__  # KeyError would print it in quotes.


class LinkMap(Mapping[str, Any]):
    """Returns a `toxiproxy.proxy.Proxy` for the name of a link.

    Args:
        problem: why there are no links, or only those between brokers; "" if all are there.
    """

    def __init__(self, links: Mapping[str, Link], problem: str) -> None:
        self._links, self._problem = links, problem

    def __getitem__(self, name: str) -> Any:
        if name not in self._links:
            known = f"Known: {' '.join(self._links)}." if self._links else ""
            raise NoLinkError(f"No link is called {name!r}. {known} {self._problem}".strip())
        try:
            from .proxies import BoundProxy  # noqa: PLC0415 (an extra)
        except ImportError as e:
            raise TrialError(
                "links[…] needs toxiproxy-python: pip install 'ledgermq[chaos]'"
            ) from e
        return BoundProxy(self._links[name])

    def __contains__(self, name: object) -> bool:
        return name in self._links

    def __iter__(self) -> Iterator[str]:
        # A loop that misses links would break nothing, and its test would pass.
        if self._problem:
            raise TrialError(self._problem)
        return iter(self._links)

    def __len__(self) -> int:
        return len(self._links)
