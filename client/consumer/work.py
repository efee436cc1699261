"""The messages that the application is processing, from their delivery to their acknowledgement."""

import asyncio
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from ledgermq.base.budget import Budget
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import current_task_cancelled
from ledgermq.client.arguments import result_of
from ledgermq.client.decisions import Reject, Retry
from ledgermq.client.errors import ClientClosed
from ledgermq.client.hooks import Hooks, checked_hooks, observed
from ledgermq.client.stats import ConsumerStats
from ledgermq.remoting.message import MessageExt

from .assignment import Received
from .handler import Handler, check_outcome
from .loop_exit import Outcome
from .member import Member
from .settlement import Settlement, describe

log = get_logger(__name__)


class _Abandoned(NamedTuple):
    """The last message of a loop, which the application may not have finished."""

    received: Received
    outcome: Outcome


class Work:
    """Hands messages to the loops and handlers of one consumer, and settles them.

    Args:
        member: delivers the messages.
        settlement: decides about failed ones.
        stats: counts them.
        hooks: run around each handler.

    Attributes:
        workers: the tasks that `handle` messages.
        abandoned: the unfinished messages of loops that have ended.
    """

    def __init__(
        self, member: Member, settlement: Settlement, stats: ConsumerStats, hooks: Iterable[Hooks]
    ) -> None:
        self._member = member
        self._settlement = settlement
        self._stats = stats
        self._hooks = checked_hooks(hooks)
        self._in_progress = member.in_progress
        self.workers: weakref.WeakSet[asyncio.Task[None]] = weakref.WeakSet()
        self.abandoned: list[_Abandoned] = []
        # By id() of a message: the error of its handler, which is cancelled at its timeout.
        self._expired: dict[int, TimeoutError] = {}
        self._acknowledger = self._acknowledge_by_hand
        # Handlers need not await anything. Heartbeats and the request to stop must come through.
        # Not the loop's budget: the handlers' time must not defer the responses to pulls.
        self._limit = Budget()

    def stats(self) -> ConsumerStats:
        """Return a copy of the counters."""
        count = len(self._in_progress)
        return replace(self._stats, delivered=self._stats.delivered + count, in_progress=count)

    async def resume(self) -> None:
        """Send the abandoned messages back: the application has caught the error and continues.

        Raises:
            ClientClosed, ForkedClient, WrongLoop, BackgroundFailure: see each.
        """
        while self.abandoned:
            await self._settlement.failed(self.abandoned.pop(0).received)
        self._member.instance.check()

    async def take(self, owner: object) -> Received:
        """Wait for the next message.

        Args:
            owner: the task that will process it.

        Raises:
            ClientClosed: the consumer is closing.
        """
        while self._member.ready.messages and self._limit.is_over():  # noqa: ASYNC110 (one iteration)
            await asyncio.sleep(0)
        received = await self._member.take()
        self.begin(received, owner)
        return received

    async def advance(self, owner: object) -> Received | None:
        """Wait for the next message of a loop; return None if the consumer is closed."""
        await self.resume()
        try:
            return await self.take(owner)
        except ClientClosed:
            return None

    def advance_now(self, received: Received, owner: object) -> Received | None:
        """Acknowledge `received`; return the next message if one is ready, else None.

        The fast path of `advance`: it leaves out checks that need a system call, such as the one
        for a fork. `advance` makes them for the first message and whenever none is ready.
        """
        self.acknowledge(received)
        if self.abandoned or not self._member.instance.healthy:
            return None
        return self.take_now(owner)

    def take_now(self, owner: object) -> Received | None:
        """Return the next message; None if none is ready or if other tasks must run first."""
        ready = self._member.ready
        received = ready.take() if ready.messages and not self._limit.is_over() else None
        if received is not None:
            self.begin(received, owner)
        return received

    def acknowledge(self, received: Received) -> None:
        """Acknowledge a message that was processed."""
        self.release(received)
        self._stats.acknowledged += 1
        self._member.acknowledge(received)

    def end_loop(self, received: Received, outcome: Outcome) -> None:
        """Settle the last message of a loop.

        Unless it is finished, `resume` or `settle_abandoned` gets it, whichever runs next.
        """
        if outcome is Outcome.FINISHED:
            self.acknowledge(received)
        else:
            self.release(received)
            self.abandoned.append(_Abandoned(received, outcome))

    def release(self, received: Received) -> None:
        """Record that the application no longer processes this message."""
        if self._in_progress.pop(id(received.message), None) is not None:
            self._stats.delivered += 1
            self._member.settled.set()

    def begin(self, received: Received, owner: object) -> None:
        """Record that the application processes this message.

        Any thread may call this. That is why `release` counts the delivery.
        """
        received.message.acknowledger = self._acknowledger
        self._in_progress[id(received.message)] = received, owner

    def _acknowledge_by_hand(self, message: MessageExt) -> Any:
        async def acknowledge() -> None:
            received, _ = self._in_progress.get(id(message), (None, None))
            if received is not None:
                self._member.acknowledge(received)

        return self._member.instance.transport.run(acknowledge)

    def call_in_thread(self, handler: Callable[[MessageExt], None], message: MessageExt) -> None:
        """Call a blocking handler for a message, with the hooks."""
        with observed(self._hooks, "handling", self._member.group, message):
            handler(message)

    async def call(self, handler: Handler, message: MessageExt) -> None:
        """Call the handler for a message, with the hooks."""
        with observed(self._hooks, "handling", self._member.group, message):
            if (outcome := handler(message)) is not None:
                check_outcome(handler, await result_of(outcome))

    async def handle(self, received: Received, handler: Handler) -> None:
        """Call the handler for a message, and settle the message by the outcome."""
        try:
            await self.call(handler, received.message)
        except (Exception, asyncio.CancelledError) as e:
            error = self._after_timeout(received, e)
            if current_task_cancelled():
                self.put_back(received)
                raise
            await self.fail(received, error)
        else:
            if self._expired:
                self._after_timeout(received, None)
            self.acknowledge(received)

    async def fail(self, received: Received, error: BaseException | None) -> None:
        """Settle a message whose handler has raised `error`."""
        self.release(received)
        await self._settlement.failed(received, error)

    def put_back(self, received: Received) -> None:
        """Queue a message again for a later `run` or loop; it has not failed."""
        self.release(received)
        self._member.ready.add(received)

    def _after_timeout(
        self, received: Received, error: BaseException | None
    ) -> BaseException | None:
        """Return what a handler has raised; if `expire` has cancelled it, let its task go on."""
        timeout = self._expired.pop(id(received.message), None)
        task = asyncio.current_task()
        if timeout is None or task is None:
            return error
        task.uncancel()
        return timeout if isinstance(error, asyncio.CancelledError) else error

    async def expire(self, received: Received, owner: object, error: TimeoutError) -> None:
        """Deliver a message again that takes too long, and cancel its handler.

        A loop or a thread cannot be cancelled: it goes on with its copy. So messages that are to be
        handled in order stay with it.
        """
        key = id(received.message)
        can_cancel = owner in self.workers
        if key in self._expired or (self._member.ready.is_ordered and not can_cancel):
            return
        if isinstance(owner, asyncio.Task) and can_cancel:
            self._expired[key] = error
            owner.cancel()
        else:
            await self.fail(received, error)

    async def drain(self, timeout_s: float) -> None:
        """Wait until others have processed their messages, and failed ones are sent back."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._settlement.sending or self._others_work():
                    self._member.settled.clear()
                    await self._member.settled.wait()

    def _others_work(self) -> bool:
        """Return whether another task or thread processes a message.

        The task that received it may have returned, as that of `asyncio.wait_for(anext(…))`; then
        the program itself has the message.
        """
        current = asyncio.current_task()
        return any(
            not (isinstance(owner, asyncio.Task) and (owner is current or owner.done()))
            for _, owner in self._in_progress.copy().values()
        )

    async def settle_abandoned(self, error: Exception | None) -> None:
        """Send back the abandoned messages that have failed, when the consumer ends.

        The others stay unacknowledged: they come again, and do not count as failed.

        Args:
            error: the exception that ends the consumer.
        """
        abandoned, self.abandoned = self.abandoned, []
        decision = error if isinstance(error, Retry | Reject) else None
        failed = []
        for received, outcome in abandoned:
            if outcome is Outcome.FAILED or (outcome is Outcome.UNKNOWN and error is not None):
                failed.append(received)
            elif outcome is Outcome.UNKNOWN and received.process_queue.is_open(received.offset):
                log.warning(
                    "%s will be delivered again: its iterator cannot tell whether it was finished."
                    " Loop over the consumer itself, or call message.ack()",
                    describe(received),
                )
        await asyncio.gather(*(self._settlement.failed(r, decision) for r in failed))
