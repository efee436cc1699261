"""Explains failed TLS handshakes: the cause, and what to change."""

import ssl
from typing import Final

# By OpenSSL's name of the error. An "ALERT" comes from the other side.
_REASONS: Final = {
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS here (tls.server.mode)",
    "TLSV1_ALERT_UNKNOWN_CA": "the other side does not trust the certificate of this one. Give it"
    " the file of the authority that issued it (trustCertPath)",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the certificate of this side has expired. Replace it; a"
    " restart is not necessary",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the other side refuses the certificate of this one",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "the other side refuses the certificate of this one. Give it"
    " the file of the authority that issued it (trustCertPath)",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the other side requires a certificate of this one. Set"
    " tls.client.certPath and tls.client.keyPath",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "the other side refuses the handshake: it requires a"
    " certificate of this one (tls.client.certPath), or the two have no cipher in common",
    "TLSV1_ALERT_PROTOCOL_VERSION": "the two sides have no version of TLS in common",
    "UNSUPPORTED_PROTOCOL": "the other side has no TLS 1.2 or newer",
    "NO_SHARED_CIPHER": "the two sides have no cipher in common",
}


def why_no_tls(error: Exception) -> str:
    """Return why a handshake failed."""
    if isinstance(error, ConnectionError):
        return (
            "the other side closed the connection during the TLS handshake. See its log, and"
            " whether it serves TLS (tls.server.mode)"
        )
    return why_lost(error)


def why_lost(error: Exception) -> str:
    """Return why an open connection ended."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return (
            f"the certificate of the other side is not valid: {error.verify_message}. Check that"
            " certificate, and the authorities that this side trusts (trustCertPath)"
        )
    if isinstance(error, ssl.SSLError):
        return _REASONS.get(error.reason or "", error.reason or str(error))
    return str(error) or type(error).__name__
