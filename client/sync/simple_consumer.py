"""The blocking simple consumer."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from ledgermq.client.consumer import simple_consumer
from ledgermq.client.consumer.stop_signals import StopRequest, run_until, stop_on_signal
from ledgermq.client.errors import ClientClosed
from ledgermq.client.hooks import observed
from ledgermq.client.stats import ConsumerStats

from .blocking import BlockingClient, blocking, constructor_of, plain
from .handler_threads import call_blocking_handler, check_blocking_handler
from .message import MessageExt


class SimpleConsumer(BlockingClient[simple_consumer.SimpleConsumer]):
    """The blocking twin of `ledgermq.SimpleConsumer`, with the same arguments.

    Example:
        with sync.SimpleConsumer("mail", "Orders") as consumer:
            for message in consumer.receive(invisible=30):
                consumer.ack(message)
    """

    @constructor_of(simple_consumer.SimpleConsumer)
    def __init__(self, client: simple_consumer.SimpleConsumer) -> None:
        super().__init__(client, f'sync.SimpleConsumer "{client.group}"')

    receive = blocking(simple_consumer.SimpleConsumer.receive)
    ack = blocking(simple_consumer.SimpleConsumer.ack)
    change_invisible = blocking(simple_consumer.SimpleConsumer.change_invisible)
    subscribe = blocking(simple_consumer.SimpleConsumer.subscribe)
    unsubscribe = blocking(simple_consumer.SimpleConsumer.unsubscribe)
    subscribed = plain(simple_consumer.SimpleConsumer.subscribed)

    @property
    def stats(self) -> ConsumerStats:
        """What the handlers have done since the start; a copy."""
        return self._client.stats

    def run(self, handler: Callable[[MessageExt], object]) -> None:
        """Call `handler` for each message in `concurrency` threads; see `sync.Consumer.run`."""
        self._run(handler, None)

    def serve(self, handler: Callable[[MessageExt], object]) -> None:
        """Like `run`, until SIGINT or SIGTERM; see `sync.Consumer.serve`.

        Example:
            sync.SimpleConsumer("ledger", "Accounts", ordered=True).serve(handle)
        """
        with stop_on_signal() as stop:
            try:
                self._run(handler, stop)
            finally:
                self.close()

    def _run(self, handler: Callable[[MessageExt], object], stop: StopRequest | None) -> None:
        check_blocking_handler(handler)
        if self._thread is None:
            with self:
                self._run(handler, stop)
            return
        client, context, exits = self._client, copy_context(), list[BaseException]()
        stop = stop or StopRequest()

        def call_in_thread(message: Any) -> None:
            try:
                with observed(client._hooks, "handling", client.group, message):
                    call_blocking_handler(handler, message)
            except (Exception, asyncio.CancelledError):
                raise
            except BaseException as e:  # such as SystemExit, which would end the event loop
                exits.append(e)
                stop.set()
                raise RuntimeError(f"the handler has raised {e!r}") from e

        async def call(message: Any) -> None:
            await asyncio.wrap_future(threads.submit(context.copy().run, call_in_thread, message))

        work = partial(client._work, call, can_cancel=False)
        name = f"{self._name} handler"
        with ThreadPoolExecutor(client.concurrency, name) as threads, suppress(ClientClosed):
            self._call(partial(run_until, stop, client, work))
        if exits:
            raise exits[0]
