"""A profile: one file with the name servers of a cluster, the keys of a user, and TLS settings.

Its lines `key: value` are both YAML and properties, so Java's tools read the same file.
"""

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ledgermq.base.config.paths import path_of
from ledgermq.base.config.properties import decode
from ledgermq.base.errors import CallerError, why_unreadable
from ledgermq.base.flush import write_durably
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.yaml_file import parse_yaml

PROFILE_VARIABLE: Final = "LEDGERMQ_PROFILE"
NAME_SERVERS, ENDPOINTS = "namesrvAddr", "grpcEndpoints"
ACCESS_KEY, SECRET_KEY = "accessKey", "secretKey"
_OWN_KEYS: Final = (NAME_SERVERS, ENDPOINTS, ACCESS_KEY, SECRET_KEY)
# A line as a TLS file has it.
_WITH_EQUALS: Final = re.compile(
    r"""(?m)^[ \t]*([\w.]+)[ \t]*=[ \t]*(["']?)(.*?)\2[ \t]*(?=\r?$)"""
)
# YAML reads such a value without quotes, which properties do not know.
_PLAIN: Final = re.compile(r"[\w/.]([\w/.;:@+ -]*[\w/.])?")
# Java's YAML reads such a name as a number, a truth value or nothing.
_NO_TEXT: Final = re.compile(r"(?i)[^a-z]|(y|n|yes|no|on|off|true|false|null)$")
# What each open `ignored` block has removed from the environment.
_removed: list[str] = []


@dataclass(frozen=True, slots=True, repr=False)
class Profile:
    """The content of a profile; `path` and the paths among its values are absolute."""

    path: Path
    values: Mapping[str, str]

    @property
    def name_servers(self) -> str:
        """The value of `namesrvAddr`; "" if it has none."""
        return self.values.get(NAME_SERVERS, "")

    @property
    def keys(self) -> Credentials | None:
        """The keys of its user, if it has one."""
        if ACCESS_KEY not in self.values:
            return None
        return Credentials(self.values[ACCESS_KEY], self.values[SECRET_KEY])

    @property
    def tls(self) -> dict[str, str]:
        """Its keys `tls.*`."""
        return {key: value for key, value in self.values.items() if key in tls_settings.KEYS}

    def write(self) -> None:
        """Replace its file by a private one, with paths that are relative to it.

        Raises:
            OSError: the file cannot be written.
        """
        lines, folder = [], self.path.parent.resolve()
        for key, value in self.values.items():
            text = value
            if is_path(key):
                text = os.path.relpath(Path(value).parent.resolve() / Path(value).name, folder)
            is_plain = _PLAIN.fullmatch(text) and ": " not in text
            is_plain = is_plain and not (key in (ACCESS_KEY, SECRET_KEY) and _NO_TEXT.match(text))
            lines.append(f"{key}: {text if is_plain else json.dumps(text, ensure_ascii=False)}\n")
        write_durably(self.path, "".join(lines).encode(errors="surrogateescape"))


def new_password() -> str:
    """Return a random password. It begins with a letter, so Java's YAML reads it as a text."""
    import secrets  # noqa: PLC0415 (slow, and most commands create no password)

    return f"k{secrets.token_hex(24)}"


def is_path(key: str) -> bool:
    """Whether the value of a key of a profile is a path."""
    return key.endswith("Path")


def _yaml_line(line: re.Match[str]) -> str:
    return "{}: '{}'".format(line[1], line[3].replace("'", "''"))


def read_profile(path: Path) -> Profile:
    """Read a profile.

    Raises:
        CallerError: it cannot be read, or a line is wrong; the text quotes no value.
    """
    try:
        data = path.read_bytes()
    except OSError as e:
        raise CallerError(f"{path}: cannot be read: {why_unreadable(e, 'Correct the path')}") from e
    path, values = path.absolute(), {}
    as_yaml = _WITH_EQUALS.sub(_yaml_line, decode(data))
    for key, value in parse_yaml(as_yaml.encode(errors="surrogateescape"), str(path)).items():
        if key not in _OWN_KEYS and (key not in tls_settings.KEYS or key == "tls.config.file"):
            raise CallerError(
                f"{path}: {key} is no key of a profile. Use {', '.join(_OWN_KEYS)} and tls.*"
            )
        if not isinstance(value, str):
            raise CallerError(f"{path}: {key} must be one text. Put its value in quotes")
        try:
            if value:
                values[key] = str(path.parent / path_of(value)) if is_path(key) else value
        except ValueError as e:
            raise CallerError(f"{path}: {key} {e}") from e
    if (ACCESS_KEY in values) != (SECRET_KEY in values):
        raise CallerError(f"{path}: write both lines, accessKey: NAME and secretKey: SECRET")
    return Profile(path, values)


@contextmanager
def profile_ignored() -> Iterator[None]:
    """Hide the profile from this process and its children, until the last such block ends."""
    _removed.append(os.environ.pop(PROFILE_VARIABLE, ""))
    try:
        yield
    finally:
        # Blocks may end in any order, and the first one has the value.
        if named := _removed.pop():
            os.environ.setdefault(PROFILE_VARIABLE, named)
