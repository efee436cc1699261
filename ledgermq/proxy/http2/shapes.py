"""Checks the length and the stream id of control frames (RFC 9113 §6)."""

from typing import Final

from . import frames
from .frames import wrong, wrong_size

_NAMES: Final = {
    frames.PRIORITY: "PRIORITY",
    frames.RST_STREAM: "RST_STREAM",
    frames.SETTINGS: "SETTINGS",
    frames.PUSH_PROMISE: "PUSH_PROMISE",
    frames.PING: "PING",
    frames.GOAWAY: "GOAWAY",
    frames.WINDOW_UPDATE: "WINDOW_UPDATE",
}
_BYTES: Final = {
    frames.PRIORITY: 5,
    frames.RST_STREAM: 4,
    frames.PING: 8,
    frames.WINDOW_UPDATE: 4,
}
_OF_STREAMS: Final = {frames.PRIORITY, frames.RST_STREAM}
_OF_THE_CONNECTION: Final = {frames.SETTINGS, frames.PING, frames.GOAWAY}
_MIN_GOAWAY_BYTES: Final = 8


def check_shape(kind: int, flags: int, stream_id: int, size: int) -> None:
    """Raise a `ConnectionFault` if a frame has a payload or a stream that its type cannot have."""
    if kind == frames.SETTINGS:
        is_good = not size if flags & frames.ACK else size % 6 == 0
    elif kind == frames.GOAWAY:
        is_good = size >= _MIN_GOAWAY_BYTES
    else:
        is_good = size == _BYTES.get(kind, size)
    if not is_good:
        raise wrong_size(f"sends a {_NAMES[kind]} frame of an invalid length")
    if kind in (_OF_THE_CONNECTION if stream_id else _OF_STREAMS):
        raise wrong(f"sends a {_NAMES[kind]} frame for {'a stream' if stream_id else 'no stream'}")
