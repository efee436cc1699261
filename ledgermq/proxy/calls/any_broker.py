"""A long poll of all broker groups of a topic, for a client that may not poll each of them."""

import asyncio
from collections.abc import Awaitable, Callable
from random import random
from typing import Any, Final

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.tasks import start_task
from ledgermq.client.errors import NoLeader
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.popped import Popped
from ledgermq.remoting.headers.pop import PopMessageRequest

from .polling import reachable_leader
from .pops import release

# Runs a pop at the broker group with this name.
PopAt = Callable[[str, PopMessageRequest], Awaitable[Popped | None]]
_Poll = asyncio.Task[Popped | None]

# A slow broker group delays the pop at the next one by at most this time.
_HEAD_START_S: Final = 0.25
# After a pop has failed, the others get this time. Then the client's next receive repeats it.
_GRACE_S: Final = 1.0


async def pop_at_any(
    client: Consumer, header: PopMessageRequest, own: str, pop_at: PopAt, timeout_ms: int
) -> Popped | None:
    """Return the first messages of any broker group; `own` is the one that the client has named.

    A pop starts when the previous one has found no backlog, so two rarely take messages together.
    If they do, those of the second are released.
    """
    end_ms, upstream = mono_ms() + header.poll_time, client.shared.upstream
    route = await upstream.instance.routes.get(header.topic, timeout_ms)
    names = {queue.broker_name for queue in route.read_queues} or {own}
    if len(names) == 1:
        return await pop_at(names.pop(), header)

    async def poll(name: str, is_empty: asyncio.Future[None]) -> Popped | None:
        found = await pop_at(name, replace(header, poll_time=0))
        if found or (left_ms := end_ms - mono_ms()) <= 0:
            return found
        is_empty.set_result(None)
        return await pop_at(name, replace(header, poll_time=left_ms, born_time=wall_ms()))

    polls: list[_Poll] = []
    first = None
    try:
        for name in sorted(names, key=lambda n: (not reachable_leader(client, route, n), random())):
            is_empty = asyncio.Future[None]()
            polls.append(start_task(poll(name, is_empty)))
            if first := await _next_end(polls, _HEAD_START_S, is_empty):
                return first
        first = await _first_messages(polls)
        return first
    finally:
        for one in polls:
            if (late := _messages(one)) and late is not first:
                release(client, late)
            one.cancel()


async def _first_messages(polls: list[_Poll]) -> Popped | None:
    """Wait for messages; without any, raise the error of a broker group that has a leader."""
    while (ended := sum(one.done() for one in polls)) < len(polls):
        if found := await _next_end(polls, _GRACE_S if ended else None):
            return found
        if ended == sum(one.done() for one in polls):
            break
    for error in (one.exception() for one in polls if one.done()):
        if error and not isinstance(error, NoLeader):
            raise error
    return None


async def _next_end(
    polls: list[_Poll], timeout_s: float | None, *more: asyncio.Future[None]
) -> Popped | None:
    """Wait until a running poll or one of `more` ends; return the messages of any poll."""
    running: list[asyncio.Future[Any]] = [*more, *(one for one in polls if not one.done())]
    await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    return next(filter(None, map(_messages, polls)), None)


def _messages(poll: _Poll) -> Popped | None:
    return poll.result() if poll.done() and not (poll.cancelled() or poll.exception()) else None
