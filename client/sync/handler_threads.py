"""The threads that call the handler of a blocking consumer's `run`."""

import asyncio
import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from ledgermq.client.connection.thread_call import SIGNAL_CHECK_S
from ledgermq.client.consumer.batch_handler import BatchHandler
from ledgermq.client.consumer.handler import check_handler, check_outcome
from ledgermq.client.consumer.handlers.batches import Batches
from ledgermq.client.errors import ClientClosed, WrongType
from ledgermq.client.unreadable import check_readable
from ledgermq.remoting.message import MessageExt

from .message_loop import Handoff, MessageLoop

_COROUTINE_REFUSED = "a coroutine function as handler", "Write def, or use ledgermq.Consumer"


def check_blocking_handler(handler: Callable[..., object]) -> None:
    """Raise if a thread cannot call the handler.

    Raises:
        WrongType: see `check_handler`; or it is a coroutine function.
    """
    check_handler(handler)
    if inspect.iscoroutinefunction(
        handler.function if isinstance(handler, BatchHandler) else handler
    ):
        raise WrongType(*_COROUTINE_REFUSED)


def call_blocking_handler(handler: Callable[[Any], object], message: Any) -> None:
    """Call the handler, and raise if its result must not acknowledge the message."""
    if type(message) is not MessageExt:
        check_readable(message)
    if (outcome := handler(message)) is None:
        return
    if inspect.iscoroutine(outcome):
        outcome.close()
        raise WrongType(*_COROUTINE_REFUSED)
    check_outcome(handler, outcome, message)


class HandlerThreads:
    """A `Run` whose workers are threads; each is a `for` loop that calls the handler.

    `with` starts the threads, each with a copy of the caller's context variables. At its end it
    waits for their handlers, and raises the error that ended a thread, such as a `SystemExit`.
    """

    def __init__(
        self, handoff: Handoff, handler: Callable[[Any], object], concurrency: int, name: str
    ) -> None:
        self._handoff = handoff
        self._handler = partial(call_blocking_handler, handler)
        self._batches = (
            Batches(handoff.work, handler) if isinstance(handler, BatchHandler) else None
        )
        self._name = name
        self._loops = [
            MessageLoop(handoff, self._consume.__code__, is_for_handler=True)
            for _ in range(concurrency)
        ]
        # A thread holds its lock while it calls the handler.
        self._locks = [threading.Lock() for _ in self._loops]
        self._threads: list[threading.Thread] = []
        self._errors: list[BaseException] = []
        self._ended = asyncio.Event()

    def __enter__(self) -> None:
        try:
            for number in range(len(self._loops)):
                name = f"{self._name} handler_{number}"
                work = partial(copy_context().run, self._work, number)
                self._threads.append(threading.Thread(target=work, name=name, daemon=True))
                self._threads[-1].start()
        except BaseException:
            self._join()
            raise

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._join()
        if self._errors and kind is None:
            raise self._errors[0]

    async def handler(self, message: Any) -> None:
        """Call the handler in place of the first thread, so that `concurrency` holds."""

        def call() -> None:
            with self._locks[0]:
                self._handler(message)

        await asyncio.to_thread(call)

    async def finish(self, _drain_timeout_s: float) -> None:
        """Wait until a thread has ended."""
        with (self._batches or self._handoff.inbox).demand(len(self._loops)):
            await self._ended.wait()

    def cancel(self) -> None:
        """End `finish`; a thread cannot be cancelled."""
        self._ended.set()

    def _stop(self) -> None:
        for loop in self._loops:
            loop.is_cancelled = True
        if self._batches is not None:
            self._batches.is_cancelled = True
        self._handoff.inbox.ready.wake_all()

    def _join(self) -> None:
        self._stop()
        for thread in self._threads:
            while thread.is_alive():  # Ctrl-C may have interrupted its start
                thread.join(SIGNAL_CHECK_S)

    def _work(self, number: int) -> None:
        self._handoff.work.threads.add(threading.get_ident())
        try:
            with suppress(ClientClosed):
                if self._batches is None:
                    self._consume(self._loops[number], self._locks[number])
                else:
                    self._consume_batches(self._batches, self._locks[number])
        except BaseException as e:  # noqa: BLE001 (`run` raises it)
            self._errors.append(e)
            self._stop()
        self._handoff.work.threads.discard(threading.get_ident())
        self._handoff.thread().call_soon(self.cancel)

    def _consume(self, loop: MessageLoop, lock: threading.Lock) -> None:
        call, handler = self._handoff.work.call_in_thread, self._handler
        for message in loop:
            try:
                with lock:
                    call(handler, message)
            except (Exception, asyncio.CancelledError) as e:  # noqa: BLE001 (the application's code)
                loop.fail(e)
            except BaseException as e:
                with suppress(ClientClosed):
                    loop.fail(RuntimeError(f"the handler has raised {e!r}"))
                raise

    def _consume_batches(self, batches: Batches[Any], lock: threading.Lock) -> None:
        handler = partial(call_blocking_handler, batches.handler.function)
        in_loop, owner = self._handoff.thread().call, threading.get_ident()
        while True:
            messages = in_loop(partial(batches.take, owner))
            error: BaseException | None = None
            try:
                with lock:
                    self._handoff.work.call_in_thread(handler, messages)
            except (Exception, asyncio.CancelledError) as e:  # noqa: BLE001 (the application's code)
                error = e
            except BaseException as e:
                self._stop()  # no other thread may get its messages
                with suppress(ClientClosed):
                    in_loop(partial(batches.settle_exit, owner, e))
                raise
            in_loop(partial(batches.settle, owner, error))
