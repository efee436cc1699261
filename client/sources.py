"""The one place that chooses name servers, keys and TLS settings which no argument has given.

docs/deploy.md, "Profiles", has the precedence.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple, Self

from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.remoting.acl.credentials import Credentials, find_credentials

from .errors import InvalidArgument, WrongType
from .profile import NAME_SERVERS, PROFILE_VARIABLE, Profile, read_profile

NAME_SERVERS_VARIABLE: Final = "NAMESRV_ADDR"
# What `profile=` takes, see `Producer`.
ProfilePath = str | os.PathLike[str] | None


class NamedServers(NamedTuple):
    """Name servers as one text, which is empty if nothing names them, and its place for errors."""

    text: str
    place: str
    is_of_profile: bool = False


class Sources:
    """The variables and files from which a client or a command takes its settings.

    Args:
        profile: the only source, if it is given. No variable or default file completes it, because
            those may belong to another cluster.

    Attributes:
        is_given: the program has given a profile.

    Raises:
        InvalidArgument: a file that is needed cannot be used; the methods raise it too.
    """

    def __init__(self, profile: ProfilePath = None) -> None:
        if not isinstance(profile, str | os.PathLike | None):
            raise WrongType(f"profile of type {type(profile).__name__}", "Give the path of a file")
        self._given = None if profile is None else _read(profile, "profile= names this file")
        self._ignores_variable = self.is_given = profile is not None

    @classmethod
    def without_profile(cls) -> Self:
        """Return the sources without $LEDGERMQ_PROFILE."""
        sources = cls()
        sources._ignores_variable = True
        return sources

    @property
    def _env(self) -> Mapping[str, str]:
        return {} if self.is_given else os.environ

    def profile(self) -> Profile | None:
        """Return the given profile, else the one that $LEDGERMQ_PROFILE names now, if any."""
        if self._ignores_variable or not (named := os.environ.get(PROFILE_VARIABLE)):
            return self._given
        return _read(named, f"${PROFILE_VARIABLE} names this file; unset it to do without")

    def name_servers(self) -> NamedServers:
        """Return the name servers of $NAMESRV_ADDR, else those of the profile."""
        if text := self._env.get(NAME_SERVERS_VARIABLE):
            return NamedServers(text, f"${NAME_SERVERS_VARIABLE}")
        if (profile := self.profile()) and profile.name_servers:
            place = profile.path if self.is_given else f"${PROFILE_VARIABLE}"
            return NamedServers(profile.name_servers, f"{NAME_SERVERS} of {place}", True)
        if self._given:
            raise InvalidArgument(
                f"the profile {self._given.path} has no {NAME_SERVERS}",
                "Add that line, or give nameserver=",
            )
        return NamedServers(
            "", f"the default: neither nameserver= nor ${NAME_SERVERS_VARIABLE} is set"
        )

    def credentials(
        self, access_key: str | None = None, secret_key: str | None = None
    ) -> Credentials | None:
        """Return the keys to sign with, if there are any; see `find_credentials`."""

        def of_profile() -> Credentials | None:
            return profile.keys if (profile := self.profile()) else None

        try:
            return find_credentials(access_key, secret_key, of_profile, self._env)
        except InvalidArgument:
            raise
        except CallerError as e:
            raise InvalidArgument(str(e), "Give the accessKey and secretKey of one account") from e

    def tls(self, *, is_wanted: bool = False) -> tls_settings.TlsSettings:
        """Return the TLS settings; a profile with keys `tls.*` takes the place of the default file.

        Raises:
            CallerError: a value is wrong, or a file cannot be read.
        """
        own = {"tls.enable": ("true" if is_wanted else "", "tls=")}
        has_file = any(map(self._env.get, (tls_settings.FILE_VARIABLE, "tls.config.file")))
        profile = None if has_file else self.profile()
        if not (profile and (profile.tls or self.is_given)):
            return tls_settings.read(own)
        settings = tls_settings.read(own, {**self._env, tls_settings.FILE_VARIABLE: os.devnull})
        settings.add({key: (value, str(profile.path)) for key, value in profile.tls.items()})
        return settings


def _read(path: str | os.PathLike[str], named_by: str) -> Profile:
    try:
        return read_profile(Path(path).expanduser())
    except (CallerError, RuntimeError, ValueError) as e:
        raise InvalidArgument(str(e).rstrip("."), named_by) from e
