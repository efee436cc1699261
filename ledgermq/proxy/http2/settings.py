"""The settings of both sides (RFC 9113 §6.5)."""

from struct import iter_unpack, pack
from typing import Final, NamedTuple

from . import frames
from .frames import ConnectionFault, ErrorCode, wrong
from .limits import Limits

_TABLE_BYTES: Final = 1
_ENABLE_PUSH: Final = 2
_MAX_STREAMS: Final = 3
_STREAM_WINDOW: Final = 4
_MAX_PAYLOAD: Final = 5
_MAX_HEADER_BYTES: Final = 6


class Settings(NamedTuple):
    """The settings of a client that matter here; None: unchanged."""

    stream_window: int | None
    max_payload: int | None
    table_bytes: int | None

    @property
    def is_nginx(self) -> bool:
        """Whether these are nginx's settings.

        nginx 1.22 acknowledges a PING after a response only if it reads both together. If the PING
        arrives later, nginx closes the connection instead, also with `keepalive`.
        """
        return self.table_bytes == 0 and self.stream_window == frames.MAX_WINDOW


def own_settings(limits: Limits) -> bytes:
    """Return the server's first SETTINGS frame."""
    values = (_MAX_STREAMS, limits.streams, _MAX_HEADER_BYTES, limits.header_bytes)
    return frames.frame(frames.SETTINGS, 0, 0, pack(">HIHI", *values))


def read_settings(payload: bytes) -> Settings:
    """Return the settings of a client.

    Raises:
        ConnectionFault: a value is invalid.
    """
    values = dict(iter_unpack(">HI", payload))
    if values.get(_ENABLE_PUSH, 0) > 1:
        raise wrong("sends an invalid value of SETTINGS_ENABLE_PUSH")
    window, size = values.get(_STREAM_WINDOW), values.get(_MAX_PAYLOAD)
    if window is not None and window > frames.MAX_WINDOW:
        text = "sends an invalid value of SETTINGS_INITIAL_WINDOW_SIZE"
        raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, text)
    if size is not None and not frames.MAX_PAYLOAD_BYTES <= size < 1 << 24:
        raise wrong("sends an invalid value of SETTINGS_MAX_FRAME_SIZE")
    return Settings(window, size, values.get(_TABLE_BYTES))
