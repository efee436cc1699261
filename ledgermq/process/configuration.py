"""The base classes of all servers' configurations. Each key is a field that `key()` makes."""

# ruff: noqa: RUF009 (a call of key() makes a field)

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import cached_property
from pathlib import Path
from typing import ClassVar, override

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, fields_of, key, keys_of
from ledgermq.base.config.properties import DEFAULT, with_source
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.net.own_machine import OwnMachine, Refusal, refuses_none
from ledgermq.base.net.tls import settings as tls_settings

from .restrictions import RESTRICTIONS


@dataclass(frozen=True, kw_only=True)
class ServerConfig:
    """The configuration of a broker, a name server or a gRPC endpoint; subclasses add the keys.

    Attributes:
        PROGRAM: the server's command, for messages.
        INERT: upstream's keys that have no effect in this server.
        MAY_BE_EMPTY: the readers of keys for which an empty value means the default.
        tls: the keys `tls.*`.
        file: the file that was read.
        sources: field name -> where it was set; a field that is absent has its default.
        changes: how often live keys were changed.
    """

    PROGRAM: ClassVar[str]
    INERT: ClassVar[Collection[str]]
    MAY_BE_EMPTY: ClassVar[Collection[v.Reader]] = ()

    bind_address: str = key(
        "bindAddress", v.own_host, "",
        "Address of this machine to listen on; 0.0.0.0 for all, IPv6 included. Without this key and"
        " without accounts, the server serves only its own machine; see security.md",
        default="`BIND_ADDRESS`, else none", important=True, apply=Apply.HOST,
    )  # fmt: skip
    metrics_token: v.Secret | None = key(
        "metricsToken", v.Secret, None,
        "The metrics are served only with the header `Authorization: Bearer` and this token",
        apply=Apply.SECRET,
    )  # fmt: skip

    tls: tls_settings.TlsSettings = field(default_factory=tls_settings.TlsSettings, repr=False)
    file: Path | None = field(default=None, compare=False, repr=False)
    sources: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    changes: int = field(default=0, compare=False, repr=False)

    @property
    def host(self) -> str:
        """The address to listen on, without brackets."""
        return self.bind_address or EVERY_ADDRESS[0]

    @property
    def has_accounts(self) -> bool:
        """Whether a stranger can read no message and change nothing."""
        raise NotImplementedError

    @property
    def serves_others(self) -> bool:
        """Whether other machines are served."""
        return self.has_accounts or bool(self.bind_address)

    @property
    def has_open_metrics(self) -> bool:
        """Whether it has accounts, but serves its metrics to anyone at all its addresses."""
        return self.has_accounts and not (self.metrics_token or self.bind_address)

    @cached_property
    def refusal(self) -> Refusal:
        """Decides for each connection to a port of this server."""
        return refuses_none if self.serves_others else OwnMachine(self.PROGRAM)

    def change(self, values: Mapping[str, object], place: str) -> None:
        """Change live keys, by field name, while the server runs; see `Key.live`."""
        sources = {**self.sources, **dict.fromkeys(values, place)}
        for name, value in {**values, "sources": sources, "changes": self.changes + 1}.items():
            object.__setattr__(self, name, value)

    def shown(self) -> dict[str, tuple[str, str]]:
        """Return key -> its value as text, and the source of the value."""
        found = {name: (text, place or DEFAULT) for name, (text, place) in self.tls.shown().items()}
        for name, k in keys_of(type(self)).items():
            found[k.name] = v.show(getattr(self, name)), self.sources.get(name, DEFAULT)
        return found

    def items(self) -> dict[str, str]:
        """Return key -> its value as text, sorted by key."""
        return {name: text for name, (text, _) in sorted(self.shown().items())}

    def lines(self, *, important: bool = False) -> list[str]:
        """Return `key=value  # source` for every key, or the important ones: a valid file."""
        wanted = {k.name for k in keys_of(type(self)).values() if k.important}
        items = sorted(self.shown().items())
        return [with_source(name, *item) for name, item in items if name in wanted or not important]

    @classmethod
    def known_keys(cls) -> list[str]:
        """Return the keys that have an effect."""
        return [*fields_of(cls), *tls_settings.KEYS]

    @classmethod
    def why_unknown(cls, name: str) -> str:
        """Return the warning about a key that this server does not know; "" for a known key."""
        known = [*cls.known_keys(), *cls.INERT, *RESTRICTIONS]
        if name in known:
            return ""
        near = closest_key(name, known)
        hint = f"Did you mean {near}?" if near else f"List the keys with: {cls.PROGRAM} -p"
        return f"unknown key {name} is ignored. {hint}"


def closest_key(name: str, known: Iterable[str]) -> str | None:
    """Return the known key most similar to `name`, ignoring case; None when none is similar."""
    by_lower = {k.lower(): k for k in known}
    found = get_close_matches(name.lower(), by_lower, n=1, cutoff=0.75)
    return by_lower[found[0]] if found else None


@dataclass(frozen=True, kw_only=True)
class OnePortConfig(ServerConfig):
    """The keys that a name server and a gRPC endpoint share: both serve clients on one port."""

    acl_enable: bool = key(
        "aclEnable", v.boolean, False,
        "Serve only the accounts and addresses of plain_acl.yml, which is in $ROCKETMQ_HOME/conf or"
        " beside the configuration file", apply=Apply.RESTRICTS,
    )  # fmt: skip
    metrics_prom_exporter_port: int = key(
        "metricsPromExporterPort", v.exactly(0, 65535), 0,
        "Port of `GET /metrics` for Prometheus; 0 serves none", apply=Apply.PORT,
    )  # fmt: skip

    @property
    @override
    def has_open_metrics(self) -> bool:
        return bool(self.metrics_prom_exporter_port) and super().has_open_metrics

    @property
    def port(self) -> int:
        """The port to listen on."""
        raise NotImplementedError
