"""The long poll of a simple consumer that has several topics or broker groups.

Such a client polls its sources in turn, so a long poll of an empty one would delay the others.
This one pops in short steps, and ends early when another source has messages. It leaves no request
behind at a broker, where that would take a message or a wake-up from another consumer.
"""

import asyncio
from random import sample
from typing import Final

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.errors import NoLeader
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.popped import Popped
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.pop import (
    NotificationRequest,
    NotificationResponse,
    PopMessageRequest,
)

from .pops import pop

_STEP_MS: Final = 1000
# The time for a pop besides its wait for messages; it covers an election.
_POP_MS: Final = 3000
# The number of other sources that are asked in each step, and the timeout for their responses.
_MAX_ASKED: Final = 16
_ASK_MS: Final = 500
# Delays an early end, in case the client never reads the source that has the messages.
_EARLY_END_S: Final = 0.01


def has_one_source(client: Consumer, topic: str) -> bool:
    """Whether a consumer is known to read only this topic, from one broker group."""
    route = client.shared.upstream.ready_route(topic)
    return route is not None and len(client.subscriptions) <= 1 and len(route.brokers) <= 1


async def poll(
    client: Consumer, header: PopMessageRequest, broker_name: str, timeout_ms: int
) -> Popped | None:
    """Like `pop`, but return nothing as soon as another source of the client has messages."""
    start_ms, upstream = mono_ms(), client.shared.upstream
    await upstream.open(timeout_ms)
    await upstream.instance.routes.get(header.topic, timeout_ms)
    if not header.poll_time or has_one_source(client, header.topic):
        return await pop(client, header, broker_name, timeout_ms)
    step_ms = 0
    while True:
        step = replace(header, poll_time=step_ms, born_time=wall_ms())
        left_ms = max(start_ms + timeout_ms - mono_ms(), 1)
        if found := await _step(client, step, broker_name, left_ms):
            return found
        if mono_ms() - start_ms >= header.poll_time:
            return None
        if await _others_have_messages(client, header, broker_name):
            await asyncio.sleep(_EARLY_END_S)
            return None
        step_ms = max(min(_STEP_MS, start_ms + header.poll_time - mono_ms()), 0)


async def _step(
    client: Consumer, header: PopMessageRequest, broker_name: str, timeout_ms: int
) -> Popped | None:
    """Pop once; a broker group without a leader counts as empty."""
    routes = client.shared.upstream.instance.routes
    if reachable_leader(client, routes.cached(header.topic), broker_name) is None:
        await routes.wait_for_leader(header.topic, broker_name, max(header.poll_time, 1))
        return None
    try:
        return await pop(client, header, broker_name, min(timeout_ms, header.poll_time + _POP_MS))
    except NoLeader:
        return None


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
    routes = filter(None, map(client.shared.upstream.instance.routes.cached, client.subscriptions))
    others = [
        (route.topic, address)
        for route in routes
        for name in route.brokers
        if (route.topic, name) != (own.topic, broker_name)
        and (address := reachable_leader(client, route, name))
    ]

    async def has_messages(topic: str, address: str) -> bool:
        header = NotificationRequest(
            consumer_group=own.consumer_group,
            topic=topic,
            queue_id=own.queue_id,
            poll_time=0,
            born_time=wall_ms(),
            order=own.order,
            lmq_subscriber=own.lmq_subscriber,
        )
        command = request(RequestCode.NOTIFICATION, header.to_ext())
        try:
            reply = await client.shared.upstream.instance.request(address, command, _ASK_MS)
            return reply.code == ResponseCode.SUCCESS and NotificationResponse.of(reply).has_msg
        except LedgerMQError:
            return False

    asked = sample(others, min(len(others), _MAX_ASKED))
    return any(await gather(*(has_messages(*source) for source in asked)))
