"""Operations on consumer groups: their settings and their offsets."""

import asyncio
from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.consumer import GroupList, ResetOffsetBody
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    SubscriptionGroupConfig,
    SubscriptionGroupList,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.pop import RequestMode
from ledgermq.remoting.bodies.stats import BrokerConsumeStats, ConsumeStats, MessageQueue
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import DeleteSubscriptionGroupRequest, GroupRequest
from ledgermq.remoting.headers.offset import (
    CloneOffsetsRequest,
    InvokeResetOffsetRequest,
    LeaveTopicRequest,
    UpdateConsumerOffsetRequest,
)
from ledgermq.remoting.headers.pop import SkipKeyRequest, SkipKeyResponse
from ledgermq.remoting.headers.query import BrokerConsumeStatsRequest, ConsumeStatsRequest
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import RETRY_PREFIX

from .session import Session, in_turn

# Refusals of brokers that a consumer group does not use.
GROUP_UNKNOWN = (ResponseCode.CONSUMER_NOT_ONLINE, ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST)
# Bytes. A longer response, with hundreds of queues, is decoded in a thread.
_LONG_RESPONSE = 65_536


# --- settings -------------------------------------------------------------------------------------


async def group_table(session: Session, address: str) -> dict[str, SubscriptionGroupConfig]:
    """Return all consumer groups of a broker."""
    code = RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG
    return (await session.read(address, code, SubscriptionGroupTable)).subscription_group_table


async def groups_to_update(
    session: Session, address: str, groups: list[SubscriptionGroupConfig]
) -> dict[str, SubscriptionGroupConfig]:
    """Return the present settings of those groups that a broker has; only ledgermq serves it."""
    body = SubscriptionGroupList(group_config_list=groups).encode()
    found = await session.call_broker(address, RequestCode.GET_GROUPS_TO_UPDATE, body=body)
    return SubscriptionGroupTable.decode(found.body).subscription_group_table


async def group_names(session: Session) -> set[str]:
    """Return the consumer groups of all leaders, the predefined ones included."""
    return set().union(*(await session.at_leaders(group_table)).values())


async def groups_in_use(session: Session) -> list[str]:
    """Return the consumer groups that programs use or have used, sorted: they have retry topics."""
    known = await group_names(session)
    retry_topics = [t for t in await session.topics() if t.startswith(RETRY_PREFIX)]
    return [name for t in retry_topics if (name := t.removeprefix(RETRY_PREFIX)) in known]


async def groups_at(session: Session, address: str, topic: str) -> list[str]:
    """Return the consumer groups that read a topic at one broker, or have read it."""
    code, header = RequestCode.QUERY_TOPIC_CONSUME_BY_WHO, TopicRequest(topic=topic)
    return (await session.read(address, code, GroupList, header)).group_list


async def groups_of(session: Session, topic: str) -> list[str]:
    """Like `groups_at`, at all leaders; sorted."""
    found = await session.at_leaders(partial(groups_at, topic=topic))
    return sorted(set().union(*found.values()))


async def group_config(
    session: Session, address: str, group: str
) -> SubscriptionGroupConfig | None:
    """Return a consumer group's settings at one broker; a new one may get defaults, or None."""
    code, header = RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, GroupRequest(group=group)
    # Java reports an unknown group as SYSTEM_ERROR.
    unsure = {ResponseCode.REQUEST_CODE_NOT_SUPPORTED, ResponseCode.SYSTEM_ERROR}
    accept = {ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST, *unsure}
    found = await session.call_broker(address, code, header, accept=accept)
    if found.code in unsure:
        return (await group_table(session, address)).get(group)
    is_known = found.code == ResponseCode.SUCCESS
    return SubscriptionGroupConfig.decode(found.body) if is_known else None


async def group_settings(session: Session, group: str) -> SubscriptionGroupConfig | None:
    """Return a consumer group's settings; None if no leader has any.

    A broker without the group responds with the defaults, so prefer other settings.
    """
    found = (await session.at_leaders(partial(group_config, group=group))).values()
    defaults = SubscriptionGroupConfig(group_name=group)
    changed = [settings for settings in found if settings != defaults]
    return next(iter([*changed, *found]), None)


async def put_group(
    session: Session,
    address: str,
    settings: SubscriptionGroupConfig,
    changes: Mapping[str, str] | None = None,
) -> None:
    """Create or update a consumer group at one broker; `changes` has keys "+name" or "-name"."""
    body = replace(settings, attributes=dict(changes or {})).encode()
    await session.call_broker(address, RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, body=body)


async def put_groups(session: Session, address: str, groups: SubscriptionGroupList) -> None:
    """Create or update several consumer groups at one broker."""
    code = RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST
    await session.call_broker(address, code, body=groups.encode())


async def delete_group(session: Session, address: str, group: str, *, with_offsets: bool) -> None:
    """Delete a consumer group at one broker."""
    header = DeleteSubscriptionGroupRequest(
        group_name=group, clean_offset=with_offsets, remove_offset=with_offsets
    )
    await session.call_broker(address, RequestCode.DELETE_SUBSCRIPTIONGROUP, header)


async def put_request_mode(session: Session, address: str, mode: RequestMode) -> None:
    """Tell one broker whether a consumer group pulls or pops a topic."""
    await session.call_broker(address, RequestCode.SET_MESSAGE_REQUEST_MODE, body=mode.encode())


# --- offsets --------------------------------------------------------------------------------------


async def progress_at(
    session: Session, address: str, group: str, topic: str | None = None
) -> ConsumeStats:
    """Return how far a consumer group is at one broker, in one topic or in all that it reads."""
    header = ConsumeStatsRequest(consumer_group=group, topic=topic)
    code = RequestCode.GET_CONSUME_STATS
    body = (await session.call_broker(address, code, header, accept=GROUP_UNKNOWN)).body
    if len(body) > _LONG_RESPONSE:
        return await asyncio.to_thread(ConsumeStats.decode, body)
    return ConsumeStats.decode(body)


async def progress(session: Session, group: str, topic: str | None = None) -> ConsumeStats:
    """Like `progress_at`, at all leaders."""
    total = ConsumeStats()
    for stats in (
        await session.at_leaders(partial(progress_at, group=group, topic=topic))
    ).values():
        total.offset_table |= stats.offset_table
        total.consume_tps += stats.consume_tps
    return total


async def retry_topics_of(session: Session, group: str, topic: str) -> list[str]:
    """Return the topics in which a group has unfinished retries of this topic, and of no other.

    The retries that consumers send back share one topic, whatever their origin.
    """
    queues = (await progress(session, group)).offset_table
    origins = {queue.topic for queue in queues if not queue.topic.startswith(RETRY_PREFIX)}
    own = {f"{RETRY_PREFIX}{group}_{topic}", *[RETRY_PREFIX + group] * (origins == {topic})}
    return sorted({queue.topic for queue, at in queues.items() if at.lag and queue.topic in own})


async def progress_of_all(
    session: Session, address: str, *, only_ordered: bool = False
) -> BrokerConsumeStats:
    """Return how far every consumer group is at one broker."""
    code = RequestCode.GET_BROKER_CONSUME_STATS
    header = BrokerConsumeStatsRequest(is_order=only_ordered)
    return await session.read(address, code, BrokerConsumeStats, header)


async def stored_offsets(session: Session, address: str) -> dict[tuple[str, str], dict[int, int]]:
    """Return (topic, consumer group) -> queue id -> offset at a broker."""
    found = await session.read(address, RequestCode.GET_ALL_CONSUMER_OFFSET, ConsumerOffsetTable)
    return {name.partition("@")[::2]: offsets for name, offsets in found.offset_table.items()}


async def put_offset(
    session: Session, address: str, group: str, topic: str, queue_id: int, offset: int
) -> None:
    """Store the offset of a consumer group in a queue."""
    header = UpdateConsumerOffsetRequest(
        consumer_group=group, topic=topic, queue_id=queue_id, commit_offset=offset
    )
    await session.call_broker(address, RequestCode.UPDATE_CONSUMER_OFFSET, header)


async def reset_offsets(
    session: Session, address: str, reset: InvokeResetOffsetRequest
) -> dict[MessageQueue, int] | None:
    """Move a consumer group at one broker; return its new offsets.

    Returns None if the broker needs a connected consumer for that, and has none.
    """
    code, offline = RequestCode.INVOKE_BROKER_TO_RESET_OFFSET, ResponseCode.CONSUMER_NOT_ONLINE
    moved = await session.find(address, code, ResetOffsetBody, reset, offline)
    return moved.offset_table if moved else None


async def reset_up_to(
    session: Session, group: str, topic: str, at_ms: int | None, limits: Mapping[MessageQueue, int]
) -> int:
    """Move a consumer group to a time, None for the end; return the number of moved queues.

    It skips no message from these offsets on, and none in other queues.
    """
    moved = set[MessageQueue]()

    async def move(name: str, address: str) -> None:
        own = {q.queue_id: offset for q, offset in limits.items() if q.broker_name == name}
        header = InvokeResetOffsetRequest(
            topic=topic,
            group=group,
            timestamp=-1 if at_ms is None else at_ms,
            lmq_skip_to=",".join(str(own.get(n, 0)) for n in range(max(own, default=0) + 1)),
        )
        table = await reset_offsets(session, address, header)
        moved.update(table or ())
        # Brokers that do not know the limits have only moved the group back.
        for queue in (q for q in limits if q.broker_name == name):
            offset, queue_id = limits[queue], queue.queue_id
            if table is None:
                await put_offset(session, address, group, topic, queue_id, offset)
                moved.add(queue)
            elif table.get(queue, offset) < offset:
                single = replace(header, queue_id=queue_id, offset=offset, lmq_skip_to=None)
                await reset_offsets(session, address, single)

    await in_turn(await session.leaders_of(topic), move)
    return len(moved)


async def skip_first_of_key(
    session: Session, group: str, topic: str, key: str, offset: int | None = None
) -> tuple[str, SkipKeyResponse]:
    """Dead-letter the first unfinished message of a key; return its broker name and its place."""
    header = SkipKeyRequest(consumer_group=group, topic=topic, key=key, offset=offset)
    lacks_key = {ResponseCode.NO_MESSAGE, ResponseCode.REQUEST_CODE_NOT_SUPPORTED}
    for name, address in (await session.leaders_of(topic)).items():
        reply = await session.call_broker(address, RequestCode.SKIP_KEY, header, accept=lacks_key)
        if reply.code == ResponseCode.SUCCESS:
            return name, SkipKeyResponse.of(reply)
    if offset is not None:
        raise AdminError(
            f"the key {key!r} does not wait for the message at offset {offset} of {topic}",
            "Nothing was skipped. The message may be finished: list the stuck keys again",
        )
    raise AdminError(
        f"no message of the key {key!r} waits for the consumer group {group} in {topic}",
        "The group must be ordered by key. mqadmin doctor names its stuck keys",
    )


async def leave_topic(session: Session, group: str, topic: str) -> None:
    """Remove a topic from a consumer group at each leader of the topic."""
    header, unused = LeaveTopicRequest(group=group, topic=topic), ResponseCode.QUERY_NOT_FOUND
    codes = set[int]()

    async def leave(_name: str, address: str) -> None:
        reply = await session.call_broker(address, RequestCode.LEAVE_TOPIC, header, accept={unused})
        codes.add(reply.code)

    await in_turn(await session.leaders_of(topic), leave)
    if ResponseCode.SUCCESS not in codes:
        raise AdminError(
            f"the consumer group {group} has never used the topic {topic}; nothing was changed",
            f"List its topics: mqadmin consumerProgress -g {group}",
        )


async def clone_offsets(
    session: Session, source: str, target: str, topic: str, *, offline: bool
) -> None:
    """Give a consumer group another one's offsets; with `offline` even if that reads no more."""
    header = CloneOffsetsRequest(src_group=source, dest_group=target, topic=topic, offline=offline)
    for address in (await session.leaders_of(topic)).values():
        await session.call_broker(address, RequestCode.CLONE_GROUP_OFFSET, header)
