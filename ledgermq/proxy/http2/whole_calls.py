"""Reads a call whose headers and only message arrive together, as most calls do."""

from msgspec import Struct

from ledgermq.compiled import twin_in

from .limits import Limits


class WholeCall(Struct, gc=False):
    """A valid request that a HEADERS frame opens, and the next DATA frame ends.

    Attributes:
        headers: the result of `request_headers`.
        timeout_ms: that of `grpc-timeout`, if any.
        end: the position after the two frames.
        free_bytes: what is left of the header table's size.
    """

    stream_id: int
    headers: dict[str, str]
    timeout_ms: int | None
    message: bytes
    end: int
    free_bytes: int


@twin_in("_grpc_calls", WholeCall=WholeCall)
def read_call(
    data: bytes,
    at: int,
    table: list[tuple[str, str]],
    free_bytes: int,
    last_id: int,
    limits: Limits,
) -> WholeCall | None:
    """Read the frames at `at` if they are a whole call on a new stream, and update the table.

    None changes nothing, and leaves the frames to `Session`; pure Python always returns None.
    """
    del data, at, table, free_bytes, last_id, limits
    return None
