"""Reads and ends calls whose headers and only message arrive together, as those of most do."""

from msgspec import Struct

from ledgermq.compiled import twin_in

from .call import GrpcStatus
from .limits import Limits
from .response_headers import HEADERS, trailers
from .stream import Stream


class WholeCalls(Struct):
    """Consecutive valid requests, each in a HEADERS frame and the next DATA frame.

    Their headers differ only in the request id, and in the timeout by at most 20 ms. Their streams
    share the headers of the first one.

    Attributes:
        streams: by id; each has its `request`.
        data_bytes: the total payload size of the DATA frames.
        end: the position after the last frame.
        free_bytes: the free space in the HPACK table after these frames.
    """

    streams: dict[int, Stream]
    data_bytes: int
    end: int
    free_bytes: int


class NewStreams(Struct, gc=False):
    """The rules for the next streams of a connection.

    Attributes:
        last_id: their ids must be greater.
        count: so many may be opened.
        now_ms: the time, from which their timeouts count.
        send_window: the client's initial window.
    """

    limits: Limits
    last_id: int
    count: int
    now_ms: int
    send_window: int


@twin_in("_grpc_calls", WholeCalls=WholeCalls, Stream=Stream)
def read_calls(
    data: bytes, at: int, table: list[tuple[str, str]], free_bytes: int, new: NewStreams
) -> WholeCalls | None:
    """Read the frames from `at` on as far as they are whole calls, and update the header table.

    None changes nothing, and leaves the frames to `Session`; pure Python always returns None.
    """
    del data, at, table, free_bytes, new
    return None


@twin_in("_grpc_calls", response_headers=HEADERS, response_trailers=trailers(GrpcStatus.OK))
def frame_responses(
    streams: list[Stream],
    messages: list[bytes],
    open_streams: dict[int, Stream],
    window: int,
    max_payload: int,
) -> tuple[bytes, int, int]:
    """Encode a successful response for each stream, and remove the stream from `open_streams`.

    It stops at a stream that is closed, or whose message does not fit the windows and one frame.

    Returns:
        The frames, the number of responses, and the rest of the connection's window. Pure Python
        encodes none.
    """
    del streams, messages, open_streams, max_payload
    return b"", 0, window
