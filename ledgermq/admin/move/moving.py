"""Moves topics to other ledgermq groups with their keys in order; all commands use these steps.

Each step can be repeated. The leaders make the cut, see `client/admin/layouts.py`.
"""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.cluster.cluster_state import all_brokers, order_values
from ledgermq.admin.cluster.facts import Broker, is_marked_ordered
from ledgermq.admin.cluster.placement import Move, check_disks, open_queues, staged
from ledgermq.broker.state.hidden_rows import REQUEST_MODE_ID
from ledgermq.client.admin.connections import clustering_groups_of, is_broadcasting
from ledgermq.client.admin.groups import groups_of, put_request_mode, stored_offsets
from ledgermq.client.admin.layouts import change_layout, forget_broker, holds_at
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import additions, put_topic, reserve_hours_in_effect
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.layout import QueueEnds
from ledgermq.remoting.bodies.pop import POP_MODE, RequestMode
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.names import PERM_WRITE

from .copy import FIND_QUEUES_S, add_start_offsets, create_missing
from .copying import plan, without_reserve_time
from .order_values import order_value, put_order_value
from .users import copy_users


async def is_ordered(session: Session, brokers: Sequence[Broker], topic: str) -> bool:
    """Whether a topic's settings, the name servers or a consumer group ask for order."""
    holders = [broker for broker in brokers if topic in broker.topics]
    if any(broker.topics[topic].has_priorities for broker in holders):
        return False
    if any(is_marked_ordered(broker.topics[topic]) for broker in holders):
        return True
    for broker in holders:
        if broker.is_own and (await holds_at(session, topic, broker.name)).ordered_groups:
            return True
    return topic in await order_values(session)


async def stage(session: Session, brokers: Sequence[Broker], moves: Sequence[Move]) -> None:
    """Give groups what they need before they get queues; producers notice nothing.

    Raises:
        AdminError: a group's disk is full, or it rejects a user, a consumer group or a topic.
    """
    for move in moves:
        check_disks(brokers, move)
    growing: set[str] = set()
    for broker in brokers:
        mine = [move for move in moves if move.queues.get(broker.name)]
        now = {move.topic: open_queues(broker.topics.get(move.topic)) for move in mine}
        growing |= {m.topic for m in mine if m.queues[broker.name] > now[m.topic]}
        added = [move.topic for move in mine if not now[move.topic]]
        sources = [
            b for b in brokers if b.is_own and any(open_queues(b.topics.get(t)) for t in added)
        ]
        await copy_accounts_and_groups(session, sources, broker)
        for move in mine:
            if (settings := staged(move, broker)) != broker.topics.get(move.topic):
                is_new = move.topic not in broker.topics
                if is_new:
                    settings = await _without_ignored_retention(session, brokers, settings)
                changes = additions(settings.attributes) if is_new else ()
                await put_topic(session, broker.address, settings, changes)
        for source in sources:
            await _copy_pop_modes(session, source, broker, added)
    await _wait_for_broadcasting_consumers(session, sorted(growing))


async def _without_ignored_retention(
    session: Session, brokers: Sequence[Broker], topic: TopicConfig
) -> TopicConfig:
    """Drop a `reserve.time` that has no effect: a new group would remove messages by it."""
    for broker in brokers:
        known = broker.topics.get(topic.topic_name)
        if broker.is_own and known and known.reserve_hours:
            hours = await reserve_hours_in_effect(session, broker.address, topic.topic_name)
            if hours == str(topic.reserve_hours):
                return topic
    return without_reserve_time(topic)


async def copy_accounts_and_groups(
    session: Session, sources: Sequence[Broker], target: Broker
) -> None:
    """Create the users and consumer groups of `sources` that `target` lacks.

    Raises:
        AdminError: it rejects one of them.
    """
    groups = {name: group for source in sources for name, group in source.groups.items()}
    found = plan({}, groups, target)
    await copy_users(session, sources, target, found, may_be_stale=True)
    await create_missing(session, target, found)
    if found.users:
        output.warn(f"{target.name} got the users {', '.join(sorted(found.users))}")
    if found.different:
        output.warn(f"{target.name} keeps its own settings of {', '.join(found.different)}")
    if found.rejected:
        raise AdminError(
            "; ".join(
                f"{target.name} rejected {what}: {why}" for what, why in found.rejected.items()
            ),
            "No topic has moved there. Correct that, and repeat the command",
        )


async def _copy_pop_modes(
    session: Session, source: Broker, target: Broker, topics: Sequence[str]
) -> None:
    for (topic, group), offsets in (await stored_offsets(session, source.address)).items():
        if topic in topics and (stored := offsets.get(REQUEST_MODE_ID)):
            mode = RequestMode(
                topic=topic, consumer_group=group, mode=POP_MODE, pop_share_queue_num=stored - 1
            )
            await put_request_mode(session, target.address, mode)


async def _wait_for_broadcasting_consumers(session: Session, topics: Sequence[str]) -> None:
    """They have no offsets at the brokers, and start at the end of a queue when they find it."""
    groups = sorted({group for topic in topics for group in await groups_of(session, topic)})
    if waiting := [group for group in groups if await is_broadcasting(session, group)]:
        output.warn(
            f"waiting {FIND_QUEUES_S} s, until the broadcasting consumers of {', '.join(waiting)}"
            " have found the new queues"
        )
        await asyncio.sleep(FIND_QUEUES_S)


async def switch_producers(
    session: Session,
    brokers: Sequence[Broker],
    move: Move,
    *,
    is_strict: bool,
    java_ends: QueueEnds | None = None,
) -> None:
    """Let producers use the queues of a staged move; for the arguments see `change_layout`."""
    if move.settings.has_priorities:
        await _switch_priorities(session, brokers, move)
        return
    listed, wanted = (await order_values(session)).get(move.topic), order_value(move.queues)
    await change_layout(
        session,
        move.topic,
        move.queues,
        is_strict=is_strict,
        other_ends=java_ends,
        # After an interruption here, Java producers have kept the old list beyond the last cut.
        always_cut=listed not in (None, wanted),
    )
    if listed is not None:
        await put_order_value(session, move.topic, wanted)


async def _switch_priorities(session: Session, brokers: Sequence[Broker], move: Move) -> None:
    """Such a topic has no order, and its queues must stay: change only the permissions."""
    holders = [broker for broker in brokers if broker.name in move.queues]
    for broker in sorted(holders, key=lambda one: not move.queues[one.name]):
        topic = staged(move, broker)
        perm = move.settings.perm if move.queues[broker.name] else topic.perm & ~PERM_WRITE
        if perm & ~topic.perm:
            readers = {move.topic: await clustering_groups_of(session, move.topic)}
            await add_start_offsets(session, broker.address, readers)
        if perm != topic.perm:
            await put_topic(session, broker.address, replace(topic, perm=perm))


async def release(session: Session, name: str, only: str = "") -> bool:
    """Make all groups stop waiting for the broker `name`; return whether a layout named it.

    This applies to every topic, or to the topic `only`.
    """
    is_named = False
    for broker in await all_brokers(session):
        for topic, settings in broker.topics.items():
            layout = settings.layout
            if layout is None or broker.name == name or only not in ("", topic):
                continue
            if name in layout.queues or any(name in cut.ends for cut in layout.cuts):
                await forget_broker(session, topic, name, [broker.name])
                is_named = True
    return is_named
