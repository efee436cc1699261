"""Secrets that the nodes of a group share: each proves that it knows one, and none is ever sent."""

import hmac
import logging
from collections.abc import Callable, Collection
from functools import lru_cache
from hashlib import scrypt, sha256
from pathlib import Path
from typing import Final

from ledgermq.base.errors import CallerError

log = logging.getLogger(__name__)

# A short secret could be found by trying, with a recorded proof.
MIN_CHARS: Final = 32
_NEW_SECRET: Final = "Write one: openssl rand -hex 32 > {}"


def read_secrets(path: Path) -> list[bytes]:
    """Return the secrets in a file, one in each line.

    Raises:
        CallerError: it cannot be read, or a secret in it is too short.
    """
    try:
        lines = path.read_bytes().split()
    except OSError as e:
        raise CallerError(
            f"the secret in {path} cannot be read: {e.strerror}. {_NEW_SECRET.format(path)}"
        ) from e
    if not lines or min(map(len, lines)) < MIN_CHARS:
        raise CallerError(
            f"{path} needs a secret of at least {MIN_CHARS} characters without blanks."
            f" {_NEW_SECRET.format(path)}"
        )
    return lines


@lru_cache(maxsize=16)
def derived_secret(name: str, password: str) -> bytes:
    """Return the secret for an account. Strangers get proofs, so each guess must be expensive.

    Raises:
        CallerError: OpenSSL has no scrypt.
    """
    secret, salt = password.encode(), f"ledgermq peer {name}".encode()
    try:
        return scrypt(secret, salt=salt, n=1 << 14, r=8, p=1)
    except ValueError as e:
        raise CallerError(
            f"OpenSSL refuses scrypt, as in FIPS mode ({e}), so the brokers cannot derive the"
            " secret of their replication. Set peerSecretFile at all of them"
            " (docs/by-hand.md)"
        ) from e


class SharedSecret:
    """The secrets of a node.

    It proves all of them and accepts any, so that a group can change its secret while it runs:
    first every node gets the new one as a second one, then the old one is removed.
    """

    def __init__(self, read: Callable[[], list[bytes]]) -> None:
        """`read` returns the secrets, now and before each proof; it may raise CallerError."""
        self._read = read
        self._secrets = read()

    def prove(self, text: bytes) -> list[str]:
        """Return a proof for each secret; `text` must have a fresh random value of the reader."""
        try:
            self._secrets = self._read()
        except CallerError as e:
            log.error("%s. The secret of before stays in use", e)
        return [hmac.digest(secret, text, sha256).hex() for secret in self._secrets]

    def is_proven(self, proofs: Collection[object], text: bytes) -> bool:
        """Whether the other side knows one of the secrets."""
        given = [p for p in proofs if isinstance(p, str) and p.isascii()]
        return any(hmac.compare_digest(own, other) for own in self.prove(text) for other in given)
