"""The configuration of a name server or a gRPC endpoint: typed keys, read from a file.

An invalid value aborts the start with an error that names its line. Unknown keys, and keys without
effect, cause a warning.
"""

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import Field, dataclass, field, fields
from pathlib import Path
from typing import Any, ClassVar, Final, Self

from ledgermq.remoting.addresses import without_brackets
from ledgermq.remoting.errors import CallerError, why_unreadable
from ledgermq.remoting.tls import settings as tls_settings

from .paths import path_of
from .properties import Property, decode, parse
from .restrictions import RESTRICTIONS, why_misspelt, why_refused

# As in Java, digits of any script are allowed. Python converts no number of over 4,300 digits.
_INTEGER: Final = re.compile(r"[+-]?\d{1,100}")
_BOOLEANS: Final = {"true": True, "false": False}

# Returns the settings in a text; its second argument names the file in errors.
Parse = Callable[[str, str], list[Property]]


class ConfigError(CallerError):
    """An invalid configuration; the message names file, line, key and next step."""


def setting(
    default: Any,
    *,
    key: str = "",
    live: bool = False,
    low: int = 0,
    high: int = 2**31 - 1,
    check: Callable[[str], object] = str,
) -> Any:
    """Define a configuration key.

    Args:
        default: its value if nothing sets it.
        key: its name, if that is not the field's in camelCase.
        live: request 318 may change it at runtime.
        low: the smallest value of an integer.
        high: the largest one.
        check: raises ValueError for a wrong text; the error continues a sentence that begins with
            the key.
    """
    metadata = {"key": key, "live": live, "low": low, "high": high, "check": check}
    return field(default=default, metadata=metadata)


@dataclass(slots=True, kw_only=True)
class ServerConfig:
    """The keys that a name server and a gRPC endpoint share; subclasses add theirs.

    Attributes:
        PROGRAM: the command, for messages.
        TITLE: what it is, for messages.
        INERT: upstream's keys without effect here -> the reason.
        bind_address: address to listen on; 0.0.0.0 means every address, IPv6 included.
        acl_enable: serve only the accounts and addresses of plain_acl.yml, which is in
            $ROCKETMQ_HOME/conf or beside the configuration file.
        metrics_prom_exporter_port: port of `GET /metrics` for Prometheus; 0 serves none.
        tls: the keys `tls.*`.
        file: the file that was read; not itself a configuration key.
        sources: key -> file and line that set it; not itself a configuration key.
    """

    PROGRAM: ClassVar[str]
    TITLE: ClassVar[str]
    INERT: ClassVar[Mapping[str, str]]

    bind_address: str = setting("0.0.0.0")
    acl_enable: bool = setting(False)
    metrics_prom_exporter_port: int = setting(0, high=65535)
    tls: tls_settings.TlsSettings = field(default_factory=tls_settings.TlsSettings, repr=False)
    file: Path | None = field(default=None, compare=False, repr=False)
    sources: dict[str, str] = field(default_factory=dict, compare=False, repr=False)

    @property
    def port(self) -> int:
        """The port to listen on."""
        raise NotImplementedError

    @property
    def host(self) -> str:
        """The address to listen on, without brackets."""
        return without_brackets(self.bind_address)

    @classmethod
    def read(cls, path: Path, parse: Parse = parse) -> tuple[Self, list[str]]:
        """Read a configuration file.

        Returns:
            The configuration, and warnings about keys without effect and a guessed encoding.

        Raises:
            ConfigError: the file cannot be read, or a line is invalid.
        """
        try:
            data = path.read_bytes()
        except OSError as e:
            raise ConfigError(
                f"cannot read the configuration file {path}:"
                f" {why_unreadable(e, 'Check the path after -c')}"
            ) from e
        config = cls(file=path)
        try:
            text, warnings = decode(data, str(path))
            properties = parse(text, str(path))
        except CallerError as e:
            raise ConfigError(str(e)) from e
        warnings += config.apply(properties, str(path))
        known = keys_of(cls)
        config.sources = {p.key: f"{path}:{p.line}" for p in properties if p.key in known}
        config.read_tls(properties, str(path))
        return config, warnings

    def apply(self, properties: Iterable[Property], source: str) -> list[str]:
        """Set the known keys; return a warning for each other one.

        Raises:
            ConfigError: a value is invalid.
        """
        warnings, known = [], keys_of(type(self))
        for item in properties:
            place = f"{source}:{item.line}"
            if item.key in known:
                self.set(item.key, item.value, place)
            elif problem := why_refused(item.key, item.value):
                raise ConfigError(f"{place}: {problem}")
            elif item.key not in {*tls_settings.KEYS, *RESTRICTIONS}:
                if item.key not in self.INERT and (problem := why_misspelt(item.key, item.value)):
                    raise ConfigError(f"{place}: {problem}")
                warnings.append(f"{place}: {self.why_ignored(item.key)}")
        return warnings

    def set(self, key: str, value: str, place: str) -> None:
        """Set a key from its text.

        Raises:
            ConfigError: the text is not a valid value; the message starts with `place`.
        """
        item = keys_of(type(self))[key]
        setattr(self, item.name, _parse_value(item, key, value.strip(), place))

    def read_tls(self, properties: Iterable[Property] = (), source: str = "") -> None:
        """Read the keys `tls.*` from these properties, the environment and their own file.

        Raises:
            ConfigError: a value is invalid.
        """
        own = {
            p.key: (p.value, f"{source}:{p.line}") for p in properties if p.key in tls_settings.KEYS
        }
        try:
            self.tls = tls_settings.read(own)
        except CallerError as e:
            raise ConfigError(str(e)) from e
        self.sources |= self.tls.places

    def items(self) -> dict[str, str]:
        """Return every key and its current value as text, sorted by key."""
        items = {key: _text(getattr(self, f.name)) for key, f in keys_of(type(self)).items()}
        items |= {key: value for key, (value, _) in self.tls.shown().items()}
        return dict(sorted(items.items()))

    def path(self, key: str) -> Path:
        """Return a key's value as a path, with `~` and variables replaced."""
        return path_of(getattr(self, keys_of(type(self))[key].name))

    @classmethod
    def known_keys(cls) -> list[str]:
        """Return the keys that have an effect."""
        return sorted([*keys_of(cls), *tls_settings.KEYS])

    @classmethod
    def is_live(cls, key: str) -> bool:
        """Return True if a change takes effect without a restart."""
        return key in keys_of(cls) and bool(keys_of(cls)[key].metadata["live"])

    @classmethod
    def why_ignored(cls, key: str) -> str:
        """Return the warning for a key that has no effect."""
        if key in cls.INERT:
            return f"{key} has no effect in this {cls.TITLE}: {cls.INERT[key]}"
        close = difflib.get_close_matches(key, [*cls.known_keys(), *cls.INERT], n=1)
        hint = f" Did you mean {close[0]}?" if close else f" List the keys with: {cls.PROGRAM} -p"
        return f"unknown key {key}, ignored.{hint}"


def keys_of(config: type[ServerConfig]) -> Mapping[str, Field[Any]]:
    """Return the field of each key, without those of TLS."""
    return {f.metadata["key"] or _camel(f.name): f for f in fields(config) if f.metadata}


def _camel(name: str) -> str:
    first, *rest = name.split("_")
    return first + "".join(word.capitalize() for word in rest)


def _parse_value(item: Field[Any], key: str, value: str, place: str) -> object:
    if item.type is bool:
        parsed = _BOOLEANS.get(value.lower())
        if parsed is None:
            raise ConfigError(f"{place}: {key} is {value!r}; write true or false")
        return parsed
    if item.type is int:
        low, high = item.metadata["low"], item.metadata["high"]
        if not _INTEGER.fullmatch(value) or not low <= int(value) <= high:
            raise ConfigError(
                f"{place}: {key} is {value!r}; write a whole number from {low} to {high}"
                f" (default {item.default}){_hint(value)}"
            )
        return int(value)
    if not value:
        raise ConfigError(f"{place}: {key} has no value; the default is {item.default}")
    try:
        item.metadata["check"](value)
    except ValueError as e:
        raise ConfigError(f"{place}: {key} {e}") from e
    return value


def _hint(value: str) -> str:
    if not value.isascii():
        return "; it contains full-width characters, use ASCII ones"
    return "; put the comment on a separate line" if "#" in value else ""


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
