"""The state of an HTTP/2 stream."""

from collections.abc import Mapping

from msgspec import Struct

from .messages import MessageReader


class Stream(Struct, eq=False, gc=False):
    """State of one stream.

    Attributes:
        id: the stream id.
        headers: see `Call`.
        reader: collects the client's messages; None: this is not a gRPC request, or it has
            arrived whole.
        opened_ms: when the stream was opened.
        receive_window: the bytes that the client may still send.
        send_window: the bytes that the server may still send.
        deadline_ms: when the client stops waiting for the response; None: never.
        is_request_over: the client has ended its side.
        request: its only message, if that has arrived with the headers.
        length: the bytes that are missing of the request's content-length, if it has one.
        unfinished_ms: since when the server has been waiting for the first message, or for the
            rest of a message; None: it is not waiting.
        untaken_bytes: the size of the complete messages that the call has not read yet.
        held_bytes: the memory that is reserved for the unfinished message.
        missing_bytes: the bytes that are missing of that message.
        needs_memory: that message is long, and its window stays closed until memory is reserved.
        has_headers: the response headers have been sent.
        pending: response data that waits for a window.
        stuck: the size of `pending` at the last check, and since when it has been unchanged.
        trailers: the header block that follows `pending`; b"": the response has not ended.
    """

    id: int
    headers: Mapping[str, str]
    reader: MessageReader | None
    opened_ms: int
    receive_window: int
    send_window: int
    deadline_ms: int | None = None
    is_request_over: bool = False
    request: bytes | None = None
    length: int | None = None
    unfinished_ms: int | None = None
    untaken_bytes: int = 0
    held_bytes: int = 0
    missing_bytes: int = 0
    needs_memory: bool = False
    has_headers: bool = False
    pending: list[memoryview] = []
    stuck: tuple[int, int] = (0, 0)
    trailers: bytes = b""

    @property
    def pending_bytes(self) -> int:
        """The size of the response data that waits for a window."""
        return sum(map(len, self.pending))

    def overdue(self, now_ms: int, limit_ms: int) -> str:
        """Return the error text if the client has stalled for `limit_ms`, else ""."""
        since_ms = None if self.is_request_over else self.unfinished_ms
        if since_ms is not None and now_ms - since_ms >= limit_ms:
            return "does not finish a request"
        pending_bytes = self.pending_bytes if self.pending else 0
        if pending_bytes != self.stuck[0]:
            self.stuck = pending_bytes, now_ms
        is_stuck = pending_bytes > 0 and now_ms - self.stuck[1] >= limit_ms
        return "does not read a response" if is_stuck else ""
