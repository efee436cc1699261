"""Receives the messages of requests, and manages the flow-control windows for them.

A stream's window is 64 KB. For a longer message the server first reserves memory, and then opens
the window for all of it. This bounds a connection's memory, and needs few WINDOW_UPDATE frames.
"""

from typing import Final

from . import frames
from .frames import ErrorCode, StreamFault
from .messages import PREFIX_BYTES
from .stream import Stream

STREAM_WINDOW: Final = frames.DEFAULT_WINDOW
# Received bytes are returned to this window at once: the windows of the streams limit what is held.
_CONNECTION_WINDOW: Final = 16 << 20


class Receiver:
    """The receiving side of one connection.

    Attributes:
        held_bytes: memory reserved for unfinished messages.
        missing_bytes: the bytes that are missing of these messages.
        waiting: number of long messages that wait for `grant`.
    """

    def __init__(self, output: list[bytes | memoryview]) -> None:
        """Open the window of the connection; `output` gets the frames."""
        self.held_bytes = 0
        self.missing_bytes = 0
        self.waiting = 0
        self._output = output
        self._window = frames.DEFAULT_WINDOW
        self._return_window()

    def count(self, size: int) -> None:
        """Count the payload of a DATA frame, even if it is discarded."""
        self._window -= size
        if self._window < _CONNECTION_WINDOW // 2:
            self._return_window()

    def _return_window(self) -> None:
        self._output.append(frames.window_update(0, _CONNECTION_WINDOW - self._window))
        self._window = _CONNECTION_WINDOW

    def receive(self, stream: Stream, data: bytes, size: int) -> list[bytes]:
        """Process the data of a frame whose payload had `size` bytes; return complete messages.

        Raises:
            GrpcError: a message is compressed or too long.
            StreamFault: the client has exceeded the stream's window.
        """
        stream.receive_window -= size
        if stream.receive_window < 0:
            raise StreamFault(ErrorCode.FLOW_CONTROL_ERROR, "sends more than a window allows")
        if stream.length is not None:
            stream.length -= len(data)
        if stream.reader is None:
            return []
        messages = stream.reader.feed(data)
        for message in messages:
            stream.unfinished_ms = None
            stream.untaken_bytes += PREFIX_BYTES + len(message)
        return messages

    def expect(self, stream: Stream, now_ms: int) -> bool:
        """Let the client send the rest of an unfinished message.

        Returns:
            Whether the client must wait for `grant` before it sends the rest.
        """
        reader = stream.reader
        if reader is None:  # not a gRPC request: its data is discarded
            self._widen(stream, STREAM_WINDOW)
            return False
        if stream.unfinished_ms is None and not reader.is_empty:
            stream.unfinished_ms = now_ms
        if reader.size <= STREAM_WINDOW:
            self._widen(stream, reader.missing_bytes)
        asks = reader.missing_bytes > stream.receive_window and not stream.needs_memory
        if asks:
            stream.needs_memory = True
            self.waiting += 1
        self._hold(stream)
        return asks

    def grant(self, stream: Stream) -> None:
        """Let the client send the rest of a long message."""
        assert stream.reader
        self._stop_waiting(stream)
        self._widen(stream, stream.reader.missing_bytes)
        self._hold(stream)

    def release(self, stream: Stream, message: bytes) -> None:
        """Let the client send more, because the call has taken a message."""
        stream.untaken_bytes -= PREFIX_BYTES + len(message)
        window = STREAM_WINDOW - stream.untaken_bytes
        if window - stream.receive_window >= STREAM_WINDOW // 2:
            self._widen(stream, window)

    def _widen(self, stream: Stream, window: int) -> None:
        if window > stream.receive_window:
            increment = window - stream.receive_window
            self._output.append(frames.window_update(stream.id, increment))
            stream.receive_window = window

    def _hold(self, stream: Stream) -> None:
        """Count the memory for the unfinished message."""
        reader = stream.reader
        assert reader
        received = reader.received_bytes
        self._set_held(
            stream,
            received if stream.needs_memory else max(reader.size, received),
            reader.missing_bytes,
        )

    def forget(self, stream: Stream) -> None:
        """Release the memory that is reserved for a stream."""
        if stream.needs_memory:
            self._stop_waiting(stream)
        if stream.held_bytes:
            self._set_held(stream, 0, 0)

    def _stop_waiting(self, stream: Stream) -> None:
        self.waiting -= stream.needs_memory
        stream.needs_memory = False

    def _set_held(self, stream: Stream, held: int, missing: int) -> None:
        self.held_bytes += held - stream.held_bytes
        self.missing_bytes += missing - stream.missing_bytes
        stream.held_bytes, stream.missing_bytes = held, missing
