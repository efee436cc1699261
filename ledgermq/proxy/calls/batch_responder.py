"""Ends the calls of a batch, and counts them for the metrics."""

from collections.abc import Callable
from time import perf_counter
from typing import Final

from msgspec import Struct

from ledgermq.proxy.http2.call import Batch, Call
from ledgermq.proxy.metrics import CallCounts
from ledgermq.proxy.status import Code, Response

from .responder import Responder

_OK: Final = int(Code.OK)


class BatchResponder(Struct):
    """Like `Responder`, with the same attributes, for a batch; it names each call by position."""

    batch: Batch
    name: str
    kind: type[Response]
    counts: CallCounts
    start_s: float

    def finish(self, responses: dict[int, bytes], messages: int = 0) -> None:
        """Send encoded responses with the status OK; together the calls have sent `messages`."""
        calls = len(responses)
        seconds = (perf_counter() - self.start_s) * calls
        self.counts.record(self.name, _OK, messages, seconds, calls)
        self.counts.batched[self.name] += calls
        self.batch.finish(responses)

    def continue_alone(self, at: int, handle: Callable[[Responder], None]) -> None:
        """Let a handler continue one call with a responder of its own, unless it was cancelled."""

        def serve(call: Call) -> None:
            responder = Responder(call, self.name, self.kind, self.counts, self.start_s)
            call.on_cancel = responder.cancel
            try:
                handle(responder)
            except Exception as e:  # noqa: BLE001 (`fail` logs it)
                responder.fail(e)

        self.batch.start(at, serve)
