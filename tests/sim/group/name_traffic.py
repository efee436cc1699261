"""Subscribers of an exclusive lite consumer group replace each other, and offer outdated copies."""

import asyncio
from itertools import count
from random import Random

from ledgermq.remoting.bodies.lite import Action, Subscribed, SubscribeRequest
from ledgermq.remoting.codes import RequestCode, ResponseCode
from tests.sim.invariants import require
from tests.support.requests import group_request, topic_request

from .client import Client

_GROUP, _TOPIC = "exclusive", "sessions"
SET_UP = (
    topic_request(_TOPIC, 1, attributes="+message.type=LITE"),
    group_request(_GROUP, f"+lite.bind.topic={_TOPIC},+lite.sub.model=Exclusive"),
)


async def replace_subscribers(client: Client, rng: Random) -> None:
    """Check that no leader returns a name to a subscriber whose replacement was confirmed."""
    # Each lost name, and the version of its first subscriber's copy.
    lost: list[tuple[str, int]] = []
    for name in map(str, count()):
        await asyncio.sleep(rng.expovariate(1 / 3))
        first = await _subscribe(client, f"old-{name}", name)
        if first and await _subscribe(client, f"new-{name}", name):
            lost.append((name, first.version))
        for old, version in rng.sample(lost, min(len(lost), 2)):
            if now := await _ask(client, f"old-{old}", "restore", {old: True}, version):
                require(now.names == {old: False}, "lost_names_stay_lost", f"it has {now.names}")


async def _subscribe(client: Client, client_id: str, name: str) -> Subscribed | None:
    known = await _ask(client, client_id, "restore", {}, 0)
    return known and await _ask(client, client_id, "add", {name: True}, known.version)


async def _ask(
    client: Client, client_id: str, action: Action, names: dict[str, bool], version: int
) -> Subscribed | None:
    body = SubscribeRequest(
        consumer_group=_GROUP,
        topic=_TOPIC,
        client_id=client_id,
        action=action,
        names=names,
        version=version,
    )
    reply = await client.call(RequestCode.SUBSCRIBE_NAMES, {}, body.encode())
    return Subscribed.decode(reply.body) if reply.code == ResponseCode.SUCCESS else None
