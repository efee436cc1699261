"""Loads certificates and keys from files; an error names the file, its cause and the next step."""

import os
import re
import ssl
from base64 import b64decode
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, Literal, NamedTuple

from ledgermq.base.errors import CallerError, why_unreadable
from ledgermq.base.tools import output_of

from .settings import TlsSettings

Side = Literal["server", "client"]

_NEW_TEST_CERTIFICATE: Final = (
    *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
    # The LibreSSL of macOS would write the curve's parameters, which Java rejects.
    *("-pkeyopt", "ec_param_enc:named_curve"),
    *("-nodes", "-days", "3650", "-subj", "/CN=ledgermq test mode"),
)
# The two times of a certificate, each with its type and length: UTCTime or GeneralizedTime.
_VALIDITY: Final = re.compile(rb"(?:\x17\x0d|\x18\x0f)(\d+)Z(?:\x17\x0d|\x18\x0f)(\d+)Z")
_BODY: Final = re.compile(f"{ssl.PEM_HEADER}(.*?){ssl.PEM_FOOTER}", re.DOTALL)
_WARNING: Final = timedelta(weeks=3)
# Programs renew a shorter-lived certificate after 50 to 90 % of its lifetime.
_LONG_LIVED: Final = timedelta(weeks=12)
_BEGIN_CERTIFICATE: Final = b"-----BEGIN CERTIFICATE-----"


def trust_key(settings: TlsSettings, side: Side) -> str:
    """Return the key that names the authorities for the other side's certificate."""
    key = f"tls.{side}.trustCertPath"
    return key if settings.is_set(key) else "tls.server.trustCertPath"


class Certificate(NamedTuple):
    """A certificate in a file, as it was when the file was read."""

    file: Path
    start: datetime
    end: datetime

    def invalidity(self) -> str:
        """Return why it is not valid now, as the rest of a sentence; else ""."""
        if self.start <= (now := datetime.now(UTC)) <= self.end:
            return ""
        state = "has expired" if self.end < now else "is not valid yet"
        return (
            f"{state}: it lasts from {self.start:%Y-%m-%d %H:%M} to {self.end:%Y-%m-%d %H:%M} UTC"
        )

    def warning(self) -> str:
        """Return a warning if it has expired, or its renewal is overdue; else ""."""
        lifetime, now = self.end - self.start, datetime.now(UTC)
        if self.end - now > (_WARNING if lifetime >= _LONG_LIVED else lifetime / 10):
            return ""
        when = "has expired" if self.end < now else "expires"
        return (
            f"the certificate {self.file} {when} on {self.end:%Y-%m-%d at %H:%M} UTC: whoever"
            " checks it refuses to connect from then on. Put a new one in its place; a restart is"
            " not necessary"
        )


def certificates_in(pem: bytes) -> list[bytes]:
    """Return the certificates of a PEM file in DER form; raise ValueError if one is damaged."""
    return [b64decode(body) for body in _BODY.findall(pem.decode("latin-1"))]


def read_certificate(file: Path, *, is_chain: bool = True) -> Certificate | None:
    """Return the certificate of a chain that needs renewal first; None: there is no good one.

    Args:
        is_chain: False for a file of authorities. Only its first one counts, because the others
            may be outdated ones that nothing needs.
    """
    try:
        bodies = certificates_in(file.read_bytes())[: None if is_chain else 1]
        times = filter(None, map(_VALIDITY.search, bodies))
        chain = [Certificate(file, _time(found[1]), _time(found[2])) for found in times]
    except OSError, ValueError:
        return None
    return min(chain, key=lambda one: (not one.warning(), one.end), default=None)


def _time(digits: bytes) -> datetime:
    century = "" if len(digits) > 12 else "20" if digits < b"50" else "19"
    return datetime.strptime(f"{century}{digits.decode()}+0000", "%Y%m%d%H%M%S%z")


def warn_of_end(file: Path) -> str:
    """Return `Certificate.warning` for a file; "" if it has no certificate."""
    certificate = read_certificate(file)
    return certificate.warning() if certificate else ""


def load_certificate(context: ssl.SSLContext, settings: TlsSettings, side: Side) -> None:
    """Give a context the certificate of this process, with its key.

    Raises:
        CallerError: a file is missing or wrong.
    """
    cert_key, key_key, password_key = (
        f"tls.{side}.{name}" for name in ("certPath", "keyPath", "keyPassword")
    )
    certificate = _readable(settings, cert_key)
    private_key = _readable(settings, key_key) if settings.is_set(key_key) else certificate
    try:
        # With a function OpenSSL never asks for the password at the terminal.
        context.load_cert_chain(certificate, private_key, lambda: settings[password_key])
    except ssl.SSLError as e:
        raise CallerError(_trouble(settings, side, e)) from e


def _trouble(settings: TlsSettings, side: Side, error: ssl.SSLError) -> str:
    """Return why a certificate and its key cannot be used, and what to do."""
    cert_key, key_key = f"tls.{side}.certPath", f"tls.{side}.keyPath"
    certificate = _readable(settings, cert_key)
    private_key = _readable(settings, key_key) if settings.is_set(key_key) else certificate
    if error.reason == "KEY_VALUES_MISMATCH":
        return (
            f"{settings.place(key_key)}: {private_key} is not the key of the certificate in"
            f" {certificate}. Put the two that belong together there"
        )
    if _BEGIN_CERTIFICATE not in certificate.read_bytes():
        return (
            f"{settings.place(cert_key)}: {certificate} holds no certificate in PEM format, which"
            " begins with -----BEGIN CERTIFICATE-----. Convert it: openssl x509 -inform der"
        )
    if error.reason:  # OpenSSL gives none for files that it cannot read
        return (
            f"{settings.place(cert_key)}: OpenSSL refuses {certificate}:"
            f" {error.reason.lower().replace('_', ' ')}. Issue a stronger one"
        )
    if _is_damaged(certificate):
        return f"{settings.place(cert_key)}: {certificate} is damaged. Copy it there again"
    text = private_key.read_bytes()
    if b"PRIVATE KEY-----" not in text:
        return (
            f"{settings.place(key_key)}: {private_key} holds no private key in PEM format. Name the"
            " file with -----BEGIN PRIVATE KEY-----"
        )
    if b"ENCRYPTED" in text:
        password = settings.place(f"tls.{side}.keyPassword")
        return settings.names.locked_key.format(password=password, file=private_key)
    return f"{settings.place(key_key)}: {private_key} is damaged. Copy it there again"


def _is_damaged(certificates: Path) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(certificates)
    except ssl.SSLError:
        return True
    return False


def load_authorities(context: ssl.SSLContext, settings: TlsSettings, side: Side) -> None:
    """Let a context accept the certificates that the configured authorities have issued.

    Raises:
        CallerError: their file is missing or wrong.
    """
    key = trust_key(settings, side)
    path = _readable(settings, key)
    try:
        context.load_verify_locations(path)
    except ssl.SSLError as e:
        if _BEGIN_CERTIFICATE in path.read_bytes():
            problem = f"{path} is damaged. Copy it there again"
        else:
            problem = (
                f"{path} holds no certificate in PEM format, which starts with"
                " -----BEGIN CERTIFICATE-----. Name the file of the authority"
            )
        raise CallerError(f"{settings.place(key)}: {problem}") from e


def can_load(settings: TlsSettings, side: Side) -> bool:
    """Whether this process may read the certificate and the key of a side."""
    paths = (settings.path(f"tls.{side}.{name}") for name in ("certPath", "keyPath"))
    return all(os.access(path, os.R_OK) for path in paths if path)


def _readable(settings: TlsSettings, key: str) -> Path:
    path = settings.path(key)
    assert path is not None
    try:
        with path.open("rb"):
            return path
    except OSError as e:
        raise CallerError(
            f"{settings.place(key)}: {path} cannot be read: {why_unreadable(e, 'Correct the path')}"
        ) from e


def load_test_certificate(context: ssl.SSLContext) -> None:
    """Load a new self-signed certificate into a context.

    Raises:
        CallerError: there is no program openssl.
    """
    from tempfile import TemporaryDirectory  # noqa: PLC0415 (slow, and only servers need it)

    with TemporaryDirectory() as folder:
        certificate, private_key = Path(folder, "cert.pem"), Path(folder, "key.pem")
        command = (*_NEW_TEST_CERTIFICATE, "-out", certificate, "-keyout", private_key)
        try:
            output_of(*command, check=True)
        except OSError as e:
            raise CallerError(
                f"no certificate for the test mode: the program openssl failed: {e}. Install it, or"
                " set tls.server.certPath and tls.server.keyPath"
            ) from e
        context.load_cert_chain(certificate, private_key)
