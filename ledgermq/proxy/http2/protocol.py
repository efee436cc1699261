"""One connection with gRPC calls: socket, tasks and memory around `Session`."""

import asyncio
from collections.abc import Callable
from typing import cast

from ledgermq.remoting.addresses import join_address
from ledgermq.remoting.clock import mono_ms
from ledgermq.remoting.logger import get_logger
from ledgermq.remoting.shared_limits import SharedLimits

from .call import Call, GrpcError, GrpcStatus, Serve
from .events import Drained, Ended, Event, Faulty, MemoryNeeded, Opened, Received, RequestOver
from .grpc_call import GrpcCall
from .limits import CallMemory, Limits
from .session import Session
from .stream import Stream

log = get_logger(__name__)

# With more unsent bytes, calls wait in `drain`, and no further requests are read.
_HIGH_WATER_BYTES = 64 << 10
# Memory that a call needs besides its messages.
_CALL_BYTES = 4 << 10
_STOPPING = "the server is stopping"


class GrpcProtocol(asyncio.Protocol):
    """The asyncio protocol of a connection; made by `GrpcServer`.

    Attributes:
        host: IP address of the client.
    """

    def __init__(
        self,
        serve: Serve,
        limits: Limits,
        shared: SharedLimits,
        memory: CallMemory,
        *,
        remote: str = "",
        on_open: Callable[["GrpcProtocol", asyncio.BaseTransport], None],
        on_close: Callable[["GrpcProtocol"], None],
        on_fault: Callable[[str, str], None],
    ) -> None:
        """Prepare for a connection.

        Args:
            serve: serves its calls.
            limits: of the connection.
            shared: of all connections together.
            memory: what the requests of all running calls hold.
            remote: the client's address, if it is not the peer of the socket.
            on_open: the connection is open.
            on_close: it is lost.
            on_fault: gets the client's host, and what it does wrong.
        """
        self.host = "?"
        self._remote = remote
        self._serve = serve
        self._limits = limits
        self._shared = shared
        self._memory = memory
        self._on_open = on_open
        self._on_close = on_close
        self._on_fault = on_fault
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._session = Session(limits, mono_ms())
        self._calls: dict[int, GrpcCall] = {}
        # Calls that were ended from outside and still hold memory, by their tasks.
        self._cancelled: dict[asyncio.Task[None], GrpcCall] = {}
        self._is_stopping = False
        self._will_write = False
        # Cleared while the client does not read.
        self._writable = asyncio.Event()
        self._writable.set()
        # Whether the shared limits know of memory for requests, and for answers.
        self._holds_requests = False
        self._holds_answers = False

    # --- asyncio.Protocol ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Asyncio: the connection is open."""
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES)
        peer = transport.get_extra_info("peername")
        if peer:  # None: the client has reset the connection already
            self.host = peer[0]
            self._remote = self._remote or join_address(*peer[:2])
        self._on_open(self, transport)
        self._write_soon()

    def data_received(self, data: bytes) -> None:
        """Asyncio: bytes were received."""
        self._handle(self._session.receive(data, mono_ms()))
        if self._session.held_bytes or self._holds_requests:
            self._count_requests()

    def pause_writing(self) -> None:
        """Asyncio: the client does not read; take no further requests until it does."""
        self._writable.clear()
        self._count_answers()
        if self._transport and not self._transport.is_closing():
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        """Asyncio: the client reads again."""
        self._writable.set()
        self._count_answers()
        if self._transport and not self._transport.is_closing():
            self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Asyncio: the connection is lost; its calls are cancelled."""
        self._transport = None
        self._writable.set()
        self._shared.requests.set_usage(self, 0)
        self._shared.answers.set_usage(self, 0)
        for call in list(self._calls.values()):
            self._cancel(call)
        self._on_close(self)

    # --- calls --------------------------------------------------------------------------------

    def _handle(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, Faulty):
                self._on_fault(self.host, event.text)
            elif isinstance(event, Opened):
                self._start(event.stream)
            elif call := self._calls.get(event.stream.id):
                self._pass(event, call)
        self._write_soon()

    def _start(self, stream: Stream) -> None:
        if len(self._cancelled) >= self._limits.streams:
            text = "too many calls that the client has given up are still being ended"
            self._session.abort(stream, GrpcError(GrpcStatus.RESOURCE_EXHAUSTED, text))
            return
        call = GrpcCall(
            stream, self._session, self._remote, self._write_soon, self._writable, self._memory
        )
        self._calls[stream.id] = call
        call.task = self._loop.create_task(self._run(call))
        if not call.hold(_CALL_BYTES):
            self._end_for_memory(call)

    def _end_for_memory(self, call: GrpcCall) -> None:
        text = "the requests of running calls fill the memory of the server; try again later"
        self._session.abort(call.stream, GrpcError(GrpcStatus.RESOURCE_EXHAUSTED, text))
        self._cancel(call)

    def _pass(self, event: Event, call: GrpcCall) -> None:
        if isinstance(event, Received):
            if not call.put(event.message):
                self._end_for_memory(call)
        elif isinstance(event, RequestOver):
            call.end_request()
        elif isinstance(event, Drained):
            call.resume()
        elif isinstance(event, Ended):
            self._cancel(call)
        elif isinstance(event, MemoryNeeded):
            stream, size = event.stream, event.stream.missing_bytes
            if self._shared.requests.admit(size, lambda: self._grant(stream)):
                self._session.grant(stream)

    def _grant(self, stream: Stream) -> None:
        """Let the client send a long message that has waited for memory."""
        self._session.grant(stream)
        self._count_requests()
        self._write_soon()

    async def _run(self, call: GrpcCall) -> None:
        status, text = GrpcStatus.OK, ""
        try:
            await self._serve(call)
        except GrpcError as e:
            status, text = e.status, str(e)
        except asyncio.CancelledError:
            if call.stream.id not in self._calls:
                raise
            status, text = GrpcStatus.INTERNAL, "the call was cancelled"
        except Exception as e:
            log.exception("%s failed for %s", call.path, call.remote)
            status, text = GrpcStatus.INTERNAL, f"{type(e).__name__}: {e}"
        if self._is_stopping and not call.stream.is_request_over:
            status, text = GrpcStatus.UNAVAILABLE, _STOPPING
        if self._calls.pop(call.stream.id, None):
            self._memory.use(-call.held_bytes)
        self._session.end(call.stream, status, text)
        self._write_soon()

    def _cancel(self, call: GrpcCall) -> None:
        del self._calls[call.stream.id]
        task = call.task
        assert task
        self._cancelled[task] = call
        task.add_done_callback(self._forget)
        task.cancel()

    def _forget(self, task: asyncio.Task[None]) -> None:
        """Release what a call held that was cancelled."""
        self._memory.use(-self._cancelled.pop(task).held_bytes)

    # --- for the server -----------------------------------------------------------------------

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """The tasks of the running calls."""
        return [call.task for call in self._calls.values() if call.task]

    def refuse(self, reason: str) -> None:
        """End each call with the same error."""

        async def refuse(_call: Call) -> None:
            raise GrpcError(GrpcStatus.UNAUTHENTICATED, reason)

        self._serve = refuse

    def check(self, now_ms: int) -> None:
        """End what takes too long."""
        if self._transport and self._transport.is_closing():
            self._transport.abort()  # the client does not read the end
        else:
            self._handle(self._session.check(now_ms))

    def stop(self) -> None:
        """Tell the client to open another connection; end calls that wait for further messages."""
        self._is_stopping = True
        self._session.stop()
        for call in self._calls.values():
            if call.stream.unfinished_ms is None:
                call.end_request()
        self._write_soon()

    def close(self) -> None:
        """Close after what is written; running calls are cancelled."""
        self._session.stop()
        for call in list(self._calls.values()):
            self._session.abort(call.stream, GrpcError(GrpcStatus.UNAVAILABLE, _STOPPING))
            self._cancel(call)
        self._write()
        if self._transport:
            self._transport.close()

    def abort(self, reason: str = "") -> None:
        """Close at once; log a reason if there is one."""
        if self._transport:
            if reason:
                log.warning("closing the connection to %s: %s", self._remote, reason)
            self._transport.abort()

    # --- output and memory --------------------------------------------------------------------

    def _write_soon(self) -> None:
        """Write at the end of this turn, so that all its frames are one write."""
        if not self._will_write:
            self._will_write = True
            self._loop.call_soon(self._write)

    def _write(self) -> None:
        self._will_write = False
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if data := self._session.take_output():
            transport.write(data)
        if self._session.unsent_bytes or self._holds_answers:
            self._count_answers()
        if self._session.is_over:
            transport.close()

    @property
    def missing_bytes(self) -> int:
        """What the client has still to send of unfinished messages."""
        return self._session.missing_bytes

    @property
    def backlog_bytes(self) -> int:
        """What the client has still to read of answers."""
        written = self._transport.get_write_buffer_size() if self._transport else 0
        return written + self._session.unsent_bytes

    def _count_requests(self) -> None:
        if self._transport:
            held = self._session.held_bytes
            self._holds_requests = held > 0
            self._shared.requests.set_usage(self, held, waits=self._session.needs_memory)

    def _count_answers(self) -> None:
        if self._transport:
            backlog = self.backlog_bytes
            self._holds_answers = backlog > 0
            self._shared.answers.set_usage(self, backlog)
