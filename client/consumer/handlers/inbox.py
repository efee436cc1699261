"""The messages that a consumer has received, whether it pulls or pops them."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial

from ledgermq.client.errors import ClientClosed
from ledgermq.client.routing.instance import Instance
from ledgermq.remoting.bodies.consumer import HandlerInfo, Holdup

from .ready_queue import Delivery, ReadyQueue


class Inbox[D: Delivery]:
    """A subclass fetches messages into `ready`; loops and handlers take them from there.

    Attributes:
        ready: the messages that wait for the application.
        in_progress: by id() of a message that the application is processing: the message, and the
            task or blocking loop that has it. Threads add entries, so iterate over a copy.
        settled: set whenever the application has finished a message.
        collect: applies the acknowledgements that the threads of a blocking consumer have queued.
        handlers: describes the messages that the program has; its argument: with their stacks.
        holdups: describes a pause.
        collect_ms: the interval of `collect` while messages keep finishing.
    """

    collect_ms = 10

    def __init__(self, group: str, instance: Instance, ready: ReadyQueue[D]) -> None:
        self.group = group
        self.instance = instance
        self.ready = ready
        self.in_progress: dict[int, tuple[D, object]] = {}
        self.settled = asyncio.Event()
        self.collect: Callable[[], None] = lambda: None
        self.holdups: Callable[[], list[Holdup]] = list
        self.handlers: Callable[[bool], list[HandlerInfo]] = lambda _with_stacks: []

    def demand(self, concurrency: int, batch_size: int = 1) -> AbstractContextManager[None]:
        """Return a block during which further workers take up to `batch_size` messages each."""
        del concurrency, batch_size
        return nullcontext()

    def reserve(self, count: int) -> None:
        """Lower the demand by the empty places of a running batch; a negative count undoes it."""

    def put_back(self, batch: list[D]) -> None:
        """Make the messages of a batch the next ones again."""
        self.ready.put_back(batch)

    def put_last(self, batch: list[D]) -> None:
        """Deliver messages again after the others, in any worker; it costs no retry."""
        self.ready.put_last(batch)

    def make_room(self, spare: list[D], key_delay_s: float) -> int:
        """Return ready messages to the broker if they keep new ones out; return their number."""
        del spare, key_delay_s
        return 0

    def wake(self) -> None:
        """Continue after a pause."""
        self.ready.wake_all()

    def is_exhausted_by(self, batch: list[D]) -> bool:
        """Return whether a backlog can be read only after this batch is acknowledged."""
        del batch
        return False

    async def give_back(self, batch: list[D]) -> None:
        """Let other workers have ready messages, because every handler hangs; it costs no retry.

        Leased messages need no such call: `Admission` returns them.
        """

    def stop_delivery(self) -> None:
        """Deliver no further message; those that were delivered can still be acknowledged."""
        self.ready.stop()

    def waits_for_acknowledgements(self) -> bool:
        """Return whether further messages may be ready only after an acknowledgement."""
        return True

    async def take(self) -> D:
        """Wait for the next message and return it.

        Raises:
            ClientClosed, BackgroundFailure …: see `Instance.check`.
        """
        has_waited = False
        while True:
            if not (has_waited and self.instance.healthy):  # process and event loop are the same
                self.instance.check()
            if self.ready.is_stopped:
                raise ClientClosed("the consumer is closing", "Create a new one")
            if (received := self.ready.take()) is not None:
                if has_waited:
                    self.ready.wake_more()
                return received
            woken = asyncio.get_running_loop().create_future()
            wake = partial(_set_done, woken)
            self.ready.add_waiter(wake)
            try:
                await woken
            except asyncio.CancelledError:
                self.ready.remove_waiter(wake)
                raise
            has_waited = True

    async def wait_while(self, is_busy: Callable[[], bool], timeout_s: float | None) -> None:
        """Wait up to the timeout while a condition holds; check it whenever `settled` is set."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while is_busy():
                    self.settled.clear()
                    await self.settled.wait()


def _set_done(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
