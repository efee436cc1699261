"""Decodes a request without a body in one step, for the batched paths."""

from collections.abc import Callable

import msgspec

from .base import Header, Int32

_MAX_FRAME_BYTES = 4096


class Bodiless[H: Header](msgspec.Struct, gc=False):
    """The JSON header of a request, with its fields decoded."""

    code: int
    extFields: H
    language: str | int | None = None
    version: Int32 = 0
    opaque: Int32 = 0
    flag: int = 0


def decoder_of[H: Header](fields: type[H]) -> Callable[[bytes], Bodiless[H]]:
    """Return the decoder for `read_bodiless` of requests with these header fields."""
    return msgspec.json.Decoder(Bodiless[fields], strict=False).decode  # type: ignore[valid-type]


def has_body(frame: bytes) -> bool:
    """Whether a frame has more than a JSON header."""
    return int.from_bytes(frame[:4]) != len(frame) - 4


def read_bodiless[H: Header](
    decode: Callable[[bytes], Bodiless[H]], frame: bytes, flag: int = 0
) -> Bodiless[H] | None:
    """Decode a request that has a JSON header with this flag, and no body; else None."""
    if len(frame) > _MAX_FRAME_BYTES or int.from_bytes(frame[:4]) != len(frame) - 4:
        return None
    try:
        request = decode(frame[4:])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return request if request.flag == flag else None
