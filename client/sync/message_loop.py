"""Passes a consumer's messages to the application's threads without a thread switch per message.

A thread takes one message at a time from the consumer's `ReadyQueue`, so no message waits for a
slow thread while another thread is idle. It queues each finished message, and the event loop
acknowledges them in batches. The threads hold no lock: a signal handler may close the consumer, or
raise an exception, between any two calls.
"""

import asyncio
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType
from typing import Any, Self

from ledgermq.base.clock import mono_ms
from ledgermq.client.consumer.handlers.loop_exit import outcome_of
from ledgermq.client.consumer.handlers.ready_queue import Delivery
from ledgermq.client.consumer.handlers.work import Work
from ledgermq.client.errors import ClientClosed, ForkedClient, WrongLoop
from ledgermq.client.unreadable import UnreadableMessage

from .loop_thread import LoopThread
from .message import MessageExt

# If the event loop has not collected the finished messages for this long, the threads wait for it.
# This also gives it time for pulls and heartbeats under gevent, where it runs only while all other
# threads wait.
_OVERDUE_MS = 30
# A wake-up is lost if Ctrl-C interrupts the thread that passes it on.
_MAX_SLEEP_S = 2.0


class Handoff:
    """What the threads of one blocking consumer share.

    Args:
        work: has the messages, and settles them.
        thread: returns the thread of the event loop; raises `ClientClosed` before the start.

    Attributes:
        finished: processed, and not acknowledged yet.
        skipped: taken, but not deliverable.
        overdue_ms: after adding to these two, call `flush` if this time has come.
        loops: the iterators that may have a message.
    """

    def __init__(self, work: Work[Any], thread: Callable[[], LoopThread]) -> None:
        self.inbox = work.inbox
        self.work = work
        self.thread = thread
        self.finished: deque[Delivery] = deque()
        self.skipped: deque[Delivery] = deque()
        self.overdue_ms = 0
        self.loops: weakref.WeakSet[MessageLoop] = weakref.WeakSet()
        self._timer: asyncio.TimerHandle | None = None
        self.inbox.collect = self._collect

    def flush(self) -> None:
        """Wait until the event loop, if it can run, has collected the messages."""
        if self.finished or self.skipped:
            with suppress(ClientClosed, ForkedClient, WrongLoop):
                self.thread().call(self._keep_collecting)

    def settle_own(self, settle: Callable[[Any], None]) -> None:
        """Call `settle` in the event loop with each message that the calling thread processes."""
        for loop in list(self.loops):
            if loop.thread_id == threading.get_ident():
                loop.settle(settle)

    async def _keep_collecting(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._plan()
        self._collect()

    def _plan(self) -> None:
        delay_s = self.inbox.collect_ms / 1000
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)
        self.overdue_ms = mono_ms() + _OVERDUE_MS

    def _on_timer(self) -> None:
        if self.finished or self.skipped:
            self._plan()
        else:
            self.overdue_ms = 0
        # Last, because a thread may have added a message and then read the earlier `overdue_ms`.
        self._collect()

    def _collect(self) -> None:
        finished, acknowledge = self.finished, self.work.acknowledge
        for _ in range(len(finished)):
            acknowledge(finished[0])
            finished.popleft()  # only now may `flush` return without waiting
        for _ in range(len(self.skipped)):
            self.inbox.ready.skip(self.skipped.popleft())
            self.inbox.settled.set()


class MessageLoop[V = Any]:
    """The iterator of one `for` loop; has at most one unfinished message.

    Args:
        loop_code: see `outcome_of`.
        is_for_handler: also return unreadable messages, so that hooks see their failure.

    Attributes:
        received: the message that the loop body has.
        thread_id: the thread that received it.
        is_cancelled: the loop ends instead of taking another message.
    """

    def __init__(
        self, handoff: Handoff, loop_code: CodeType, *, is_for_handler: bool = False
    ) -> None:
        self._is_for_handler = is_for_handler
        self.received: Delivery | None = None
        self.thread_id = 0
        self.is_cancelled = False
        self._handoff = handoff
        self._loop_code = loop_code
        self._inbox = handoff.inbox
        self._ready = handoff.inbox.ready
        self._pops: Iterator[Delivery] = iter(self._ready.messages.popleft, None)
        self._is_first = True
        handoff.loops.add(self)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> MessageExt[V]:
        handoff = self._handoff
        handoff.thread().check()
        self.thread_id = threading.get_ident()
        if self.received is not None:
            handoff.finished.append(self.received)
            self.received = None
            if mono_ms() >= handoff.overdue_ms:
                handoff.flush()
        try:
            while type(message := (self._take() or self._wait()).message) is UnreadableMessage:
                if self._is_for_handler:
                    break
                with suppress(ClientClosed):  # `_take` ends the loop
                    self.fail(message.error())
            return message  # type: ignore[return-value]
        except BaseException:  # such as Ctrl-C: the loop body has not seen the message
            self.settle(handoff.work.put_back)
            raise

    def __del__(self) -> None:
        if self.received is not None:
            outcome = outcome_of(self.received.message, self._loop_code)
            self.settle(partial(self._handoff.work.end_loop, outcome=outcome))

    def fail(self, error: BaseException) -> None:
        """Retry or dead-letter the unfinished message, if there is one."""
        received, self.received = self.received, None
        if received is not None:
            self._handoff.thread().call(partial(self._handoff.work.fail, received, error))

    def settle(self, settle: Callable[[Delivery], None]) -> None:
        """Call `settle` in the event loop with the unfinished message, if there is one."""
        received, self.received = self.received, None
        if received is not None:
            self._handoff.thread().call_soon(partial(settle, received))

    def _take(self) -> Delivery | None:
        """Take the next message; return None if none is ready.

        Raises:
            StopIteration: the consumer is closing, or this loop is cancelled.
            BackgroundFailure: the consumer has failed.
        """
        handoff, ready = self._handoff, self._ready
        is_usual = self._inbox.instance.healthy and not (self._is_first or handoff.work.abandoned)
        if not (is_usual or ready.is_stopped):
            handoff.thread().call(handoff.work.resume)
            self._is_first = False
        while not (ready.is_stopped or self.is_cancelled):
            if ready.is_held:
                if ready.messages and not ready.is_blocked:
                    handoff.thread().call(self._take_probe)
                return self.received
            try:
                # Unlike after a call of `popleft`, no signal handler runs before the assignment.
                for self.received in self._pops:  # noqa: B020
                    received = self.received
                    break
            except IndexError:
                return None
            # First register, then check: a rebalance or close that starts in between either waits
            # for this message or is seen here.
            handoff.work.begin(received, self.thread_id)
            if received.is_deliverable() and not ready.is_stopped:
                return received
            self._skip(received)
        raise StopIteration

    async def _take_probe(self) -> None:
        self.received = self._ready.take()
        if self.received is not None:
            self._handoff.work.begin(self.received, self.thread_id)

    def _skip(self, received: Delivery) -> None:
        self._inbox.in_progress.pop(id(received.message), None)
        self.received = None
        self._handoff.skipped.append(received)
        if mono_ms() >= self._handoff.overdue_ms:
            self._handoff.flush()

    def _wait(self) -> Delivery:
        """Wait for the next message and take it; for the errors see `_take`."""
        ready = self._ready
        while True:
            if self._inbox.waits_for_acknowledgements():
                self._handoff.flush()
            asleep = threading.Lock()
            asleep.acquire()
            try:
                ready.add_waiter(asleep.release)
                # Poll again, because a message that has arrived meanwhile did not wake this thread.
                if (received := self._take()) is None:
                    asleep.acquire(timeout=_MAX_SLEEP_S)
                    received = self._take()
            finally:
                ready.remove_waiter(asleep.release)
            if received is not None:
                return received
            self._handoff.thread().check()
