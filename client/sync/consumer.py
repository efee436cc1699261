"""The blocking push consumer."""

import functools
import sys
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType

from ledgermq.client.consumer import push_consumer
from ledgermq.client.consumer.loop_exit import Outcome
from ledgermq.client.consumer.stop_signals import StopRequest, run_until, stop_on_signal
from ledgermq.client.errors import ClientClosed
from ledgermq.client.stats import ConsumerStats

from .blocking import BlockingClient, blocking, constructor_of
from .handler_threads import HandlerThreads, check_blocking_handler
from .message import MessageExt
from .message_loop import Handoff, MessageLoop


class Consumer(BlockingClient[push_consumer.Consumer]):
    """The blocking twin of `ledgermq.Consumer`, with the same arguments.

    Example:
        with sync.Consumer("stock", "Orders") as consumer:
            for message in consumer:
                print(message.body)

    Several threads may iterate over one consumer; `run` calls a function in threads of its own.
    """

    @constructor_of(push_consumer.Consumer)
    def __init__(self, client: push_consumer.Consumer) -> None:
        super().__init__(client, f'sync.Consumer "{client.group}"')
        self._handoff = Handoff(client._member, client._work, self._started_thread)

    seek = blocking(push_consumer.Consumer.seek)

    @property
    def stats(self) -> ConsumerStats:
        """What the consumer has done since its start; a copy."""
        self._handoff.flush()
        return self._client.stats

    def run(self, handler: Callable[[MessageExt], object]) -> None:
        """Call `handler` for each message in `concurrency` threads, until closed or Ctrl-C.

        If it returns, the message is acknowledged; if it raises, the message is delivered again
        later. `Retry` and `Reject` decide otherwise. If the consumer is not started, `run` starts
        it and closes it at the end.

        Raises:
            BackgroundFailure: the consumer has failed and cannot continue.
            SystemExit: a handler has called `sys.exit`; the others have finished.
        """
        self._run(handler, None)

    def serve(self, handler: Callable[[MessageExt], object]) -> None:
        """Like `run`, until SIGINT or SIGTERM; see `ledgermq.Consumer.serve`.

        Example:
            sync.Consumer("stock", "Orders").serve(handle)

        A thread cannot be cancelled. After `drain_timeout` its message goes to another consumer,
        and `serve` waits for the thread or for a second signal.
        """
        with stop_on_signal() as stop:
            try:
                self._run(handler, stop)
            finally:
                self.close()

    def _run(self, handler: Callable[[MessageExt], object], stop: StopRequest | None) -> None:
        """Call `handler` in threads, until the consumer is closed or `stop` is set."""
        check_blocking_handler(handler)
        if self._thread is None:
            with self:
                self._run(handler, stop)
            return
        client = self._client
        self._call(client._work.resume)
        threads = HandlerThreads(self._handoff, handler, client.concurrency, self._name)
        wait = functools.partial(client._wait_for, threads)
        with threads, suppress(ClientClosed):  # by another thread
            self._call(wait if stop is None else functools.partial(run_until, stop, client, wait))

    def __iter__(self) -> MessageLoop:
        return MessageLoop(self._handoff, sys._getframe(1).f_code)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc is None or isinstance(exc, Exception):
            end_loop = self._client._work.end_loop
            self._handoff.settle_own(functools.partial(end_loop, outcome=Outcome.UNKNOWN))
        super().__exit__(exc_type, exc, traceback)

    def close(self) -> None:
        """Close the client; a message that this thread processes comes again."""
        self._handoff.settle_own(self._client._work.release)
        super().close()
