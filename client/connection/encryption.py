"""TLS of a client's connections: what `tls=` and the environment say."""

import os
import ssl
from functools import lru_cache
from typing import Final

from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.base.net.tls.contexts import ClientTls, client_tls
from ledgermq.client.errors import InvalidArgument
from ledgermq.client.profile import current_profile

# With none of these keys, `tls=True` trusts the system's authorities.
_VERIFYING: Final = ("tls.client.trustCertPath", "tls.client.authServer")
# See `Producer`.
Tls = ssl.SSLContext | bool | None


def encryption(tls: Tls | ClientTls, *, uses_profile: bool = True) -> ClientTls | None:
    """Return the TLS context of a client; None: its connections are not encrypted.

    Raises:
        InvalidArgument: a file with certificates, or the settings in the environment, are wrong.
    """
    if isinstance(tls, ClientTls):
        return tls
    if tls is False:
        return None
    if isinstance(tls, ssl.SSLContext):
        return _client_tls(tls)
    try:
        settings = tls_settings_in_use(is_wanted=bool(tls), uses_profile=uses_profile)
        if tls and not any(map(settings.is_set, _VERIFYING)):
            return _client_tls(ssl.get_default_verify_paths())
        return _client_tls(settings)
    except InvalidArgument:
        raise
    except CallerError as e:
        raise InvalidArgument(str(e).rstrip("."), "See docs/security.md") from e


def tls_settings_in_use(
    *, is_wanted: bool = False, uses_profile: bool = True
) -> tls_settings.TlsSettings:
    """Return a client's settings; a profile with keys `tls.*` takes the place of the default file.

    Raises:
        CallerError: a value is wrong, or a file cannot be read.
    """
    own = {"tls.enable": ("true" if is_wanted else "", "tls=")}
    has_file = any(map(os.environ.get, (tls_settings.FILE_VARIABLE, "tls.config.file")))
    profile = current_profile() if uses_profile and not has_file else None
    if not (profile and profile.tls):
        return tls_settings.read(own)
    settings = tls_settings.read(own, {**os.environ, tls_settings.FILE_VARIABLE: os.devnull})
    settings.add({key: (value, str(profile.path)) for key, value in profile.tls.items()})
    return settings


@lru_cache(maxsize=16)
def _client_tls(
    source: ssl.SSLContext | ssl.DefaultVerifyPaths | tls_settings.TlsSettings,
) -> ClientTls | None:
    """Return the same object for the same source, so that its clients share connections."""
    if isinstance(source, tls_settings.TlsSettings):
        return client_tls(source)
    context = source if isinstance(source, ssl.SSLContext) else ssl.create_default_context()
    return ClientTls(lambda: context)
