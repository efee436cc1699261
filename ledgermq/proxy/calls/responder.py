"""Ends a gRPC call with its response or its error, and counts it for the metrics."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from time import perf_counter

from ledgermq.base.logger import get_logger
from ledgermq.client.errors import ClientError
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.metrics import CallCounts
from ledgermq.proxy.status import Code, Rejection, Response, rejection_of, set_error

log = get_logger(__name__)

_NOTHING = nullcontext()


class Responder:
    """Responds to one request; a handler calls either `respond` or `fail`, once.

    Args:
        call: the gRPC call.
        name: the name of its method.
        kind: the class of its responses.
        counts: the metrics.

    Attributes:
        around_task: is entered around the work of `run`.
    """

    __slots__ = ("_counts", "_kind", "_name", "_start_s", "around_task", "call")

    def __init__(self, call: Call, name: str, kind: type[Response], counts: CallCounts) -> None:
        self.call = call
        self.around_task: AbstractContextManager[None] = _NOTHING
        self._name = name
        self._kind = kind
        self._counts = counts
        self._start_s = perf_counter()

    def respond(self, *responses: Response) -> None:
        """Send the responses; the first one has the status, which is OK unless it is set."""
        if not responses[0].HasField("status"):
            responses[0].status.code = Code.OK
        self._counts.record(self._name, responses, perf_counter() - self._start_s)
        for response in responses:
            self.call.send(response.SerializeToString())
        self.call.end()

    def fail(self, error: Exception) -> None:
        """Send a response whose status describes an error."""
        if isinstance(error, UnicodeDecodeError):
            rejection = Rejection(Code.BAD_REQUEST, f"the request cannot be parsed: {error}")
        elif isinstance(error, ClientError | Rejection):
            rejection = rejection_of(error)
        else:
            log.error("%s of %s failed", self._name, self.call.remote, exc_info=error)
            rejection = Rejection(Code.INTERNAL_SERVER_ERROR, f"an error in mqproxy: {error!r}")
        log.info("%s of %s rejected: %s", self._name, self.call.remote, rejection)
        response = self._kind()
        set_error(response.status, rejection)
        self.respond(response)

    def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Continue the handler in a task; an exception fails the request."""
        self.call.run(partial(self._run, work))

    async def _run(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            with self.around_task:
                await work()
        except Exception as e:  # noqa: BLE001 (`fail` logs it)
            self.fail(e)
