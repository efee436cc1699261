"""Explains failed TLS handshakes: the cause, and what to change."""

import ssl
from typing import Final

from .names import KEY_NAMES, TlsNames

# By OpenSSL's name of the error. An "ALERT" comes from the other side.
_REASONS: Final = {
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS here ({mode})",
    "TLSV1_ALERT_UNKNOWN_CA": "the other side does not trust the certificate of this one. Give it"
    " the file of the authority that issued it ({authorities})",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the certificate of this side has expired. Replace it; a"
    " restart is not necessary",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the other side refuses the certificate of this one",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "the other side refuses the certificate of this one. Give it"
    " the file of the authority that issued it ({authorities})",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the other side requires a certificate of this one. Set"
    " {certificate} and {key}",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "the other side refuses the handshake: it requires a"
    " certificate of this one ({certificate}), or the two have no cipher in common",
    "TLSV1_ALERT_PROTOCOL_VERSION": "the two sides have no version of TLS in common",
    "UNSUPPORTED_PROTOCOL": "the other side has no TLS 1.2 or newer",
    "NO_SHARED_CIPHER": "the two sides have no cipher in common",
}


def why_no_tls(error: Exception, names: TlsNames = KEY_NAMES) -> str:
    """Return why a handshake failed."""
    if isinstance(error, ConnectionError):
        return (
            "the other side closed the connection during the TLS handshake. See its log, and"
            f" whether it serves TLS ({names.mode})"
        )
    return why_lost(error, names)


def why_lost(error: Exception, names: TlsNames = KEY_NAMES) -> str:
    """Return why an open connection ended."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return (
            f"the certificate of the other side is not valid: {error.verify_message}. Check that"
            f" certificate, and the authorities that this side trusts ({names.authorities})"
        )
    if isinstance(error, ssl.SSLError):
        known = _REASONS.get(error.reason or "", "").format_map(names._asdict())
        return known or error.reason or str(error)
    return str(error) or type(error).__name__
