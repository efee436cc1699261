"""The JSON header serialisation: reads what clients send, writes compact standard JSON.

All values of `extFields` are written as strings: integers make the Go client time out and the C++
client receive messages again. Received values may be strings, numbers, booleans or null, and texts
need not be UTF-8. Source: docs/internals/upstream/client-quirks.md §1 and §2.
"""

from typing import Annotated, NoReturn

import msgspec

from ledgermq.base.errors import FrameError, PeerError

from . import fastjson
from .codes import RequestCode
from .command import RESPONSE_FLAG, RemotingCommand

type_marker = 0

_LANGUAGES = (
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP",
    "OMS", "RUST", "NODE_JS",
)  # fmt: skip


# Java's int. A larger number would not fit into the reply's binary header.
_Int32 = Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)]


class _Header(msgspec.Struct):
    code: _Int32
    language: str | int | None = None
    version: _Int32 = 0
    opaque: _Int32 = 0
    flag: _Int32 = 0
    remark: str | None = None
    extFields: msgspec.Raw = msgspec.Raw()


_header = msgspec.json.Decoder(_Header, strict=False)
_texts = msgspec.json.Decoder(dict[str, str])
_values = msgspec.json.Decoder(dict[str, str | int | float | bool | None] | None)
# msgspec validates texts only when it converts them, so invalid UTF-8 raises UnicodeDecodeError.
_UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
# Most requests of a busy broker. Their handlers decode the fields directly into a class.
_FREQUENT = frozenset(
    {
        RequestCode.SEND_MESSAGE,
        RequestCode.SEND_MESSAGE_V2,
        RequestCode.SEND_BATCH_MESSAGE,
        RequestCode.PULL_MESSAGE,
        RequestCode.ACK_MESSAGE,
        RequestCode.END_TRANSACTION,
    }
)
_encode = msgspec.json.Encoder().encode


def language_name(value: str | int | None) -> str:
    """Return the name of a language from its name or ordinal; "" if unknown."""
    if isinstance(value, str):
        return value if value in _LANGUAGES else ""
    return _LANGUAGES[value] if value is not None and 0 <= value < len(_LANGUAGES) else ""


def language_ordinal(name: str) -> int:
    """Ordinal of a language name; OTHER when unknown."""
    return _LANGUAGES.index(name) if name in _LANGUAGES else _LANGUAGES.index("OTHER")


def _text(value: float | bool) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def refuse_long(header: bytes) -> NoReturn:
    """Raise the error for a header that is too long to decode all its fields."""
    raise FrameError(f"header of {len(header)} bytes is too long to read all its fields")


def decode(header: bytes, body: bytes, max_bytes: int = 1 << 24) -> RemotingCommand:
    """Decode one JSON header.

    Above `max_bytes` only the frequent requests can be served: their handlers read single fields.

    Raises:
        FrameError: not a JSON object with an integer `code`, or too long.
    """
    h = _read(_header, header)
    command = RemotingCommand(
        h.code,
        None,
        body,
        remark=h.remark,
        opaque=h.opaque,
        flag=h.flag,
        language=language_name(h.language),
        version=h.version,
    )
    raw = bytes(h.extFields)
    if raw:
        command.set_raw_ext(raw, decode_ext if len(header) <= max_bytes else refuse_long)
        if h.code not in _FREQUENT and not h.flag & RESPONSE_FLAG:
            # Decode them here, so that invalid fields close this connection.
            _ = command.ext
    return command


def decode_ext(raw: bytes) -> dict[str, str]:
    """Decode the header fields as texts; null fields are left out.

    Raises:
        FrameError: not an object of plain values.
    """
    try:
        return _texts.decode(raw)
    except _UNREADABLE:
        values = _read(_values, raw)
    if values is None:
        return {}
    return {k: v if isinstance(v, str) else _text(v) for k, v in values.items() if v is not None}


def _read[T](decoder: msgspec.json.Decoder[T], data: bytes) -> T:
    """Decode JSON, or the dialect that Java accepts."""
    try:
        return decoder.decode(data)
    except _UNREADABLE:
        pass
    try:
        return decoder.decode(msgspec.json.encode(fastjson.loads(data)))
    except (PeerError, *_UNREADABLE) as e:
        raise FrameError(f"header is not a command: {e}") from e


def encode(command: RemotingCommand) -> bytes:
    """Encode a header as compact standard JSON."""
    fields: dict[str, object] = {
        "code": command.code,
        "language": command.language,
        "version": command.version,
        "opaque": command.opaque,
        "flag": command.flag,
        "serializeTypeCurrentRPC": "JSON",
    }
    if command.remark is not None:
        fields["remark"] = command.remark
    # Always present: Java clients read extFields of a reply without a null check.
    fields["extFields"] = msgspec.Raw(command.raw_ext) if command.raw_ext else command.ext
    return _encode(fields)
