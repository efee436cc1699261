"""The names of the settings in errors about TLS."""

from collections.abc import Mapping
from typing import Final, NamedTuple


class TlsNames(NamedTuple):
    """How a user sets TLS; by default with the keys `tls.*`.

    Attributes:
        files: other names for the keys that name files.
        tls_only: ends the refusal of a plain connection.
        needs_certificate: names the setting in the refusal of a client without a certificate.
        locked_key: the error for an encrypted `file` that the key `password` does not open.
    """

    mode: str = "tls.server.mode"
    authorities: str = "trustCertPath"
    certificate: str = "tls.client.certPath"
    key: str = "tls.client.keyPath"
    files: Mapping[str, str] = {}
    tls_only: str = (
        " (tls.server.mode=enforcing). Turn TLS on: in Java with -Dtls.enable=true, in Python with"
        " tls=True"
    )
    needs_certificate: str = " (tls.server.need.client.auth)"
    locked_key: str = (
        "{password} does not open {file}. Set the password with which that file was written. If it"
        " is right, OpenSSL may lack the file's cipher, such as RC4 or DES. Then write the key with"
        " another one: openssl pkey -provider legacy -provider default -in {file} -aes256 -out"
        " {file}.new"
    )


KEY_NAMES: Final = TlsNames()
