"""Reads and ends calls whose headers and only message arrive together, as those of most do."""

from collections.abc import Sequence

from msgspec import Struct

from ledgermq.compiled import twin_in

from .call import KEPT_HEADERS, GrpcStatus
from .events import OpenedWhole
from .header_table import HeaderTable
from .limits import Limits
from .response_headers import HEADERS, trailers
from .stream import Stream

# One message of a response, or several.
Messages = bytes | Sequence[bytes]


class NewStreams(Struct, gc=False):
    """The rules for the next streams of a connection.

    Attributes:
        last_id: their ids must be greater.
        now_ms: the time, from which their timeouts count.
        send_window: the client's initial window.
    """

    limits: Limits
    last_id: int
    now_ms: int
    send_window: int


@twin_in("_grpc_calls", OpenedWhole=OpenedWhole, Stream=Stream, kept_headers=KEPT_HEADERS)
def read_calls(
    data: bytes, at: int, table: HeaderTable, new: NewStreams, open_streams: dict[int, Stream]
) -> OpenedWhole | None:
    """Read valid requests from `at` on, each in a HEADERS frame and the next DATA frame.

    It stops at one with other `KEPT_HEADERS`, or whose timeout differs by more than 20 ms. It
    updates the header table, and adds the streams to `open_streams`.

    None changes nothing, and leaves the frames to `Session`; pure Python always returns None.
    """
    del data, at, table, new, open_streams
    return None


@twin_in("_grpc_calls", response_headers=HEADERS, response_trailers=trailers(GrpcStatus.OK))
def frame_responses(
    streams: list[Stream],
    responses: Sequence[Messages],
    open_streams: dict[int, Stream],
    window: int,
    max_payload: int,
) -> tuple[bytes, int, int]:
    """Encode a successful response for each stream, and remove the stream from `open_streams`.

    It stops at a stream that is closed, or whose messages do not fit the windows.

    Returns:
        The frames, the number of responses, and the rest of the connection's window. Pure Python
        encodes none.
    """
    del streams, responses, open_streams, max_payload
    return b"", 0, window
