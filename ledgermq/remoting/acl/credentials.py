"""Signs requests with the keys of an account: HmacSHA1 over sorted fields and body."""

import hmac
import os
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path

import msgspec

from ledgermq.base.confidential import Confidential
from ledgermq.base.errors import CallerError
from ledgermq.compiled import twin_in
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.frame import json_frame

from .yaml_file import read_yaml

# Header fields of a signed request.
ACCESS_KEY, SIGNATURE = "AccessKey", "Signature"
# Clients up to 4.9.3 add this field to a query after they have signed it.
_ADDED_LATER = "_UNIQUE_KEY_QUERY"

# Where the header begins in a whole frame, and its fields in the header.
_HEAD_AT = 8
_FIELDS = b'"extFields":{'
_SIGNED = _FIELDS + b'"AccessKey":%b,"Signature":"%b",'

ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE = "LEDGERMQ_ACCESS_KEY", "LEDGERMQ_SECRET_KEY"
KEY_FILE_VARIABLE = "LEDGERMQ_KEY_FILE"
# Below ROCKETMQ_HOME; Java's mqadmin reads it too.
_TOOLS_FILE = "conf/tools.yml"


@dataclass(frozen=True, slots=True)
class Credentials(Confidential):
    """The keys of an account; the secret one is in no text of this object."""

    access_key: str
    secret_key: str = field(repr=False)

    def sign(self, command: RemotingCommand) -> None:
        """Add the access key and the signature to the header fields of a request."""
        self.sign_fields(command.ext, command.body)

    def sign_fields(self, fields: dict[str, str], body: bytes) -> None:
        """`sign` for the header fields and the body of a request."""
        fields[ACCESS_KEY] = self.access_key
        fields.pop(SIGNATURE, None)
        fields[SIGNATURE] = signature(self.secret_key, fields, body)

    def sign_frame(self, data: bytes) -> bytes:
        """Return a frame of `frame.encode` with a signature; its request has header fields."""
        if usual := sign_usual(self.access_key, self.secret_key, data):
            return usual
        body_at = _HEAD_AT + int.from_bytes(data[5:_HEAD_AT])
        head, body = data[_HEAD_AT:body_at], data[body_at:]
        fields = decode_head(head).extFields
        fields[ACCESS_KEY] = self.access_key
        signed = signature(self.secret_key, fields, body).encode()
        names = msgspec.json.encode(self.access_key), signed
        return json_frame(head.replace(_FIELDS, _SIGNED % names, 1), body)


@twin_in("_fast_check", encode_json=msgspec.json.encode)
def sign_usual(access_key: str, secret_key: str, data: bytes) -> bytes | None:  # noqa: ARG001
    """Return the result of `sign_frame` for a small, plain frame; pure Python returns None."""
    return None


class Head(msgspec.Struct):
    """What is signed of a header in JSON."""

    code: int
    extFields: dict[str, str]


decode_head = msgspec.json.Decoder(Head).decode


def signature(secret_key: str, fields: Mapping[str, str], body: bytes) -> str:
    """Return the signature of a request, in base64."""
    names = sorted(fields)
    if SIGNATURE in fields:
        names.remove(SIGNATURE)
    content = "".join(map(fields.__getitem__, names)).encode(errors="replace") + body
    mac = _keyed(secret_key).copy()
    mac.update(content)
    return b64encode(mac.digest()).decode()


def hmac_key(secret_key: str) -> bytes:
    """Return a key of at least the 14 bytes that FIPS providers demand.

    HMAC itself pads keys with zeros (RFC 2104), so this changes no signature.
    """
    return secret_key.encode().ljust(14, b"\0")


@lru_cache(maxsize=1024)
def _keyed(secret_key: str) -> hmac.HMAC:
    """An HMAC without content: copying it is faster than setting the key up again."""
    return hmac.new(hmac_key(secret_key), digestmod="sha1")


def has_signature(secret_key: str, fields: Mapping[str, str], body: bytes) -> bool:
    """Whether a request has the signature that this key gives; compared in constant time."""
    given = fields.get(SIGNATURE, "").encode(errors="replace")
    return hmac.compare_digest(signature(secret_key, fields, body).encode(), given)


def is_signed(secret_key: str, fields: Mapping[str, str], body: bytes) -> bool:
    """`has_signature`, which also accepts the queries of old clients."""
    if has_signature(secret_key, fields, body):
        return True
    if _ADDED_LATER not in fields:
        return False
    return is_signed(secret_key, {k: v for k, v in fields.items() if k != _ADDED_LATER}, body)


def find_credentials(
    access_key: str | None = None,
    secret_key: str | None = None,
    of_profile: Callable[[], Credentials | None] = lambda: None,
    env: Mapping[str, str] = os.environ,
) -> Credentials | None:
    """Return the keys to sign with: those given, else of the environment, else of a file.

    The file is the one that $LEDGERMQ_KEY_FILE names, else a client's profile, else
    $ROCKETMQ_HOME/conf/tools.yml if it exists.

    Raises:
        CallerError: one of the two keys is missing, or the file cannot be read.
    """
    for access, secret, source in (
        (access_key, secret_key, "access_key= and secret_key="),
        (env.get(ACCESS_KEY_VARIABLE), env.get(SECRET_KEY_VARIABLE), f"${ACCESS_KEY_VARIABLE} and"
         f" ${SECRET_KEY_VARIABLE}"),
    ):  # fmt: skip
        if access and secret:
            return Credentials(access, secret)
        if access or secret:
            raise CallerError(f"{source}: one of the two is missing. Set both, or none")
    if named := env.get(KEY_FILE_VARIABLE):
        return read_keys(Path(named))
    if keys := of_profile():
        return keys
    tools = Path(env["ROCKETMQ_HOME"]) / _TOOLS_FILE if env.get("ROCKETMQ_HOME") else None
    return read_keys(tools) if tools is not None and tools.is_file() else None


def read_keys(path: Path) -> Credentials:
    """Read a file with the lines `accessKey: …` and `secretKey: …`; raises CallerError."""
    keys = read_yaml(path)
    access, secret = keys.get("accessKey"), keys.get("secretKey")
    if not (isinstance(access, str) and access and isinstance(secret, str) and secret):
        raise CallerError(f"{path}: write two lines, accessKey: NAME and secretKey: SECRET")
    return Credentials(access, secret)
