# ruff: noqa: D102 (call.py documents the methods of `Call` and `Batch`)
"""The running calls of one connection: starts them, feeds them events, ends or cancels them."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from operator import attrgetter
from typing import Final

from msgspec import Struct

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import start_task

from .call import BatchHandlers, GrpcError, GrpcStatus, Serve
from .events import OpenedWhole
from .limits import CallMemory
from .session import Session
from .stream import Stream

log = get_logger(__name__)

# Memory that a call needs besides its messages, and a message besides its bytes.
_CALL_BYTES: Final = 4 << 10
_MESSAGE_BYTES: Final = 64
_WHOLE_BYTES: Final = _CALL_BYTES + _MESSAGE_BYTES
_ID: Final = attrgetter("id")
_STOPPING: Final = GrpcError(GrpcStatus.UNAVAILABLE, "the server is stopping")
_NO_MEMORY: Final = GrpcError(
    GrpcStatus.RESOURCE_EXHAUSTED,
    "the requests of running calls fill the memory of the server; try again later",
)


class GrpcCall(Struct, eq=False):
    """A `Call` on a stream of a connection.

    Attributes:
        stream: its HTTP/2 stream.
        held_bytes: the memory that is counted for it.
        task: the task of `run`; most calls have none.
    """

    _calls: RunningCalls
    stream: Stream
    path: str
    headers: Mapping[str, str]
    remote: str
    deadline_ms: int | None
    held_bytes: int
    # The request of a call that has arrived whole, until the handler takes it.
    _whole: bytes | None
    _is_request_over: bool
    is_long_lived: bool = False
    on_cancel: Callable[[], None] | None = None
    task: asyncio.Task[None] | None = None
    _on_request: Callable[[bytes], None] | None = None
    # The last received message counts as held until the handler asks for the next one.
    _taken_bytes: int = 0
    # Created on demand: only a streaming call needs them.
    _inbox: deque[bytes] | None = None
    _arrived: asyncio.Event | None = None
    _drained: asyncio.Event | None = None

    @property
    def is_crowded(self) -> bool:
        return self._calls.session.is_crowded

    def on_request(self, handler: Callable[[bytes], None]) -> None:
        if self._whole is None:
            self._on_request = handler
        else:
            handler(self._whole)

    def run(self, work: Callable[[], Awaitable[None]]) -> None:
        self.task = start_task(self._run(work))

    async def _run(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except asyncio.CancelledError:
            if self.stream.id not in self._calls.by_stream:
                raise
            self._calls.end(self, GrpcStatus.INTERNAL, "the call was cancelled")
        except Exception as e:  # noqa: BLE001 (`fail` logs it)
            self._calls.fail(self, e)

    async def receive(self) -> bytes | None:
        if (whole := self._whole) is not None:
            self._whole = None
            return whole
        self.hold(-self._taken_bytes)
        self._taken_bytes = 0
        while not self._inbox:
            if self._is_request_over:
                return None
            self._arrived = self._arrived or asyncio.Event()
            self._arrived.clear()
            await self._arrived.wait()
        message = self._inbox.popleft()
        self._taken_bytes = _MESSAGE_BYTES + len(message)
        if not self.stream.is_request_over:
            self._calls.session.release(self.stream, message)
            self._calls.write_soon()
        return message

    def send(self, message: bytes) -> None:
        self._calls.session.send(self.stream, message)
        self._calls.write_soon()

    def confirm(self, on_received: Callable[[], None]) -> None:
        if self.stream.id in self._calls.by_stream:
            self._calls.session.confirmations.add(self.stream, on_received)
            self._calls.write_soon()

    async def drain(self) -> None:
        await asyncio.sleep(0)  # messages of this loop iteration are written at its end
        await self._calls.writable.wait()
        while self.stream.pending:
            self._drained = self._drained or asyncio.Event()
            self._drained.clear()
            await self._drained.wait()

    def finish(self, messages: Sequence[bytes] = ()) -> None:
        self._calls.finish(self, messages)

    # --- events of the connection -------------------------------------------------------------

    def hold(self, size: int) -> bool:
        """Count memory for the call; return whether the server is within its limit."""
        self.held_bytes += size
        self._calls.memory.free_bytes -= size
        return self._calls.memory.free_bytes >= 0

    def put(self, message: bytes) -> None:
        """Pass a message of the client to the handler, or queue it for `receive`."""
        if not self.hold(_MESSAGE_BYTES + len(message)):
            self._calls.abort(self, _NO_MEMORY)
        elif handler := self._on_request:
            self._on_request = None
            try:
                handler(message)
            except Exception as e:  # noqa: BLE001 (`fail` logs it)
                self._calls.fail(self, e)
        else:
            self._inbox = self._inbox or deque()
            self._inbox.append(message)
            if self._arrived:
                self._arrived.set()

    def end_request(self) -> None:
        """Record that the client sends no further message."""
        self._is_request_over = True
        if self._on_request:
            self._calls.end(self, GrpcStatus.INVALID_ARGUMENT, "the call has no request")
        elif self._arrived:
            self._arrived.set()

    def resume(self) -> None:
        """Let `drain` return, because the pending messages have been sent."""
        if self._drained:
            self._drained.set()

    def drop_callbacks(self) -> None:
        """Break the reference cycles with the handler, so that an ended call is freed at once."""
        self.on_cancel = self._on_request = None


class GrpcBatch(Struct, eq=False):
    """A `Batch` of one connection. It counts a call's memory until `finish` or `start`."""

    _calls: RunningCalls
    _streams: list[Stream]
    headers: Mapping[str, str]
    remote: str
    deadline_ms: int | None
    requests: Sequence[bytes]

    def finish(self, responses: dict[int, bytes]) -> None:
        calls, streams = self._calls, []
        for at in responses:
            streams.append(self._streams[at])
            calls.memory.free_bytes += _WHOLE_BYTES + len(self.requests[at])
        calls.session.finish(streams, list(responses.values()))
        calls.write_soon()

    def start(self, at: int, serve: Serve | None = None) -> None:
        self._calls.memory.free_bytes += _WHOLE_BYTES + len(self.requests[at])
        self._calls.start(self._streams[at], serve)


class RunningCalls:
    """The calls of one connection that have started and not ended.

    Attributes:
        by_stream: the calls, by stream id; without those of batches.
        serve: the handler of new calls.
        batch_handlers: get the calls of some methods instead, if their requests arrive whole.
        session: the state of the connection.
        memory: counts the requests of all connections.
        remote: "host:port" of the client.
        writable: cleared while the client does not read.
        write_soon: schedules a write of the session's output.
    """

    def __init__(
        self,
        serve: Serve,
        batch_handlers: BatchHandlers,
        session: Session,
        memory: CallMemory,
        writable: asyncio.Event,
        write_soon: Callable[[], None],
        *,
        remote: str,
        max_cancelled: int,
    ) -> None:
        """`max_cancelled`: new calls fail while so many cancelled tasks are still running."""
        self.by_stream: dict[int, GrpcCall] = {}
        self.serve = serve
        self.batch_handlers = batch_handlers
        self.session = session
        self.memory = memory
        self.remote = remote
        self.writable = writable
        self.write_soon = write_soon
        self._max_cancelled = max_cancelled
        # Cancelled calls hold their memory until their tasks end.
        self._cancelled: dict[asyncio.Task[None], GrpcCall] = {}
        self._is_stopping = False

    def start_whole(self, calls: OpenedWhole) -> None:
        """Pass calls with the same headers to their handler, as a batch if it takes batches."""
        streams, requests, first = calls.streams, calls.requests, calls.streams[0]
        serve = self.batch_handlers.get(first.headers[":path"])
        size = len(requests) * _WHOLE_BYTES + sum(map(len, requests))
        # The frames that have arrived with them may have cancelled some.
        are_open = all(map(self.session.streams.__contains__, map(_ID, streams)))
        if serve is not None and are_open and size <= self.memory.free_bytes:
            self.memory.free_bytes -= size
            serve(GrpcBatch(self, streams, first.headers, self.remote, first.deadline_ms, requests))
        else:
            for stream in streams:
                self.start(stream)

    def start(self, stream: Stream, serve: Serve | None = None) -> None:
        """Pass the call of a stream to a handler."""
        if stream.id not in self.session.streams or stream.trailers:  # it was cancelled meanwhile
            return
        headers, whole = stream.headers, stream.request
        size = _CALL_BYTES if whole is None else _WHOLE_BYTES + len(whole)
        call = self.by_stream[stream.id] = GrpcCall(
            self, stream, headers[":path"], headers, self.remote, stream.deadline_ms, size, whole,
            whole is not None,
        )  # fmt: skip
        self.memory.free_bytes -= size
        if len(self._cancelled) >= self._max_cancelled:
            text = "too many calls that the client has cancelled are still being ended"
            self.abort(call, GrpcError(GrpcStatus.RESOURCE_EXHAUSTED, text))
        elif self.memory.free_bytes < 0:
            self.abort(call, _NO_MEMORY)
        else:
            try:
                (serve or self.serve)(call)
            except Exception as e:  # noqa: BLE001 (`fail` logs it)
                self.fail(call, e)

    def finish(self, call: GrpcCall, messages: Sequence[bytes]) -> None:
        """End a call with its last messages, unless it has ended or was cancelled."""
        if self._is_stopping and not call.stream.is_request_over:
            for message in messages:
                call.send(message)
            self.end(call, _STOPPING.status, str(_STOPPING))
        elif self._forget(call):
            self.session.finish([call.stream], [messages])

    def end(self, call: GrpcCall, status: GrpcStatus, text: str) -> None:
        """End a call with an error after its messages, unless it has ended or was cancelled."""
        if self._is_stopping and not call.stream.is_request_over:
            status, text = _STOPPING.status, str(_STOPPING)
        if self._forget(call):
            self.session.end(call.stream, status, text)

    def _forget(self, call: GrpcCall) -> bool:
        if self.by_stream.pop(call.stream.id, None) is None:
            return False
        call.drop_callbacks()
        self.memory.free_bytes += call.held_bytes
        self.write_soon()
        return True

    def fail(self, call: GrpcCall, error: Exception) -> None:
        """End a call whose handler has raised an exception."""
        if isinstance(error, GrpcError):
            self.end(call, error.status, str(error))
        else:
            log.error("%s failed for %s", call.path, call.remote, exc_info=error)
            self.end(call, GrpcStatus.INTERNAL, f"{type(error).__name__}: {error}")

    def abort(self, call: GrpcCall, error: GrpcError) -> None:
        """Send the client an error, and cancel the call."""
        self.session.abort(call.stream, error)
        self.cancel(call)

    def cancel(self, call: GrpcCall) -> None:
        """Stop the handler of a call whose stream is closed."""
        del self.by_stream[call.stream.id]
        if call.on_cancel:
            call.on_cancel()
        call.drop_callbacks()
        if call.task is not None and call.task.cancel():
            self._cancelled[call.task] = call
            call.task.add_done_callback(self._release)
        else:
            self.memory.free_bytes += call.held_bytes

    def _release(self, task: asyncio.Task[None]) -> None:
        self.memory.free_bytes += self._cancelled.pop(task).held_bytes

    def stop(self) -> None:
        """Start a shutdown: end the calls that only wait, and let the others finish."""
        self._is_stopping = True
        for call in list(self.by_stream.values()):
            if call.is_long_lived:
                self.abort(call, _STOPPING)
            elif call.stream.unfinished_ms is None:
                call.end_request()

    def abort_all(self) -> None:
        """Finish a shutdown, or the loss of the connection: cancel all calls."""
        for call in list(self.by_stream.values()):
            self.abort(call, _STOPPING)
        for stream in list(self.session.streams.values()):
            if stream.request is not None and not stream.trailers:  # a call of a batch
                self.session.abort(stream, _STOPPING)
