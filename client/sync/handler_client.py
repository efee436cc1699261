"""`run` and `serve` of the blocking consumers."""

import functools
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import override

from ledgermq.client.consumer import push_consumer, simple_consumer
from ledgermq.client.consumer.handlers.stop_signals import StopRequest, run_until, stop_on_signal
from ledgermq.client.errors import ClientClosed

from .blocking import BlockingClient
from .handler_threads import HandlerThreads, check_blocking_handler
from .message import MessageExt
from .message_loop import Handoff


class HandlerClient[C: push_consumer.Consumer | simple_consumer.SimpleConsumer, V](
    BlockingClient[C]
):
    """A blocking consumer that can call a handler in threads."""

    def __init__(self, client: C, name: str) -> None:
        super().__init__(client, name)
        self._handoff = Handoff(client._runner.work, self._started_thread)

    def run(self, handler: Callable[[MessageExt[V]], object]) -> None:
        """Call `handler` for each message in `concurrency` threads, until closed or Ctrl-C.

        If it returns, the message is acknowledged; if it raises, the message is delivered again
        later. `Retry` and `Reject` decide otherwise. If the consumer is not started, `run` starts
        it and closes it at the end.

        Raises:
            BackgroundFailure: the consumer has failed and cannot continue.
            SystemExit: a handler has called `sys.exit`; the others have finished.
        """
        self._run(handler, None)

    def serve(self, handler: Callable[[MessageExt[V]], object]) -> None:
        """Like `run`, until SIGINT or SIGTERM; see `ledgermq.Consumer.serve`.

        Example:
            sync.Consumer("stock", "Orders").serve(handle)
            sync.SimpleConsumer("ledger", "Accounts", ordered=True).serve(handle)

        A thread cannot be cancelled, so `serve` waits for it or for a second signal. After
        `drain_timeout` its message goes to another consumer, unless the messages are ordered.
        """
        with stop_on_signal() as stop:
            try:
                self._run(handler, stop)
            finally:
                self.close()

    def _run(self, handler: Callable[[MessageExt[V]], object], stop: StopRequest | None) -> None:
        """Call `handler` in threads, until the consumer is closed or `stop` is set."""
        check_blocking_handler(handler)
        if self._thread is None:
            with self:
                self._run(handler, stop)
            return
        client = self._client
        self._call(client._runner.work.resume)
        threads = HandlerThreads(self._handoff, handler, client.concurrency, self._name)
        wait = functools.partial(client._runner.wait_for, threads)
        if stop is not None:
            wait = functools.partial(run_until, stop, client, wait)
        try:
            with threads, suppress(ClientClosed):  # by another thread
                self._call(wait)
        finally:
            if self._handoff.inbox.ready.is_stopped:  # the close may have left this to `run`
                self._exit(None, None, None)

    @override
    def close(self) -> None:
        self._handoff.work.closers.add(threading.get_ident())
        super().close()

    @override
    def _is_lingering(self) -> bool:
        return self._client._runner.is_lingering
