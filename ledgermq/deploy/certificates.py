"""Creates a CA, and the certificates of servers. No other module imports `cryptography`."""

import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ledgermq.base.net.addresses import is_ip

# Apple's systems refuse a server's certificate that lasts more than 825 days.
_SERVER_DAYS, _CA_DAYS = 800, 7300
# A machine's clock may be behind.
_EARLIER = timedelta(days=1)

_PEM = serialization.Encoding.PEM
_Key = ec.EllipticCurvePrivateKey


class Authority:
    """A CA with its key, and the CAs of a lost folder, whose certificates stay trusted."""

    def __init__(
        self, key: _Key, certificate: x509.Certificate, *predecessors: x509.Certificate
    ) -> None:
        self._key, self._certificate, self._predecessors = key, certificate, predecessors

    @classmethod
    def create(cls) -> Self:
        """Return a new CA."""
        key, name = _new_key(), _name(f"ledgermq CA {secrets.token_hex(4)}")
        ends = datetime.now(UTC) + timedelta(days=_CA_DAYS)
        return cls(key, _builder(name, key, name, key, ends).sign(key, hashes.SHA256()))

    @classmethod
    def load(cls, pem: bytes) -> Self:
        """Read the result of `private_pem`.

        Raises:
            ValueError: it is something else.
        """
        try:
            key = serialization.load_pem_private_key(pem, None)
        except (TypeError, UnsupportedAlgorithm) as e:
            raise ValueError(str(e)) from e
        certificate, *others = x509.load_pem_x509_certificates(pem)
        if not isinstance(key, _Key) or key.public_key() != certificate.public_key():
            raise ValueError("the key is not that of the certificate")
        return cls(key, certificate, *others)

    def after(self, pem: bytes) -> Self:
        """Return this CA as the successor of others."""
        return type(self)(self._key, self._certificate, *x509.load_pem_x509_certificates(pem))

    @staticmethod
    def hosts_in(pem: bytes) -> list[str]:
        """Return the hosts that a server's certificate names."""
        extensions = x509.load_pem_x509_certificate(pem).extensions if pem else ()
        lists = (e.value for e in extensions if isinstance(e.value, x509.SubjectAlternativeName))
        return [str(name.value) for names in lists for name in names]

    @property
    def public_pem(self) -> bytes:
        """The certificates that clients and servers trust."""
        return self._certificate.public_bytes(_PEM) + self._predecessors_pem

    @property
    def _predecessors_pem(self) -> bytes:
        return b"".join(certificate.public_bytes(_PEM) for certificate in self._predecessors)

    @property
    def private_pem(self) -> bytes:
        """The certificates and the key."""
        return _pem(self._certificate, self._key) + self._predecessors_pem

    @property
    def certificates_end(self) -> datetime:
        """When a certificate expires that it issues now."""
        ends = datetime.now(UTC) + timedelta(days=_SERVER_DAYS)
        return min(ends, self._certificate.not_valid_after_utc)

    def issue(self, name: str, hosts: Sequence[str]) -> bytes:
        """Return a server's certificate and its new key."""
        key = _new_key()
        names = [x509.IPAddress(ip_address(h)) if is_ip(h) else x509.DNSName(h) for h in hosts]
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        issuer = self._certificate.subject
        builder = (
            _builder(_name(name), key, issuer, self._key, self.certificates_end)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        )
        return _pem(builder.sign(self._key, hashes.SHA256()), key)


def _new_key() -> _Key:
    return ec.generate_private_key(ec.SECP256R1())


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _builder(
    subject: x509.Name, key: _Key, issuer: x509.Name, signer: _Key, ends: datetime
) -> x509.CertificateBuilder:
    """Return a builder with the fields that the CA's certificate and a server's both have.

    Python's strict verification rejects a chain whose certificates lack the key usage, the
    subject's key identifier or the issuer's key identifier, so the builder adds all three.
    """
    is_ca = key is signer
    usage = x509.KeyUsage(
        digital_signature=not is_ca, key_cert_sign=is_ca, crl_sign=is_ca, content_commitment=False,
        key_encipherment=False, data_encipherment=False, key_agreement=False, encipher_only=False,
        decipher_only=False,
    )  # fmt: skip
    own_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    signer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    serial, begins = x509.random_serial_number(), datetime.now(UTC) - _EARLIER
    return (
        x509.CertificateBuilder(issuer, subject, key.public_key(), serial, begins, ends)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(own_id, critical=False)
        .add_extension(signer_id, critical=False)
    )


def _pem(certificate: x509.Certificate, key: _Key) -> bytes:
    private = key.private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(_PEM) + private
