"""Reads the cluster and the transport options from a Kombu connection."""

import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from kombu.utils.url import parse_url

from ledgermq.client.arguments import name_servers
from ledgermq.client.errors import InvalidArgument
from ledgermq.client.sources import Sources
from ledgermq.remoting.headers.pop import MAX_INVISIBLE_S

SCHEMES: Final = ("ledgermq", "ledgermqs")
DEFAULT_PORT: Final = 9876
# Timeout of a send. Retries within it keep the message id; Kombu's own retry duplicates the task.
SEND_S: Final = 30.0
_MIN_INVISIBLE_S: Final = 3
_DEFAULT_REDELIVERIES: Final = 16
_MAX_INT: Final = (1 << 31) - 1


@dataclass(frozen=True)
class Options:
    """The `broker_transport_options` of one connection; docs/celery.md describes them.

    Attributes:
        invisible_s: time after which the tasks of a killed worker are redelivered to others.
        queues: number of queues of each new topic, on each broker group.
        send_timeout_s: limits each attempt to connect, declare or publish; None: `SEND_S` for each
            of its requests.
        max_redeliveries: limit for a task whose workers are killed; None if it is not set.
        min_redeliveries: the lowest redelivery limit to accept if `max_redeliveries` is not set.
    """

    invisible_s: float = 30.0
    queues: int = 8
    send_timeout_s: float | None = None
    max_redeliveries: int | None = None
    min_redeliveries: int = _DEFAULT_REDELIVERIES

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Self:
        """Read the options.

        Raises:
            InvalidArgument: an option has an impossible value.
        """

        def number(name: str, kind: Any, low: float, high: float, default: Any = None) -> Any:
            value = options.get(name)
            if value is None:
                return default
            if not isinstance(value, kind) or not low <= value <= high:
                upper = "or more" if high == _MAX_INT else f"to {high:g}"
                unit = "as a whole number" if kind is int else "seconds"
                raise InvalidArgument(
                    f"{name}={value!r} in broker_transport_options", f"Give {low} {upper} {unit}"
                )
            return value

        # `max_retries` counts Kombu's attempts to connect, and each `publish` overwrites it with
        # that of the retry policy. Version 0.1 documented it as our limit, so it may raise that.
        retries = options.get("max_retries")
        retries = min(retries, _MAX_INT) if isinstance(retries, int) else 0
        return cls(
            number("invisible", int | float, _MIN_INVISIBLE_S, MAX_INVISIBLE_S, cls.invisible_s),
            number("queues", int, 1, _MAX_INT, cls.queues),
            number("send_timeout", int | float, 0.1, SEND_S),
            number("max_redeliveries", int, 0, _MAX_INT),
            max(retries, _DEFAULT_REDELIVERIES),
        )

    def redeliveries(self, stored: int = 0) -> int:
        """Return the limit that a queue must have, given the one that brokers have stored."""
        if self.max_redeliveries is not None:
            return self.max_redeliveries
        return max(stored, self.min_redeliveries)


@dataclass(frozen=True)
class Target:
    """A virtual host of a cluster, as one account sees it.

    Connections with equal targets share a `Link`, and so the queues of their process.

    Attributes:
        name_servers: such as "a:9876;b:9876".
        virtual_host: prefix of the names of topics and groups; "" for none.
        access_key, secret_key: of the account; None for none.
        tls: the files of Celery's `broker_use_ssl`; empty for the system's CAs; None: without TLS.
        cluster: where topics are created; None if the name servers know only one cluster.
    """

    name_servers: str
    virtual_host: str = ""
    access_key: str | None = None
    secret_key: str | None = None
    tls: tuple[tuple[str, str], ...] | None = None
    cluster: str | None = None

    @classmethod
    def of(cls, connection: Any) -> Self:
        """Read a `kombu.Connection`: its URLs, `broker_use_ssl` and the option `cluster`."""
        cluster = (connection.transport_options or {}).get("cluster")
        return cls(
            name_servers=";".join(sorted(_name_servers(connection))),
            virtual_host=_virtual_host(connection),
            access_key=connection.userid or None,
            secret_key=connection.password or None,
            tls=_tls(connection.transport_cls, connection.ssl),
            cluster=str(cluster) if cluster else None,
        )

    def client_options(self) -> dict[str, Any]:
        """Return the arguments for clients; clients with equal arguments share connections."""
        return {
            "nameserver": self.name_servers,
            "tls": self._tls_context(),
            "access_key": self.access_key,
            "secret_key": self.secret_key,
        }

    def _tls_context(self) -> ssl.SSLContext | None:
        if self.tls is None:
            return None
        files = dict(self.tls)
        context = ssl.create_default_context(cafile=files.get("ca_certs"))
        if "certfile" in files:
            context.load_cert_chain(files["certfile"], files.get("keyfile"))
        return context


def _urls(connection: Any) -> list[Mapping[str, Any]]:
    """Return the parts of each URL, if the connection has several."""
    urls = connection.alt or ()
    return [parse_url(url if "://" in url else f"{SCHEMES[0]}://{url}") for url in urls]


def _virtual_host(connection: Any) -> str:
    """Return that of the first URL, also after Kombu has switched to another one.

    Raises:
        InvalidArgument: a later URL has another one, as in "ledgermq://a;b/shop".
    """
    named = [(parts["virtual_host"] or "").strip("/") for parts in _urls(connection)]
    first: str = named[0] if named else ""
    if other := next((name for name in named if name and name != first), None):
        raise InvalidArgument(
            f"the virtual host {other!r} is not that of the first name server in the broker URL",
            f"Write ledgermq://a:9876/{other};ledgermq://b:9876/{other}",
        )
    return (connection.virtual_host or "").strip("/") or first


def _name_servers(connection: Any) -> set[str]:
    """Return all addresses of "ledgermq://a;ledgermq://b"; Kombu would use one at a time.

    A URL without a host stands for the cluster of the other clients.
    """
    found = {(connection.hostname, connection.port)}
    found |= {(parts["hostname"], parts["port"]) for parts in _urls(connection)}
    is_unnamed = found <= {(None, None), (None, DEFAULT_PORT)}
    if is_unnamed and (named := Sources().name_servers()).text:
        return set(name_servers(named.text, named.place))
    return {f"{host or 'localhost'}:{port or DEFAULT_PORT}" for host, port in found}


def _tls(scheme: object, settings: object) -> tuple[tuple[str, str], ...] | None:
    if scheme != SCHEMES[1] and not settings:
        return None
    given = settings if isinstance(settings, Mapping) else {}
    names = {name: str(name).removeprefix("ssl_") for name in given}
    kept = {"ca_certs", "certfile", "keyfile"}
    return tuple(sorted((names[n], str(v)) for n, v in given.items() if v and names[n] in kept))
