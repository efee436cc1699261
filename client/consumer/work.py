"""The messages that the application is processing, from their delivery to their acknowledgement."""

import asyncio
import inspect
import weakref
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from ledgermq.client.decisions import Reject, Retry
from ledgermq.client.errors import ClientClosed, WrongType
from ledgermq.client.hooks import Hooks, checked_hooks, observed
from ledgermq.client.stats import ConsumerStats
from ledgermq.remoting.cancellation import current_task_cancelled
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.turn_limit import TurnLimit

from .assignment import Received
from .member import Member
from .settlement import Settlement

Handler = Callable[[MessageExt], Awaitable[object] | object]


def check_handler(handler: Any) -> None:
    """Raise if the handler cannot be called: each message would fail.

    Raises:
        WrongType: for example `run(handle())` instead of `run(handle)`, or no parameter.
    """
    if not callable(handler):
        kind = type(handler).__name__
        raise WrongType(f"a handler of type {kind}", "Give the function itself, as in run(handle)")
    try:
        inspect.signature(handler).bind(None)
    except ValueError:  # a function of C without a signature
        return
    except TypeError as e:
        raise WrongType(
            f"a handler that cannot be called with a message: {e}", "Write def handle(message)"
        ) from e


class _Abandoned(NamedTuple):
    """A message whose loop was left by an exception.

    Attributes:
        cancelled: its task was cancelled. If the consumer stops too, the message has not failed.
    """

    received: Received
    cancelled: bool


class Work:
    """Hands messages to the loops and handlers of one consumer, and settles them.

    Args:
        member: delivers the messages.
        settlement: decides about failed ones.
        stats: counts them.
        hooks: run around each handler.

    Attributes:
        in_progress: id() of a message -> the message, neither acknowledged nor failed yet, and the
            task or thread that processes it; in order.
        workers: the tasks that `handle` messages.
        in_threads: handlers run in threads, which go on when their task is cancelled.
    """

    def __init__(
        self, member: Member, settlement: Settlement, stats: ConsumerStats, hooks: Iterable[Hooks]
    ) -> None:
        self._member = member
        self._settlement = settlement
        self._stats = stats
        self._hooks = checked_hooks(hooks)
        self.in_progress: dict[int, tuple[Received, object]] = {}
        self.workers: weakref.WeakSet[asyncio.Task[None]] = weakref.WeakSet()
        self.in_threads = False
        # By id() of a message: the error of its handler, which is cancelled at its timeout.
        self._expired: dict[int, TimeoutError] = {}
        self._acknowledger = self._acknowledge_by_hand
        # Handlers need not await anything. Heartbeats and the request to stop must come through.
        self._turn = TurnLimit()
        # Their loops were left by an exception, which may or may not reach `__aexit__`.
        self._abandoned: list[_Abandoned] = []

    async def check(self) -> None:
        """Raise if the consumer cannot deliver messages.

        Raises:
            ClientClosed, ForkedClient, WrongLoop, BackgroundFailure: see each.
        """
        self._member.instance.check()

    async def take(self, owner: object) -> Received:
        """Wait for the next message.

        Args:
            owner: the task or thread that will process it.

        Raises:
            ClientClosed: the consumer is closing.
        """
        while self._turn.is_over():  # noqa: ASYNC110 (it ends with the turn)
            await asyncio.sleep(0)
        received = await self._member.take()
        self._begin(received, owner)
        return received

    async def advance(self, received: Received | None, owner: object) -> Received | None:
        """Acknowledge `received` and wait for the next message; None if the consumer is closed."""
        if received is not None:
            following = self.advance_now(received, owner)
            if following is not None:
                return following
        # The application caught the exceptions that ended these loops and continues to consume.
        while self._abandoned:
            await self._settlement.failed(self._abandoned.pop(0).received)
        self._member.instance.check()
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
        if self._abandoned or not self._member.instance.healthy:
            return None
        return self.take_now(owner)

    def take_now(self, owner: object) -> Received | None:
        """Return the next message; None if none is ready or if other tasks must run first."""
        received = None if self._turn.is_over() else self._member.take_now()
        if received is not None:
            self._begin(received, owner)
        return received

    def acknowledge(self, received: Received) -> None:
        """Acknowledge a message that was processed."""
        self.release(received)
        self._stats.acknowledged += 1
        self._member.acknowledge(received)

    def abandon(self, received: Received, *, cancelled: bool = False) -> None:
        """Record that an exception ended the loop over this message.

        `advance` or `__aexit__` sends the message back, whichever runs next.
        """
        self.release(received)
        self._abandoned.append(_Abandoned(received, cancelled))

    def release(self, received: Received) -> None:
        """Record that the application no longer processes this message."""
        if self.in_progress.pop(id(received.message), None) is not None:
            received.process_queue.in_progress -= 1
            self._member.settled.set()

    def _begin(self, received: Received, owner: object) -> None:
        received.message.acknowledger = self._acknowledger
        received.process_queue.in_progress += 1
        self._stats.delivered += 1
        self.in_progress[id(received.message)] = received, owner

    def _acknowledge_by_hand(self, message: MessageExt) -> Any:
        async def acknowledge() -> None:
            received, _ = self.in_progress.get(id(message), (None, None))
            if received is not None:
                self._member.acknowledge(received)

        return self._member.instance.transport.run(acknowledge)

    async def call(self, handler: Handler, message: MessageExt) -> None:
        """Call the handler for a message."""
        with observed(self._hooks, "handling", self._member.group, message):
            outcome = handler(message)
            if inspect.isawaitable(outcome):
                await outcome

    async def handle(self, received: Received, handler: Handler) -> None:
        """Call the handler for a message, and settle the message by the outcome."""
        try:
            await self.call(handler, received.message)
        except (Exception, asyncio.CancelledError) as e:
            self.release(received)
            error = self._after_timeout(received, e)
            if current_task_cancelled():
                self._member.deliver(received)  # for a later `run` or loop
                raise
            await self._settlement.failed(received, error)
        else:
            self._after_timeout(received, None)
            self.acknowledge(received)

    def _after_timeout(
        self, received: Received, error: BaseException | None
    ) -> BaseException | None:
        """Return what a handler has raised; if `expire` has cancelled it, let its task go on."""
        timeout = self._expired.pop(id(received.message), None) if self._expired else None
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
        can_cancel = owner in self.workers and not self.in_threads
        if key in self._expired or (self._member.is_ordered and not can_cancel):
            return
        if isinstance(owner, asyncio.Task) and can_cancel:
            self._expired[key] = error
            owner.cancel()
        else:
            self.release(received)
            await self._settlement.failed(received, error)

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
            for _, owner in self.in_progress.values()
        )

    async def settle_abandoned(self, error: Exception | None) -> None:
        """Settle the messages whose loops have ended by an exception, when the consumer ends.

        Args:
            error: the exception that ends the consumer.
        """
        abandoned, self._abandoned = self._abandoned, []
        decision = error if isinstance(error, Retry | Reject) else None
        failed = [a.received for a in abandoned if not a.cancelled]
        await asyncio.gather(*(self._settlement.failed(r, decision) for r in failed))
