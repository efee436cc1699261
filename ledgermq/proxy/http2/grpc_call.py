"""The `Call` that `Serve` gets of a stream."""

import asyncio
from collections import deque
from collections.abc import Callable

from ledgermq.remoting.override import override

from .call import Call
from .limits import CallMemory
from .session import Session
from .stream import Stream

# Memory that a message needs besides its bytes.
_MESSAGE_BYTES = 64


class GrpcCall(Call):
    """A call on a stream of a connection.

    Attributes:
        stream: where it runs.
        task: runs it.
        held_bytes: memory that its request counts for.
    """

    __slots__ = (
        "_arrived",
        "_drained",
        "_inbox",
        "_is_over",
        "_memory",
        "_session",
        "_taken_bytes",
        "_writable",
        "_write_soon",
        "deadline_ms",
        "headers",
        "held_bytes",
        "path",
        "remote",
        "stream",
        "task",
    )

    def __init__(
        self,
        stream: Stream,
        session: Session,
        remote: str,
        write_soon: Callable[[], None],
        writable: asyncio.Event,
        memory: CallMemory,
    ) -> None:
        """Begin without a message.

        Args:
            stream: of the call.
            session: of its connection.
            remote: address of the client.
            write_soon: called when the session has output.
            writable: cleared while the client does not read.
            memory: counts what the requests of all calls hold.
        """
        self.path = stream.headers[":path"]
        self.headers = stream.headers
        self.remote = remote
        self.deadline_ms = stream.deadline_ms
        self.stream = stream
        self.held_bytes = 0
        self.task: asyncio.Task[None] | None = None
        self._session = session
        self._write_soon = write_soon
        self._writable = writable
        self._memory = memory
        # The last received message counts as held until the handler asks for the next one.
        self._taken_bytes = 0
        self._inbox: deque[bytes] = deque()
        self._is_over = False
        # Made when the call first waits, which most calls never do.
        self._arrived: asyncio.Event | None = None
        self._drained: asyncio.Event | None = None

    @override
    async def receive(self) -> bytes | None:
        self.hold(-self._taken_bytes)
        self._taken_bytes = 0
        while not self._inbox:
            if self._is_over:
                return None
            self._arrived = self._arrived or asyncio.Event()
            self._arrived.clear()
            await self._arrived.wait()
        message = self._inbox.popleft()
        self._taken_bytes = _MESSAGE_BYTES + len(message)
        if not self.stream.is_request_over:
            self._session.release(self.stream, message)
            self._write_soon()
        return message

    @override
    def send(self, message: bytes) -> None:
        self._session.send(self.stream, message)
        self._write_soon()

    @override
    async def drain(self) -> None:
        await asyncio.sleep(0)  # what was sent in this turn is written at its end
        await self._writable.wait()
        while self.stream.pending:
            self._drained = self._drained or asyncio.Event()
            self._drained.clear()
            await self._drained.wait()

    # --- for the connection -------------------------------------------------------------------

    def hold(self, size: int) -> bool:
        """Count memory for the call; return whether the server's limit is kept."""
        self.held_bytes += size
        return self._memory.use(size)

    def put(self, message: bytes) -> bool:
        """Add a message of the client; return as `hold`."""
        self._inbox.append(message)
        if self._arrived:
            self._arrived.set()
        return self.hold(_MESSAGE_BYTES + len(message))

    def end_request(self) -> None:
        """Let `receive` return None after the messages that are there."""
        self._is_over = True
        if self._arrived:
            self._arrived.set()

    def resume(self) -> None:
        """Let `drain` return, because the client has taken the messages that waited."""
        if self._drained:
            self._drained.set()
