"""Turns responses into frames, as far as the client's windows allow (RFC 9113 §5.2 and §6.9)."""

from collections.abc import Callable, Iterable, Sequence
from struct import Struct
from typing import Final

from . import frames
from .frames import ConnectionFault, ErrorCode, Fault, StreamFault
from .response_headers import HEADERS
from .stream import Stream
from .whole_calls import Messages, frame_responses

# Whether a message is compressed, and its length.
_PREFIX: Final = Struct(">BI")
# A dynamic table size update to 0 (RFC 7541 §6.3).
_NO_TABLE: Final = b"\x20"
_TOO_WIDE: Final = "opens a window to more than 2 GiB"


class Sender:
    """The sending side of one connection.

    Attributes:
        stream_window: the client's initial window for a stream.
        max_payload: the client's maximum frame size.
        pending_bytes: the size of the messages that wait for a window.
    """

    def __init__(
        self,
        output: list[bytes | memoryview],
        *,
        on_end: Callable[[Stream], None],
        on_drain: Callable[[Stream], None],
    ) -> None:
        """Start with the protocol's default settings.

        Args:
            output: gets the frames.
            on_end: called when a response is complete.
            on_drain: called when the pending messages of a stream have been sent.
        """
        self.stream_window = frames.DEFAULT_WINDOW
        self.max_payload = frames.MAX_PAYLOAD_BYTES
        self.pending_bytes = 0
        self._output = output
        self._on_end = on_end
        self._on_drain = on_drain
        self._window = frames.DEFAULT_WINDOW
        # The start of the next header block; None: the client's HPACK table has its first size.
        self._table_update: bytes | None = None
        # Streams that wait for a window, the one that has waited longest first.
        self._blocked: dict[int, Stream] = {}

    def send(self, stream: Stream, messages: Sequence[bytes]) -> None:
        """Send messages, or queue them until a window opens."""
        if not stream.has_headers:
            self.begin(stream, HEADERS)
        data = _with_prefixes(messages)
        size = len(data)
        fits = size <= self._window and size <= stream.send_window and size <= self.max_payload
        if stream.pending or not fits:
            self.send_data(stream, data)
            return
        self._window -= size
        stream.send_window -= size
        self._output += frames.HEAD.pack(size >> 8, size & 0xFF, frames.DATA, 0, stream.id), data

    def send_responses(
        self, streams: list[Stream], responses: Sequence[Messages], open_streams: dict[int, Stream]
    ) -> int:
        """Send and close the first streams as `frame_responses` does; return their number."""
        if self._table_update:
            return 0
        data, count, self._window = frame_responses(
            streams, responses, open_streams, self._window, self.max_payload
        )
        if count:
            self._output.append(data)
        return count

    def begin(self, stream: Stream, headers: bytes) -> None:
        """Send the first header block."""
        stream.has_headers = True
        self._send_block(stream, frames.END_HEADERS, headers)

    def resize_table(self) -> None:
        """Follow a client's new HPACK table size (RFC 9113 §4.3.1); a size of 0 suits them all."""
        if self._table_update is None:
            self._table_update = _NO_TABLE

    def _send_block(self, stream: Stream, flags: int, block: bytes) -> None:
        if self._table_update:
            block, self._table_update = self._table_update + block, b""
        self._output.append(frames.frame(frames.HEADERS, flags, stream.id, block))

    def send_data(self, stream: Stream, data: bytes) -> None:
        """Send bytes without a message prefix, or queue them."""
        stream.pending.append(memoryview(data))
        self.pending_bytes += len(data)
        self._flush(stream)

    def end(self, stream: Stream, block: bytes) -> None:
        """Send the trailers after the pending messages."""
        stream.trailers = block if stream.has_headers else HEADERS + block
        if not stream.pending:
            self._send_trailers(stream)

    def drop(self, stream: Stream) -> None:
        """Discard the pending messages of a stream."""
        if stream.pending:
            del self._blocked[stream.id]
            self.pending_bytes -= stream.pending_bytes
            stream.pending.clear()

    def open(self, stream: Stream | None, increment: int) -> None:
        """Process a WINDOW_UPDATE of a stream, or of the connection."""
        if not increment:
            raise _fault(stream, ErrorCode.PROTOCOL_ERROR, "opens a window by 0 bytes")
        window = stream.send_window if stream else self._window
        if window + increment > frames.MAX_WINDOW:
            raise _fault(stream, ErrorCode.FLOW_CONTROL_ERROR, _TOO_WIDE)
        if stream:
            stream.send_window += increment
            if stream.pending:
                self._resume((stream,))
            return
        self._window += increment
        if window <= 0:  # else the blocked streams wait only for their own windows
            self._resume(list(self._blocked.values()))

    def resize(self, stream_window: int, streams: Iterable[Stream]) -> None:
        """Apply the client's new initial window; those of open streams change by the difference."""
        difference = stream_window - self.stream_window
        self.stream_window = stream_window
        for stream in streams:
            stream.send_window += difference
            if stream.send_window > frames.MAX_WINDOW:
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, _TOO_WIDE)
        if difference > 0:
            self._resume(list(self._blocked.values()))

    def _resume(self, blocked: Iterable[Stream]) -> None:
        for stream in blocked:
            if self._window <= 0:
                break
            self._flush(stream)
            if not stream.pending:
                self._on_drain(stream)

    def _flush(self, stream: Stream) -> None:
        """Send the pending messages of a stream, as far as the windows allow."""
        pending = stream.pending
        if pending:
            self._blocked.pop(stream.id, None)
        while pending:
            data = pending[0]
            size = min(len(data), self._window, stream.send_window, self.max_payload)
            if size <= 0:
                self._blocked[stream.id] = stream
                return
            self._window -= size
            stream.send_window -= size
            self.pending_bytes -= size
            head = frames.HEAD.pack(size >> 8, size & 0xFF, frames.DATA, 0, stream.id)
            self._output += head, data[:size]
            if size < len(data):
                pending[0] = data[size:]
            else:
                del pending[0]
        if stream.trailers:
            self._send_trailers(stream)

    def _send_trailers(self, stream: Stream) -> None:
        self._send_block(stream, frames.END_HEADERS | frames.END_STREAM, stream.trailers)
        self._on_end(stream)


def _with_prefixes(messages: Sequence[bytes]) -> bytes:
    if len(messages) == 1:
        return _PREFIX.pack(0, len(messages[0])) + messages[0]
    return b"".join([_PREFIX.pack(0, len(message)) + message for message in messages])


def _fault(stream: Stream | None, code: ErrorCode, text: str) -> Fault:
    return StreamFault(code, text) if stream else ConnectionFault(code, text)
