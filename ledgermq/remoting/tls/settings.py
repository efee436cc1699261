"""The keys `tls.*` of RocketMQ: read from a process's configuration, the environment and a file."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from ledgermq.remoting.errors import CallerError, why_unreadable
from ledgermq.remoting.process.paths import path_of
from ledgermq.remoting.process.properties import decode, parse

# As in RocketMQ, the keys are also read from this file if it exists.
DEFAULT_FILE: Final = "/etc/rocketmq/tls.properties"
FILE_VARIABLE: Final = "LEDGERMQ_TLS_FILE"
_PREFIX: Final = "tls."
_BOOLEAN: Final = ("true", "false")
# A value, and the place where it was set.
Placed = tuple[str, str]


class TlsKey(NamedTuple):
    """One key.

    Attributes:
        doc: for docs/config.md.
        default: its value if nothing sets it.
        choices: all values that it can have; () for any text.
        default_text: the default in words when it depends on other keys.
    """

    doc: str
    default: str = ""
    choices: tuple[str, ...] = ()
    default_text: str = ""


KEYS: Final[dict[str, TlsKey]] = {
    "tls.server.mode": TlsKey(
        "`disabled`: connections are plain. `permissive`: plain or TLS, on the same port."
        " `enforcing`: TLS only",
        "disabled",
        ("disabled", "permissive", "enforcing"),
        "`permissive` with a tls.server.certPath, or with `true` for tls.enable or"
        " tls.test.mode.enable; else `disabled`",
    ),
    "tls.enable": TlsKey(
        "`true`: this process connects to others with TLS only. `false`: without. A broker in the"
        " mode `permissive` uses TLS where the other side has it",
        choices=_BOOLEAN,
        default_text="`true` in the mode `enforcing`",
    ),
    "tls.server.certPath": TlsKey("File with the certificate, and those of its issuers (PEM)"),
    "tls.server.keyPath": TlsKey("File with the certificate's private key (PEM)"),
    "tls.server.keyPassword": TlsKey("Password of that file; never shown"),
    "tls.server.trustCertPath": TlsKey(
        "File with the certificates of the CAs that clients' certificates need (PEM)"
    ),
    "tls.server.need.client.auth": TlsKey(
        "`require`: a client needs a certificate. `optional`: if it has one, it must be valid",
        "none",
        ("none", "optional", "require"),
    ),
    "tls.server.authClient": TlsKey(
        "`false` lets RocketMQ accept any certificate of a client; here they are always checked",
        choices=_BOOLEAN,
        default_text="`true`",
    ),
    "tls.client.certPath": TlsKey(
        "Certificate with which this process connects to others", default_text="that of the server"
    ),
    "tls.client.keyPath": TlsKey("Its private key", default_text="that of the server"),
    "tls.client.keyPassword": TlsKey(
        "Password of that file; never shown", default_text="that of the server"
    ),
    "tls.client.trustCertPath": TlsKey(
        "File with the certificates of the CAs that servers' certificates need (PEM)",
        default_text="that of the server, else the system's",
    ),
    "tls.client.authServer": TlsKey(
        "`true`: connect only to servers with a valid certificate",
        choices=_BOOLEAN,
        default_text="`true` with a trustCertPath",
    ),
    "tls.client.checkHostname": TlsKey(
        "`true`: the certificate must also name the host to which this process connects. RocketMQ"
        " does not have this key",
        "false",
        _BOOLEAN,
    ),
    "tls.test.mode.enable": TlsKey(
        "`true`: make a certificate at each start, which no client can verify",
        choices=_BOOLEAN,
        default_text="`true` without a certPath",
    ),
    "tls.config.file": TlsKey("File with further keys `tls.*`, if it exists", DEFAULT_FILE),
}
SECRET_KEYS: Final = frozenset(name for name in KEYS if name.endswith("keyPassword"))


class TlsSettings:
    """The values of the keys, each with the place where it was set.

    Precedence: the process's own configuration, the environment, the file `tls.config.file`.

    Attributes:
        places: key -> where it was set.
        problems: what may keep somebody out and has no effect: servers refuse to start with it.
            Clients ignore it, because their file may be for several versions.
    """

    def __init__(self, values: Mapping[str, str] | None = None) -> None:
        self._values = {name: value for name, value in (values or {}).items() if value}
        self.places: dict[str, str] = {}
        self.problems: list[str] = []

    def __getitem__(self, key: str) -> str:
        """Return the value of a key, or its default."""
        if key == "tls.server.mode" and key not in self._values and self._asks_for_tls():
            return "permissive"
        return self._values.get(key) or KEYS[key].default

    def _asks_for_tls(self) -> bool:
        switches = "tls.enable", "tls.test.mode.enable"
        return self.is_set("tls.server.certPath") or any(self[k] == "true" for k in switches)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TlsSettings) and all(self[key] == other[key] for key in KEYS)

    def __hash__(self) -> int:
        return hash(tuple(self[key] for key in KEYS))

    def is_set(self, key: str) -> bool:
        """Whether something sets the key."""
        return key in self._values

    def path(self, key: str) -> Path | None:
        """Return the value of a key as a path; None if it is not set."""
        return path_of(self[key]) if self[key] else None

    def place(self, key: str) -> str:
        """Return "place: key", the beginning of an error about its value."""
        place = self.places.get(key)
        return f"{place}: {key}" if place else key

    def shown(self) -> dict[str, Placed]:
        """Return each key's value and place, for people; passwords are hidden."""
        values = {
            name: "***" if name in SECRET_KEYS and self[name] else self[name] for name in KEYS
        }
        return {name: (value, self.places.get(name, "")) for name, value in values.items()}

    def add(self, found: Mapping[str, Placed]) -> None:
        """Set the keys that are not set yet.

        Raises:
            CallerError: a value is wrong.
        """
        for name, (value, place) in found.items():
            if name not in KEYS:
                self.problems.append(
                    f"{place}: {name} is no key of TLS here. Correct it, or remove it:"
                    " docs/config.md has all keys"
                )
            elif value and name not in self._values:
                self._values[name] = _checked(name, value, place)
                self.places[name] = place


def _checked(name: str, value: str, place: str) -> str:
    choices = KEYS[name].choices
    if choices and value.lower() not in choices:
        raise CallerError(f"{place}: {name} is {value!r}. Write one of: {', '.join(choices)}")
    if name.endswith(("Path", "file")):
        try:
            path_of(value)
        except ValueError as e:
            raise CallerError(f"{place}: {name} {e}") from e
    return value.lower() if choices else value


def read(own: Mapping[str, Placed], env: Mapping[str, str] = os.environ) -> TlsSettings:
    """Return the settings of a process.

    Args:
        own: the keys in its own configuration.
        env: has keys as variables, for example from JAVA_OPT.

    Raises:
        CallerError: a value is wrong, or a file cannot be read.
    """
    found = TlsSettings()
    found.add(own)
    names = [name for name in env if name.startswith(_PREFIX)]
    found.add({name: (env[name], f"environment {name}") for name in names})
    found.add({"tls.config.file": (env.get(FILE_VARIABLE, ""), f"environment {FILE_VARIABLE}")})
    found.add(_in_file(found))
    return found


def _in_file(settings: TlsSettings) -> dict[str, Placed]:
    """Return the keys in the file `tls.config.file`."""
    path = path_of(settings["tls.config.file"])
    try:
        text, _ = decode(path.read_bytes(), str(path))
    except OSError as e:
        where = settings.place("tls.config.file")
        problem = (
            f"{where} is {path}, which cannot be read: {why_unreadable(e, 'Correct the path')}"
        )
        if str(path) != DEFAULT_FILE:
            raise CallerError(problem) from e
        if not isinstance(e, FileNotFoundError | NotADirectoryError):
            settings.problems.append(problem)
        return {}
    keys = (p for p in parse(text, str(path)) if p.key.startswith(_PREFIX))
    return {p.key: (p.value, f"{path}:{p.line}") for p in keys}
