"""Ends the calls of a batch, and counts them for the metrics."""

from collections.abc import Callable, Mapping
from time import perf_counter
from typing import Final

from ledgermq.proxy.http2.call import Batch, Call
from ledgermq.proxy.metrics import CallCounts
from ledgermq.proxy.status import Code, Response

from .responder import Responder

_OK: Final = int(Code.OK)


class BatchResponder:
    """Like `Responder`, for a batch; it names each call by its position.

    Args:
        batch: the gRPC calls.
        name: the name of their method.
        kind: the class of their responses.
        counts: the metrics.
    """

    __slots__ = ("_counts", "_kind", "_name", "_start_s", "batch")

    def __init__(self, batch: Batch, name: str, kind: type[Response], counts: CallCounts) -> None:
        self.batch = batch
        self._name = name
        self._kind = kind
        self._counts = counts
        self._start_s = perf_counter()

    def finish(self, responses: Mapping[int, bytes], messages: int = 0) -> None:
        """Send encoded responses with the status OK; together the calls have sent `messages`."""
        calls = len(responses)
        seconds = (perf_counter() - self._start_s) * calls
        self._counts.record(self._name, _OK, messages, seconds, calls)
        self.batch.finish(responses)

    def continue_alone(self, at: int, handle: Callable[[Responder], None]) -> None:
        """Let a handler continue one call with a responder of its own, unless it was cancelled."""

        def serve(call: Call) -> None:
            handle(Responder(call, self._name, self._kind, self._counts))

        self.batch.start(at, serve)
