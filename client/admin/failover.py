"""Repeats the steps of a command while a broker group elects a leader."""

import asyncio
from collections.abc import Awaitable, Callable

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.client.errors import AdminError
from ledgermq.client.routing.failure import Step, classify_outcome
from ledgermq.remoting.command import response

from .session import Unreachable

_WAIT_MS = 30_000
_PAUSE_S = 0.5


class NoLeaderError(AdminError):
    """A broker group is registered without a leader."""


async def despite_failover[T](step: Callable[[], Awaitable[T]]) -> T:
    """Call `step`, which must look up the leaders itself, until no failover disturbs it.

    Raises:
        AdminError: the step fails for another reason, or for 30 s after its first failure.
    """
    deadline_ms = None
    while True:
        try:
            return await step()
        except AdminError as e:
            deadline_ms = deadline_ms or mono_ms() + _WAIT_MS
            if not is_failover(e) or mono_ms() >= deadline_ms:
                raise
        await asyncio.sleep(_PAUSE_S)


def is_failover(error: AdminError) -> bool:
    """Whether a request failed because its broker is down, busy or no longer the leader."""
    cause = error.__cause__
    if isinstance(cause, PeerError):
        failure = classify_outcome("", response(cause.code, cause.remark))
        return failure is not None and failure.step is Step.FOLLOW_LEADER
    return isinstance(error, NoLeaderError) or isinstance(cause, Unreachable)
