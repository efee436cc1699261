"""Frames of HTTP/2 (RFC 9113 §4 and §6): constants, encoding and protocol errors."""

from enum import IntEnum
from struct import Struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# Length in two parts, type, flags, stream.
HEAD: Final = Struct(">HBBBI")
HEAD_BYTES: Final = 9
# Maximum payload that this server accepts, and the default for clients.
MAX_PAYLOAD_BYTES: Final = 16_384
MAX_WINDOW: Final = (1 << 31) - 1
DEFAULT_WINDOW: Final = 65_535
# A stream id has 31 bits; the highest bit of its field is reserved.
MAX_ID: Final = (1 << 31) - 1

# Frame types; plain integers, because comparing enum members is slower.
DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

# Flags.
END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
HAS_PRIORITY: Final = 0x20


class ErrorCode(IntEnum):
    """Why a stream or a connection ends (RFC 9113 §7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11


class Fault(Exception):
    """A client's protocol violation; the text is logged after the client's address."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class ConnectionFault(Fault):
    """A connection error, which closes the connection."""


class StreamFault(Fault):
    """A stream error, which resets one stream."""


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Encode a frame."""
    size = len(payload)
    return HEAD.pack(size >> 8, size & 0xFF, kind, flags, stream_id) + payload


def number(value: int) -> bytes:
    """Return the payload of WINDOW_UPDATE and RST_STREAM."""
    return value.to_bytes(4, "big")


def window_update(stream_id: int, increment: int) -> bytes:
    """Return the frame that lets the client send more; stream 0 is the connection."""
    return frame(WINDOW_UPDATE, 0, stream_id, number(increment))


def without_padding(payload: bytes) -> bytes:
    """Return the payload of a padded DATA or HEADERS frame without its padding."""
    if not payload or payload[0] >= len(payload):
        raise wrong("sends more padding than its frame has bytes")
    return payload[1 : len(payload) - payload[0]]


def wrong(text: str) -> ConnectionFault:
    """Return a connection error with the code PROTOCOL_ERROR."""
    return ConnectionFault(ErrorCode.PROTOCOL_ERROR, text)


def wrong_size(text: str) -> ConnectionFault:
    """Return a connection error for a frame whose length is invalid for its type."""
    return ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, text)
