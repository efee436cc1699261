"""One stream of a connection, as both sides have left it."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field

from .messages import MessageReader


@dataclass(slots=True, eq=False)
class Stream:
    """State of one stream.

    Attributes:
        id: its number.
        headers: the client's.
        reader: collects the client's messages; None: the request is not one of gRPC.
        opened_ms: when it began.
        receive_window: bytes that the client may still send.
        send_window: bytes that the client still takes.
        deadline_ms: when the client stops waiting for the answer; None: never.
        is_request_over: the client has ended its side.
        length: what is missing of the length that the client has announced, if it has.
        unfinished_ms: since when the first message is missing, or the rest of one; None: neither.
        untaken_bytes: of complete messages that the call has not taken.
        held_bytes: memory that the unfinished message counts for.
        missing_bytes: what the client has still to send of it.
        needs_memory: the unfinished message is long, and its rest may not be sent yet.
        has_headers: the first header block of the answer was sent.
        pending: what waits until the client takes more.
        stuck: the length of `pending` at the last look, and since when it is the same.
        trailers: the last header block, which follows `pending`; b"": the answer goes on.
    """

    id: int
    headers: Mapping[str, str]
    reader: MessageReader | None
    opened_ms: int
    receive_window: int
    send_window: int
    deadline_ms: int | None = None
    is_request_over: bool = False
    length: int | None = None
    unfinished_ms: int | None = None
    untaken_bytes: int = 0
    held_bytes: int = 0
    missing_bytes: int = 0
    needs_memory: bool = False
    has_headers: bool = False
    pending: deque[memoryview] = field(default_factory=deque)
    stuck: tuple[int, int] = (0, 0)
    trailers: bytes = b""

    @property
    def pending_bytes(self) -> int:
        """Length of what waits until the client takes more."""
        return sum(map(len, self.pending))

    def overdue(self, now_ms: int, limit_ms: int) -> str:
        """Return what the client has not done for `limit_ms`, or ""."""
        since_ms = None if self.is_request_over else self.unfinished_ms
        if since_ms is not None and now_ms - since_ms >= limit_ms:
            return "does not finish a request"
        pending_bytes = self.pending_bytes
        if pending_bytes != self.stuck[0]:
            self.stuck = pending_bytes, now_ms
        is_stuck = pending_bytes > 0 and now_ms - self.stuck[1] >= limit_ms
        return "does not read an answer" if is_stuck else ""
