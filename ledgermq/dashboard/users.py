"""Who may log in: a file with a line `name=role:salt:hash` for each user."""

import hashlib
import os
import re
import secrets
from dataclasses import dataclass
from pathlib import Path

from ledgermq.base.config.properties import decode, parse_all, rewrite
from ledgermq.base.errors import CallerError

VIEW, OPERATE = "view", "operate"
ROLES = (VIEW, OPERATE)
MIN_PASSWORD_CHARS = 10
_NAME = re.compile(r"[\w.@-]{1,64}")
# scrypt with 16 MB and about 50 ms for each check.
_COST, _BLOCK, _PARALLEL = 1 << 14, 8, 1


@dataclass(frozen=True, slots=True)
class Users:
    """The users in a file. It is read for each question, so that changes count at once."""

    path: Path

    def add(self, name: str, password: str, role: str) -> None:
        """Add a user, or replace the password and the role.

        Raises:
            CallerError: the name or the password is unusable, or the file cannot be written.
        """
        if not _NAME.fullmatch(name):
            raise CallerError(f"{name!r} is no user name: use letters, digits and . _ - @")
        if len(password) < MIN_PASSWORD_CHARS:
            raise CallerError(f"the password is too short: use {MIN_PASSWORD_CHARS} characters")
        salt = secrets.token_hex(16)
        self._lines()  # refuses a file in another encoding
        text = rewrite(self._text(), {name: f"{role}:{salt}:{_hash(password, salt)}"})
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            temporary = self.path.with_name(f"{self.path.name}.tmp")
            temporary.touch(mode=0o600)
            temporary.write_bytes(text.encode("utf-8", "surrogateescape"))
            temporary.replace(self.path)
        except OSError as e:
            raise CallerError(f"cannot write {self.path}: {e.strerror}. Name another file") from e

    def role(self, name: str) -> str | None:
        """Return a user's role; None for an unknown user."""
        role = self._lines().get(name, "").partition(":")[0]
        return role if role in ROLES else None

    def stored(self, name: str) -> str:
        """Return what is stored of a user's password; it differs after each change."""
        return self._lines().get(name, "").partition(":")[2]

    def knows(self, name: str, password: str) -> bool:
        """Whether the password is the user's; takes as long for an unknown user."""
        salt, _, expected = self.stored(name).partition(":")
        return secrets.compare_digest(_hash(password, salt), expected or os.urandom(8).hex())

    def any(self) -> bool:
        """Whether there is a user."""
        return bool(self._lines())

    def _lines(self) -> dict[str, str]:
        found, _ = parse_all(self._text(), str(self.path))
        return {user.key: user.value for user in found if user.value}

    def _text(self) -> str:
        try:
            return decode(self.path.read_bytes())
        except FileNotFoundError:
            return ""
        except OSError as e:
            raise CallerError(f"cannot read {self.path}: {e.strerror}") from e


def _hash(password: str, salt: str) -> str:
    secret = password.encode()
    try:
        return hashlib.scrypt(secret, salt=salt.encode(), n=_COST, r=_BLOCK, p=_PARALLEL).hex()
    except ValueError as e:
        raise CallerError(
            f"OpenSSL refuses scrypt, as in FIPS mode ({e}), so the dashboard can have no users."
            " Open it on its own machine, or through an ssh tunnel"
        ) from e
