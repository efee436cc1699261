"""The iterator of an `async for` loop over a consumer."""

import asyncio
from types import CodeType
from typing import Any, Self

from ledgermq.base.tasks import current_task_cancelled
from ledgermq.client.consumer.handlers.loop_exit import Outcome, outcome_of
from ledgermq.client.unreadable import UnreadableMessage
from ledgermq.remoting.message import MessageExt

from .assignment import Received
from .pull_work import PullWork


class AsyncLoop[V = Any]:
    """The iterator of one `async for` loop; has at most one unacknowledged message."""

    def __init__(self, work: PullWork, loop_code: CodeType) -> None:
        self._messages = work
        self._loop_code = loop_code
        self._received: Received | None = None
        # The task that received the message.
        self._task: asyncio.Task[Any] | None = None

    def finish(self, task: asyncio.Task[Any] | None) -> None:
        """Give up the message if `task`, which closes the consumer, received it.

        It may also have been received by a helper task that has returned, for example that of
        `asyncio.wait_for(anext(…))`.
        """
        if self._received is not None and (self._task is task or _returned_normally(self._task)):
            self._messages.end_loop(self._received, Outcome.UNKNOWN)
            self._received = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> MessageExt[V]:
        self._task = asyncio.current_task()
        received, self._received = self._received, None
        # Try the fast path first: it saves a coroutine per message.
        following = None if received is None else self._messages.advance_now(received, self._task)
        if following is None:
            following = await self._messages.advance(self._task)
        while following is not None and type(following.message) is UnreadableMessage:
            await self._messages.fail(following, following.message.error())
            following = await self._messages.advance(self._task)
        self._received = following
        if following is None:
            raise StopAsyncIteration
        return following.message

    def __del__(self) -> None:
        if self._received is None:
            return
        outcome = outcome_of(self._received.message, self._loop_code)
        if outcome is not Outcome.FINISHED and current_task_cancelled():
            outcome = Outcome.CANCELLED
        self._messages.end_loop(self._received, outcome)


def _returned_normally(task: asyncio.Task[Any] | None) -> bool:
    return task is not None and task.done() and not task.cancelled() and task.exception() is None
