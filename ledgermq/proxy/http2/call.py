"""What the functions that answer gRPC calls see of one call."""

from collections.abc import Awaitable, Callable, Mapping
from enum import IntEnum
from typing import Protocol


class GrpcStatus(IntEnum):
    """Outcomes of a call for gRPC itself; a request that is refused ends with OK."""

    OK = 0
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    RESOURCE_EXHAUSTED = 8
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class GrpcError(Exception):
    """Ends a call with another status than OK."""

    def __init__(self, status: GrpcStatus, text: str) -> None:
        super().__init__(text)
        self.status = status


class Call(Protocol):
    """One gRPC call.

    Attributes:
        path: "/package.Service/Method".
        headers: the client's, with names in lower case.
        remote: "host:port" of the client.
        deadline_ms: on the clock of `mono_ms`; None: the client waits without a limit.
    """

    path: str
    headers: Mapping[str, str]
    remote: str
    deadline_ms: int | None

    async def receive(self) -> bytes | None:
        """Return the client's next message; None after the last one."""

    def send(self, message: bytes) -> None:
        """Send a message; without effect once the client has gone."""

    async def drain(self) -> None:
        """Wait until the client reads, if it is far behind."""


# Serves a call, which ends when this returns or raises a `GrpcError`. It is cancelled when
# the client gives the call up or its connection is lost.
Serve = Callable[[Call], Awaitable[None]]
