"""Validates and reads the header fields of a request."""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import Final

from .frames import ErrorCode, StreamFault
from .header_decoder import PSEUDO
from .header_table import Field

_REQUIRED: Final = PSEUDO - {":authority"}
_NS: Final = {"H": 3600 * 10**9, "M": 60 * 10**9, "S": 10**9, "m": 10**6, "u": 1000, "n": 1}
_MAX_DIGITS: Final = 8


def request_headers(fields: Sequence[Field]) -> Mapping[str, str]:
    """Return the fields by name; of a repeated field the last value, as RocketMQ's proxy does.

    Go's producer adds its id, time and signature again for each retry of a send.

    Raises:
        StreamFault: a pseudo-header is missing, repeated or in the wrong place (RFC 9113 §8.3).
    """
    headers = dict(fields)
    if len(headers) < len(fields):
        _check_repeats(fields)
    pseudo = PSEUDO if ":authority" in headers else _REQUIRED
    is_first = len(headers) >= len(pseudo) and pseudo.issuperset(islice(headers, len(pseudo)))
    if not is_first or headers[":path"][:1] != "/" or ":status" in headers:
        raise _malformed("does not start a request with :method, :scheme and :path")
    return headers


def check_trailers(fields: Sequence[Field], *, ends_stream: bool) -> None:
    """Raise a `StreamFault` if the fields are not valid trailers of a request."""
    if not ends_stream or any(name[0] == ":" for name, _ in fields):
        raise _malformed("sends headers within a request")


def content_length(headers: Mapping[str, str]) -> int | None:
    """Return the request's content-length, if it has one."""
    text = headers.get("content-length")
    if text is None:
        return None
    if not text.isdecimal() or len(text) > _MAX_DIGITS + _MAX_DIGITS:
        raise _malformed("sends an invalid content-length")
    return int(text)


def _check_repeats(fields: Sequence[Field]) -> None:
    names = [name for name, _ in fields if name[0] == ":" or name == "content-length"]
    if len(set(names)) < len(names):
        raise _malformed("repeats a pseudo-header, or its content-length")


def _malformed(text: str) -> StreamFault:
    return StreamFault(ErrorCode.PROTOCOL_ERROR, text)


def deadline_ms(headers: Mapping[str, str], now_ms: int) -> int | None:
    """Return the call's deadline from `grpc-timeout`, which has up to 8 digits and a unit."""
    text = headers.get("grpc-timeout")
    return None if text is None else now_ms + _timeout_ms(text)


@lru_cache(maxsize=256)  # clients repeat a few values
def _timeout_ms(text: str) -> int:
    digits, unit = text[:-1], text[-1:]
    if unit not in _NS or not digits.isdecimal() or len(digits) > _MAX_DIGITS:
        raise _malformed("sends an invalid grpc-timeout")
    return int(digits) * _NS[unit] // 10**6
