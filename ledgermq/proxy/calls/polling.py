"""The long poll of a simple consumer that has several topics or broker groups.

Such a client polls its sources in turn, so a long poll of an empty one would delay the others.
This one ends early when another source has messages. While all sources have watches, it holds one
pop and asks nothing; otherwise it pops in short steps, and asks those without a watch. It leaves no
pop behind at a broker, where that would take a message from another consumer.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.client.errors import NoLeader
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.clients.watches import Source
from ledgermq.proxy.popped import Popped
from ledgermq.remoting.headers.pop import PopMessageRequest

from .pops import pop

# A poll ends early only after whole steps. So messages arrive in batches, and one message
# does not end the polls of all consumers of the group.
_STEP_MS: Final = 1000
# The time for a pop besides its wait for messages; it covers an election.
_POP_MS: Final = 3000
# Delays an early end, in case the client never reads the source that has the messages.
_EARLY_END_S: Final = 0.01


def has_one_source(client: Consumer, topic: str, broker_name: str) -> bool:
    """Whether a consumer is known to read only this topic, from only this broker group."""
    route = client.shared.upstream.ready_route(topic)
    # The client's route may still have a broker group that has gone from this one.
    is_only = route is not None and route.brokers.keys() <= {broker_name}
    return is_only and len(client.subscriptions) <= 1


async def poll(
    client: Consumer, header: PopMessageRequest, broker_name: str, timeout_ms: int
) -> Popped | None:
    """Like `pop`, but return nothing soon after another source of the client has messages."""
    start_ms, upstream = mono_ms(), client.shared.upstream
    await upstream.open(timeout_ms)
    await upstream.instance.routes.get(header.topic, timeout_ms)
    if not header.poll_time or has_one_source(client, header.topic, broker_name):
        return await pop(client, header, broker_name, timeout_ms)
    step_ms, until = 0, None
    while True:
        step = replace(header, poll_time=step_ms, born_time=wall_ms())
        left_ms = max(start_ms + timeout_ms - mono_ms(), 1)
        if found := await _step(client, step, broker_name, left_ms, until):
            return found
        if mono_ms() - start_ms >= header.poll_time:
            return None
        if await _others_have_messages(client, header, broker_name):
            await asyncio.sleep(_EARLY_END_S)
            return None
        step_ms = max(start_ms + header.poll_time - mono_ms(), 0)
        if client.shared.watches.cover(client):
            until = partial(_step_with_news, client)
        else:
            step_ms, until = min(step_ms, _STEP_MS), None


async def _step(
    client: Consumer,
    header: PopMessageRequest,
    broker_name: str,
    timeout_ms: int,
    until: Callable[[], Awaitable[None]] | None,
) -> Popped | None:
    """Pop once; a broker group without a leader counts as empty."""
    routes = client.shared.upstream.instance.routes
    if reachable_leader(client, routes.cached(header.topic), broker_name) is None:
        wait_ms = min(max(header.poll_time, 1), _STEP_MS)
        await routes.wait_for_leader(header.topic, broker_name, wait_ms)
        return None
    timeout_ms = min(timeout_ms, header.poll_time + _POP_MS)
    try:
        return await pop(client, header, broker_name, timeout_ms, until)
    except NoLeader:
        return None


async def _step_with_news(client: Consumer) -> None:
    """Wait for the end of the step in which a source of the client loses its watch."""
    start_ms = mono_ms()
    await client.shared.watches.wait(client)
    await asyncio.sleep((_STEP_MS - (mono_ms() - start_ms) % _STEP_MS) / 1000)


def reachable_leader(client: Consumer, route: TopicRoute | None, broker_name: str) -> str | None:
    """Return the address of a broker group's leader; None if it has none that responds."""
    address = route.master(broker_name) if route else None
    instance = client.shared.upstream.instance
    if address is None or instance.routes.is_silent(address):
        return None
    # A leader that refuses the sends of other clients, as with a full disk, is a suspect too.
    is_lost = instance.routes.is_suspect(address) and instance.transport.peek(address) is None
    return None if is_lost else address


async def _others_have_messages(client: Consumer, own: PopMessageRequest, broker_name: str) -> bool:
    """Ask the sources without a watch; the quiet ones get one."""
    watches, routes = client.shared.watches, client.shared.upstream.instance.routes
    sources = {
        (route.topic, name): Source(
            own.consumer_group, route.topic, reachable_leader(client, route, name), own.order
        )
        for route in filter(None, map(routes.cached, client.subscriptions))
        for name in route.brokers
    }
    if not client.is_closed:
        watches.follow(client, {*sources.values()})
    polled = sources.pop((own.topic, broker_name), None)
    if await watches.have_messages(sources.values()):
        return True
    # Its watch shows that the broker can withdraw a pop, and reports changes that wake no pop.
    if polled and all(map(watches.held.__contains__, sources.values())):
        await watches.have_messages([polled])
    return False
