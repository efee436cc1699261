"""Encodes and decodes frames, each with one command. No I/O.

A frame is: i32 length of what follows, u8 header serialisation (0 JSON, 1 ROCKETMQ), u24 header
length, header, body. Source: docs/internals/upstream/remoting.md §1.
"""

from enum import IntEnum
from struct import Struct

import msgspec

from ledgermq.base.errors import FrameError
from ledgermq.base.net.splitter import FrameSplitter

from . import header_json, header_rocketmq
from .command import RemotingCommand

MAX_FRAME_BYTES = 16_777_216
# The largest value of the header's length field.
MAX_HEADER_BYTES = (1 << 24) - 1
# Limit for requests whose header fields are all decoded, which takes many times their size in
# memory. Sends and pulls may have longer headers, so that a message with too long properties is
# refused without closing the connection; so may replies, which name every message of a batch.
MAX_REQUEST_HEADER_BYTES = 1 << 20
# A request's header in JSON, with placeholders for its code, its opaque and its fields.
_REQUEST = (
    header_json.encode(RemotingCommand(-1, {}, opaque=-1))
    .replace(b"-1", b"%d")
    .replace(b"{}", b"%b")
)
_encode_json = msgspec.json.Encoder().encode
_pack_lengths = Struct(">II").pack


class SerializeType(IntEnum):
    """Header serialisation; the number is the marker byte."""

    JSON = header_json.type_marker
    ROCKETMQ = header_rocketmq.type_marker


class EncodedRequest(msgspec.Struct, gc=False):
    """A request as one whole frame.

    Attributes:
        opaque: request number, which the reply repeats.
        code: request code.
        data: the frame.
    """

    opaque: int
    code: int
    data: bytes


def encode(command: RemotingCommand, serialize_type: SerializeType = SerializeType.JSON) -> bytes:
    """Encode a command as one whole frame.

    Raises:
        FrameError: the header is too long.
    """
    return b"".join(encode_parts(command, serialize_type))


def encode_parts(command: RemotingCommand, serialize_type: SerializeType) -> tuple[bytes, ...]:
    """Return the parts of one whole frame, the body last; see `encode`."""
    if serialize_type is SerializeType.JSON:
        return _parts(0, header_json.encode(command), command.body)
    return _parts(SerializeType.ROCKETMQ << 24, header_rocketmq.encode(command), command.body)


def encode_bodiless(code: int, opaque: int, fields: dict[str, str]) -> EncodedRequest:
    """Encode a request without a body; the same as `encode`, but faster."""
    header = _REQUEST % (code, opaque, _encode_json(fields))
    return EncodedRequest(opaque, code, _pack_lengths(4 + len(header), len(header)) + header)


def json_frame(header: bytes, body: bytes) -> bytes:
    """Build one whole frame with a header that is already encoded as JSON; see `encode`."""
    size = len(header)
    if size > MAX_HEADER_BYTES:
        raise _too_long(size)
    return b"".join((_pack_lengths(4 + size + len(body), size), header, body))


def _parts(marker: int, header: bytes, body: bytes) -> tuple[bytes, ...]:
    size = len(header)
    if size > MAX_HEADER_BYTES:
        raise _too_long(size)
    return _pack_lengths(4 + size + len(body), marker | size), header, body


def _too_long(size: int) -> FrameError:
    return FrameError(f"header of {size} bytes is over the limit of {MAX_HEADER_BYTES}")


def decode(frame: bytes, max_header_bytes: int = MAX_HEADER_BYTES) -> RemotingCommand:
    """Decode one whole frame, without its length prefix.

    Raises:
        FrameError: unknown serialisation, lengths that do not add up, or too long a header.
    """
    if len(frame) < 4:
        raise FrameError(f"frame of {len(frame)} bytes has no room for a header length")
    header_end = 4 + int.from_bytes(frame[1:4])
    if header_end > len(frame):
        raise FrameError(f"header of {header_end - 4} bytes in a frame of {len(frame)}")
    header, body = frame[4:header_end], frame[header_end:]
    if frame[0] == SerializeType.JSON:
        return header_json.decode(header, body, max_header_bytes)
    if frame[0] != SerializeType.ROCKETMQ:
        raise FrameError(f"unknown header serialisation {frame[0]}")
    if len(header) > max_header_bytes:
        header_json.refuse_long(header)
    return header_rocketmq.decode(header, body)


class CommandDecoder:
    """Decodes the commands in a stream of received chunks.

    Attributes:
        splitter: splits the stream into frames and limits their size.
    """

    def __init__(
        self,
        max_frame_bytes: int = MAX_FRAME_BYTES,
        max_header_bytes: int = MAX_HEADER_BYTES,
    ) -> None:
        self._max_header_bytes = max_header_bytes
        self.splitter = FrameSplitter(
            max_frame_bytes, "(is the other side speaking RocketMQ's protocol?)"
        )

    def feed(self, data: bytes) -> list[RemotingCommand]:
        """Add received bytes; return the commands that they complete.

        Raises:
            FrameError: invalid bytes; close the connection, the stream is unusable.
        """
        return [self.decode(frame) for frame in self.splitter.feed(data)]

    def decode(self, frame: bytes) -> RemotingCommand:
        """Decode one whole frame, without its length prefix; see `feed` for the errors."""
        return decode(frame, self._max_header_bytes)


def start_of(frame: bytes) -> bytes:
    """Return a JSON header up to its first comma. All known clients write the code there."""
    return frame[4:24].partition(b",")[0]


def starts_of(*codes: int) -> frozenset[bytes]:
    """Return what `start_of` finds in requests with these codes."""
    return frozenset(form % code for code in codes for form in (b'{"code":%d', b'{"code": %d'))
