"""Ends a gRPC call with its response or its error, and counts it for the metrics."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from time import perf_counter

from msgspec import Struct

from ledgermq.base.logger import get_logger
from ledgermq.client.errors import ClientError
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.metrics import CallCounts
from ledgermq.proxy.status import Code, Rejection, Response, rejection_of, set_error

log = get_logger(__name__)


class Responder(Struct, eq=False):
    """Responds to one request; after the first response or `cancel` it sends nothing.

    Attributes:
        call: the gRPC call; its `on_cancel` must be `cancel`.
        name: the name of its method.
        kind: the class of its responses.
        counts: the metrics.
        start_s: when the request has arrived, on the clock of `perf_counter`.
        abandon: set by the handler; stops its request to a broker if the call ends before that.
        on_end: is called when the call has ended or was cancelled.
    """

    call: Call
    name: str
    kind: type[Response]
    counts: CallCounts
    start_s: float
    abandon: Callable[[], None] | None = None
    on_end: Callable[[], None] | None = None
    _is_over: bool = False
    _task: asyncio.Task[None] | None = None

    def respond(self, response: Response, messages: int = 0) -> None:
        """Send a response, whose status is OK unless it is set; see `finish`."""
        if not response.HasField("status"):
            response.status.code = Code.OK
        self.finish((response.SerializeToString(),), response.status.code, messages)

    def finish(self, responses: Sequence[bytes], code: int, messages: int = 0) -> None:
        """Send encoded responses with this status; the call has sent or received `messages`."""
        if not self._is_over:
            self._end()
            self.counts.record(self.name, code, messages, perf_counter() - self.start_s)
            self.call.finish(responses)

    def fail(self, error: Exception) -> None:
        """Send a response whose status describes an error."""
        if isinstance(error, UnicodeDecodeError):
            rejection = Rejection(Code.BAD_REQUEST, f"the request cannot be parsed: {error}")
        elif isinstance(error, ClientError | Rejection):
            rejection = rejection_of(error)
        else:
            log.error("%s of %s failed", self.name, self.call.remote, exc_info=error)
            rejection = Rejection(Code.INTERNAL_SERVER_ERROR, f"an error in mqproxy: {error!r}")
        log.info("%s of %s rejected: %s", self.name, self.call.remote, rejection)
        response = self.kind()
        set_error(response.status, rejection)
        self.respond(response)

    def interrupt(self, rejection: Rejection) -> None:
        """Stop the handler, and fail the request."""
        if self.abandon is not None:
            self.abandon()
        if self._task is not None:
            self._task.cancel()
        self.fail(rejection)

    def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Continue the handler in a task; an exception fails the request."""
        self.call.run(partial(self._run, work))

    async def _run(self, work: Callable[[], Awaitable[None]]) -> None:
        self._task = task = asyncio.current_task()
        try:
            if not self._is_over:
                await work()
        except Exception as e:  # noqa: BLE001 (`fail` logs it)
            self.fail(e)
        finally:
            if self._task is task:
                self._task = None

    def cancel(self) -> None:
        """Stop the request to a broker, because the call was cancelled."""
        if self.abandon is not None:
            self.abandon()
        self._end()

    def _end(self) -> None:
        on_end, self._is_over = self.on_end, True
        self.abandon = self.on_end = None  # they refer to this responder
        if on_end is not None:
            on_end()
