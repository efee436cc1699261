"""TLS of a client's connections: what `tls=` and the client's `Sources` say."""

import ssl
from functools import lru_cache
from typing import Final

from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.base.net.tls.contexts import ClientTls, client_tls
from ledgermq.client.errors import InvalidArgument
from ledgermq.client.sources import Sources

# With none of these keys, `tls=True` trusts the system's authorities.
_VERIFYING: Final = ("tls.client.trustCertPath", "tls.client.authServer")
# See `Producer`.
Tls = ssl.SSLContext | bool | None


def encryption(tls: Tls | ClientTls, sources: Sources | None = None) -> ClientTls | None:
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
        settings = (sources or Sources()).tls(is_wanted=bool(tls))
        if tls and not any(map(settings.is_set, _VERIFYING)):
            return _client_tls(ssl.get_default_verify_paths())
        return _client_tls(settings)
    except InvalidArgument:
        raise
    except CallerError as e:
        raise InvalidArgument(str(e).rstrip("."), "See docs/security.md") from e


@lru_cache(maxsize=16)
def _client_tls(
    source: ssl.SSLContext | ssl.DefaultVerifyPaths | tls_settings.TlsSettings,
) -> ClientTls | None:
    """Return the same object for the same source, so that its clients share connections."""
    if isinstance(source, tls_settings.TlsSettings):
        return client_tls(source)
    context = source if isinstance(source, ssl.SSLContext) else ssl.create_default_context()
    return ClientTls(lambda: context)
