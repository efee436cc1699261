"""Checks the frames of the batched paths, which never become a `RemotingCommand`. No I/O.

The signature of every frame is verified. Rights are decided once for each connection, account,
topic and consumer group. `compiled/_fast_check.pyx` is the twin. It leaves more kinds of unusual
JSON to the handlers.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from ledgermq.compiled import twin_in
from ledgermq.remoting.forwarding import ACCOUNT_FIELD, FORWARDING_FIELDS
from ledgermq.remoting.frame import json_frame

from .credentials import ACCESS_KEY, Credentials, decode_head, has_signature
from .rules import Rules
from .user_table import UserTable
from .users import User

# The header fields on which the rights for a send, a pull, a pop, an ack or an offset depend.
DECIDING_FIELDS: Final = frozenset({ACCESS_KEY, "b", "topic", "consumerGroup", *FORWARDING_FIELDS})
_MAX_HEADER_BYTES: Final = 64 << 10
# Limits of the cache: its grants, and the characters in the deciding fields of one.
# A full cache is cleared.
_MAX_GRANTS: Final = 16_384
_MAX_DECIDING_CHARS: Final = 1024


class Grant(NamedTuple):
    """Requests with some deciding fields are allowed, if they have the right signature.

    A change replaces the `Rules` or the `User`, so a grant holds exactly while these objects do.

    Attributes:
        secret_key: with which each request must be signed; None: its address needs no account.
        rules: the accounts of the files at the time of the decision.
        users: name and stored user of the signer, and of the client of a forwarded request.
        may_cache: False if it depends on more than `rules` and `users`.
    """

    secret_key: str | None
    rules: Rules
    users: tuple[tuple[str, User | None], ...]
    may_cache: bool


# Gets the address of a connection, a request code and the deciding fields. None: not allowed.
Decide = Callable[[str, int, dict[str, str]], Grant | None]


@twin_in(
    "_fast_check",
    DECIDING_FIELDS=tuple(name.encode() for name in DECIDING_FIELDS),
    encode_json=msgspec.json.encode,
)
class FastCheck:
    """Invariant: `AccessGuard.check` accepts every frame that this admits, and changes no field."""

    def __init__(self, decide: Decide, rules: Callable[[], Rules], users: UserTable) -> None:
        """Cache the grants of `decide`, until `rules` or `users` have changed."""
        self._decide = decide
        self._rules = rules
        self._users = users
        self._grants: dict[object, Grant] = {}

    def forget(self) -> None:
        """Drop all grants, so that those of closed connections keep no replaced rules in memory."""
        self._grants.clear()

    def admits(self, remote: str, frame: bytes) -> bool:
        """Whether a request from the address `remote` may be served; False leaves it to `check`."""
        # The first byte is 0 for JSON; any other value makes the header seem far too long.
        body_at = 4 + int.from_bytes(frame[:4])
        if body_at > min(len(frame), 4 + _MAX_HEADER_BYTES):
            return False
        try:
            head = decode_head(frame[4:body_at])
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return False
        fields = head.extFields
        deciding = {name: fields[name] for name in DECIDING_FIELDS if name in fields}
        key = remote, head.code, *deciding.items()
        cached = self._grants.get(key)
        is_current = cached is not None and self._holds(cached)
        grant = cached if is_current else self._decide(remote, head.code, deciding)
        if grant is None:
            return False
        secret = grant.secret_key
        if secret is not None and not has_signature(secret, fields, frame[body_at:]):
            return False
        if (
            not is_current
            and grant.may_cache
            and len("".join(deciding.values())) <= _MAX_DECIDING_CHARS
        ):
            if len(self._grants) >= _MAX_GRANTS:
                self._grants.clear()
            self._grants[key] = grant
        return True

    def _holds(self, grant: Grant) -> bool:
        stored = self._users.stored
        return grant.rules is self._rules() and all(stored.get(n) is u for n, u in grant.users)

    def vouch(self, keys: Credentials, data: bytes) -> bytes:
        """Do what `Access.vouch` does, for whole frames that were admitted and are forwarded."""
        signed, at = [], 0
        while at < len(data):
            body_at = at + 8 + int.from_bytes(data[at + 4 : at + 8])
            header = _decode_header(data[at + 8 : body_at])
            at += 4 + int.from_bytes(data[at : at + 4])
            fields, body = header["extFields"], data[body_at:at]
            fields[ACCOUNT_FIELD] = fields.get(ACCESS_KEY, "")
            keys.sign_fields(fields, body)
            signed.append(json_frame(msgspec.json.encode(header), body))
        return b"".join(signed)


_decode_header = msgspec.json.Decoder(dict).decode
