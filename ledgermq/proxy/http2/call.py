"""The interface between the HTTP/2 server and the handlers of gRPC calls."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import IntEnum
from typing import Final, Protocol

# The request headers that handlers get; at most 8.
KEPT_HEADERS: Final = (
    ":path",
    "authorization",
    "x-mq-date-time",
    "x-mq-client-id",
    "x-mq-language",
    "x-mq-client-version",
)


class GrpcStatus(IntEnum):
    """The status of a call in gRPC's trailers; a request that mqproxy rejects still has OK."""

    OK = 0
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    RESOURCE_EXHAUSTED = 8
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class GrpcError(Exception):
    """Ends a call with a status other than OK."""

    def __init__(self, status: GrpcStatus, text: str) -> None:
        super().__init__(text)
        self.status = status


class Call(Protocol):
    """One gRPC call. It lasts until `finish`, or until its handler raises or it is cancelled.

    A call is cancelled when the client resets it, its deadline expires, or its connection is lost.

    Attributes:
        path: "/package.Service/Method".
        headers: those of the `KEPT_HEADERS` that the request has.
        remote: "host:port" of the client.
        deadline_ms: on the clock of `mono_ms`; None: the client waits without a limit.
        is_long_lived: set by the handler; a shutdown cancels the call instead of waiting for it.
        on_cancel: set by the handler; called if the call is cancelled.
    """

    path: str
    headers: Mapping[str, str]
    remote: str
    deadline_ms: int | None
    is_long_lived: bool
    on_cancel: Callable[[], None] | None

    @property
    def is_crowded(self) -> bool:
        """Whether more than half of the streams that its connection may have are open."""

    def on_request(self, handler: Callable[[bytes], None]) -> None:
        """Pass the client's first message to `handler`; a call without one fails."""

    def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Continue the handler in a task, which is cancelled with the call."""

    async def receive(self) -> bytes | None:
        """Return the next message of a streaming client; None after the last one."""

    def send(self, message: bytes) -> None:
        """Send a message; without effect after the end of the call."""

    def confirm(self, on_received: Callable[[], None]) -> None:
        """Call a function once the client has all that is sent in this loop iteration, if ever."""

    async def drain(self) -> None:
        """Wait until the client reads, if it is far behind."""

    def finish(self, messages: Sequence[bytes] = ()) -> None:
        """Send the last messages, and end the call with the status OK."""


# The handler of new calls. It must not block: it continues in `Call.on_request` or `Call.run`.
Serve = Callable[[Call], None]


class Batch(Protocol):
    """Calls of one method with the same headers, whose only requests have arrived together.

    They have no `Call`, and their handler does not notice a cancellation. It names each by its
    position, and must either `finish` or `start` it.

    Attributes:
        headers, remote, deadline_ms: see `Call`.
        requests: the request of each call.
    """

    headers: Mapping[str, str]
    remote: str
    deadline_ms: int | None
    requests: Sequence[bytes]

    def finish(self, responses: dict[int, bytes]) -> None:
        """End calls with one message each, and the status OK."""

    def start(self, at: int, serve: Serve | None = None) -> None:
        """Give a call a `Call`, and pass that to `serve`; by default to the server's handler."""


# The handlers of batches, by the path of their calls.
BatchHandlers = Mapping[str, Callable[[Batch], None]]
