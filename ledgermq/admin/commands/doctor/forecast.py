"""Estimates which topics a leader would refuse if it carried unread messages.

A leader of 0.9.0 does not know the rule, and one that cannot carry does not apply it. The shares
are those of `broker/retention/room/policy.py`; the sizes come from samples of each queue.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ledgermq.base.clock import wall_ms
from ledgermq.client.admin.brokers import broker_config
from ledgermq.client.admin.connections import is_broadcasting
from ledgermq.client.admin.groups import group_table, groups_at, progress_of_all, stored_offsets
from ledgermq.client.admin.messages import queue_units
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.admin.topics import offset_at, queue_offsets, system_topics, topic_table
from ledgermq.remoting.bodies.group import MUTED
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.route import CANNOT_CARRY, BrokerData
from ledgermq.remoting.headers.query import QueryConsumeQueueRequest
from ledgermq.remoting.names import (
    CHECK_MAX_TIME_TOPIC,
    DLQ_PREFIX,
    HALF_TOPIC,
    HOLD_UNREAD,
    LEADER_ID,
    RETRY_PREFIX,
    SCHEDULE_GROUP,
    SCHEDULE_TOPIC,
    TOOLS_GROUP,
    TRANSACTION_GROUP,
    WHEEL_TOPIC,
    is_broker_group,
    is_tool_group,
    is_transient_topic,
)

_MOST, _TOPIC_FACTOR, _WARNED, _MIN_FILES, _CLEANING_ROOM = 7 / 8, 6, 1 / 4, 3, 17 / 8
# About what a parcel adds to a record.
_OVERHEAD_BYTES: Final = 32
# So many messages are measured at each of so many places of a queue.
_SAMPLE, _PLACES = 32, 4
_TOPICS_AT_ONCE, _LONGEST_S = 16, 30.0
_NAMED_GROUPS: Final = 3
# The topics of delayed messages and open transactions, and the broker's group that reads each.
_WAITING: Final = {
    WHEEL_TOPIC: SCHEDULE_GROUP,
    SCHEDULE_TOPIC: SCHEDULE_GROUP,
    HALF_TOPIC: TRANSACTION_GROUP,
}

# By consumer group and queue id: the first offset that it has not read.
_Firsts = Mapping[str, Mapping[int, int]]
# By topic and consumer group, and by queue id: the stored offset.
_Stored = Mapping[tuple[str, str], Mapping[int, int]]


class HeldTopic(NamedTuple):
    """A topic's young unread messages, and the log's room; `groups` are far behind in it."""

    topic: str
    groups: list[str]
    number: int
    size: int
    room: int = 0
    is_refused: bool = False


async def held_topics(
    session: Session, group: BrokerData, nodes: Mapping[int, BrokerStatus]
) -> list[HeldTopic]:
    """Return the topics that are over their limit or near it; none if the leader carries.

    Raises:
        AdminError: the leader does not respond, or the user lacks a right.
        TimeoutError: it has taken too long.
    """
    leader, address = nodes.get(LEADER_ID, BrokerStatus()), group.leader or ""
    is_old = CANNOT_CARRY not in leader.table
    if not (leader.is_own and (is_old or leader.cannot_carry)) or leader.archive.is_enabled:
        return []
    if leader.log_bytes < leader.disk_bytes[0] / 100:
        return []
    config = await broker_config(session, address)
    hours = min(int(config["fileReservedTime"]), 24 * int(config["unreadReservedDays"]))
    hosts = {n: group.broker_addrs[n].rpartition(":")[0] for n in nodes}
    room = min(
        _room(config, node, [nodes[other] for other in nodes if hosts[other] == hosts[n]])
        for n, node in nodes.items()
    )
    is_forcible = config["cleanFileForciblyEnable"] == "true"
    if not (hours and is_forcible and 0 < room / 2 < leader.log_bytes):
        return []
    young_ms = wall_ms() - hours * 3_600_000
    async with asyncio.timeout(_LONGEST_S):
        stored = await stored_offsets(session, address)
        holders = await _holders(session, address, stored, is_old=is_old)
        turn = asyncio.Semaphore(_TOPICS_AT_ONCE)

        async def measure(topic: str) -> HeldTopic:
            async with turn:
                since_ms = young_ms if leader.oldest_message_ms < young_ms else 0
                return await _measure(session, address, topic, holders[topic], since_ms)

        found = await asyncio.gather(_waiting(session, address, stored), *map(measure, holders))
    limit = max(_TOPIC_FACTOR * (_MOST * room - sum(one.size for one in found)), room / 100)
    near = (one for one in found if one.size > limit * _WARNED)
    return [one._replace(room=room, is_refused=one.size > limit) for one in near]


def _room(config: Mapping[str, str], node: BrokerStatus, of_host: Collection[BrokerStatus]) -> int:
    """Return the bytes that a node's log may take; 0 if its disk is too small for carrying."""
    (size, free), file_bytes = node.disk_bytes, int(config["mappedFileSizeCommitLog"])
    logs = [other.log_bytes for other in of_host if other.disk_bytes[0] == size]
    sharers = len(logs) if sum(logs) + free < size * 1.02 else 1
    kept_free = size * (1 - int(config["diskSpaceCleanForciblyRatio"]) / 100)
    if enough := int(config["diskSpaceEnoughFreeBytes"]):
        kept_free = min(kept_free, enough * 5 / 6)
    room = node.log_bytes + free / sharers - max(kept_free / sharers, _CLEANING_ROOM * file_bytes)
    return int(room) if size / sharers >= _MIN_FILES * file_bytes else 0


def _is_program(group: str) -> bool:
    return not (is_broker_group(group) or is_tool_group(group))


async def _waiting(session: Session, address: str, stored: _Stored) -> HeldTopic:
    """Return the delayed messages and open transactions, which share one limit at any age."""
    parts = [
        await _measure(session, address, topic, {group: stored.get((topic, group), {})}, 0)
        for topic, group in _WAITING.items()
    ]
    return HeldTopic(WHEEL_TOPIC, [], sum(p.number for p in parts), sum(p.size for p in parts))


async def _holders(
    session: Session, address: str, stored: _Stored, *, is_old: bool
) -> dict[str, _Firsts]:
    """Return who holds each topic; the name "" stands for its first reader, or for the replay."""
    system = await system_topics(session, address) - {CHECK_MAX_TIME_TOPIC}
    table = (await topic_table(session, address)).topic_config_table
    topics = {name: t for name, t in table.items() if name not in system and _holds(t)}
    settings, found = (
        await group_table(session, address),
        defaultdict[str, dict[str, dict[int, int]]](dict),
    )
    for by_group in (await progress_of_all(session, address)).consume_stats_list:
        for group, readings in by_group.items():
            attributes = settings[group].attributes if group in settings else {}
            is_muted = is_old and attributes.get(MUTED) == "true"
            if _is_program(group) and not is_muted and attributes.get(HOLD_UNREAD) != "false":
                for queue, at in (row for one in readings for row in one.offset_table.items()):
                    firsts = found[queue.topic].setdefault(group, {})
                    firsts[queue.queue_id] = at.broker_offset - at.lag
    read = defaultdict[str, Counter[int]](Counter)
    for (topic, group), offsets in stored.items():
        if _is_program(group) or (group == TOOLS_GROUP and _has_letters(topic)):
            read[topic] |= Counter(offsets)
    for name, known in topics.items():
        if _has_letters(name) or not (read[name] or known.is_lite or name.startswith(RETRY_PREFIX)):
            found[name][""] = read[name]
    return {name: firsts for name, firsts in found.items() if name in topics}


def _holds(topic: TopicConfig) -> bool:
    default = "false" if is_transient_topic(topic.topic_name) else "true"
    return topic.attributes.get(HOLD_UNREAD, default) == "true"


def _has_letters(topic: str) -> bool:
    return topic.startswith(DLQ_PREFIX) or topic == CHECK_MAX_TIME_TOPIC


async def _measure(
    session: Session, address: str, topic: str, holders: _Firsts, since_ms: int
) -> HeldTopic:
    lags, number, size = Counter[str](), 0, 0
    for queue, at in (await queue_offsets(session, address, topic, missing_ok=True)).items():
        queue_id, begin, end = queue.queue_id, at.min_offset, at.max_offset
        firsts = {name: of_holder.get(queue_id, 0) for name, of_holder in holders.items()}
        if since_ms and max(min(firsts.values()), begin) < end:
            begin = await offset_at(session, address, topic, queue_id, since_ms)
        lags.update({name: max(end - max(first, begin), 0) for name, first in firsts.items()})
        if unread := range(max(min(firsts.values()), begin), end):
            number += len(unread)
            size += len(unread) * await _mean_bytes(session, address, topic, queue_id, unread)
    groups = [name for name, lag in lags.most_common() if name and lag > number / 4]
    if number and not groups and not _has_letters(topic):
        for group in await groups_at(session, address, topic):
            size *= not await is_broadcasting(session, group)
    return HeldTopic(topic, groups[:_NAMED_GROUPS], number, size)


async def _mean_bytes(
    session: Session, address: str, topic: str, queue_id: int, offsets: range
) -> int:
    sizes: list[int] = []
    for index in offsets[:: max(len(offsets) // _PLACES, _SAMPLE)]:
        query = QueryConsumeQueueRequest(topic=topic, queue_id=queue_id, index=index, count=_SAMPLE)
        units = (await queue_units(session, address, query)).queue_data
        sizes += (unit.physic_size + _OVERHEAD_BYTES for unit in units or ())
    return sum(sizes) // max(len(sizes), 1)
