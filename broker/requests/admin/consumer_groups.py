"""Consumer and producer groups, for operators.

200, 201, 203, 204, 207, 208, 225, 300, 317, 328, 352, 77031.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.iteration_limit import IterationLimit
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.pop.key_settings import check_group, put_group_settings
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.state import attributes
from ledgermq.broker.state import topics as rules
from ledgermq.broker.state.clients import Member
from ledgermq.broker.state.features import Feature
from ledgermq.remoting.bodies.consumer import Connection as ConnectionInfo
from ledgermq.remoting.bodies.consumer import (
    ConsumerConnection,
    GroupList,
    ProducerConnection,
    ProducerInfo,
    ProducerTable,
)
from ledgermq.remoting.bodies.group import (
    ORDER_BY,
    PRIORITY_FACTOR,
    SubscriptionGroupConfig,
    SubscriptionGroupList,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import SETTINGS_VERSION
from ledgermq.remoting.bodies.stats import (
    BrokerConsumeStats,
    ConsumeStats,
    MessageQueue,
    OffsetWrapper,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection, HandlerResult
from ledgermq.remoting.headers.client import (
    ConsumerConnectionRequest,
    DeleteSubscriptionGroupRequest,
    GroupRequest,
    ProducerConnectionRequest,
)
from ledgermq.remoting.headers.query import BrokerConsumeStatsRequest, ConsumeStatsRequest
from ledgermq.remoting.headers.topic import TopicRequest

from .setting_lists import put_several

# The settings of a group are one record of the log, and every node keeps them in memory.
_MAX_SETTINGS_BYTES: Final = 1 << 20


def features_of(command: RemotingCommand) -> Iterator[Feature]:
    """Yield the features that the settings of a consumer group use."""
    for name, feature in ((PRIORITY_FACTOR, Feature.PRIORITIES), (ORDER_BY, Feature.KEYS)):
        if f'"+{name}"'.encode() in command.body:
            yield feature


@serves(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, uses=features_of)
async def put_group(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Create a consumer group or replace its settings."""
    settings = SubscriptionGroupConfig.decode(command.body)
    await put_group_settings(broker, _checked(broker, settings, len(command.body)))
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST)
async def put_groups(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The same for several groups; one that is refused stops no other."""
    groups = SubscriptionGroupList.decode(command.body).group_config_list

    def checked(settings: SubscriptionGroupConfig) -> SubscriptionGroupConfig:
        return _checked(broker, settings, len(settings.encode()))

    return await put_several(
        ((settings.group_name, partial(checked, settings)) for settings in groups),
        partial(put_group_settings, broker),
        connection.limits.iteration,
    )


def _checked(
    broker: RequestContext, settings: SubscriptionGroupConfig, size: int
) -> SubscriptionGroupConfig:
    """The settings with the attributes after their changes; rejects settings that are not possible.

    `size` is that of their JSON, in bytes.
    """
    problem = rules.group_name_problem(settings.group_name) or _number_problem(settings)
    if size > _MAX_SETTINGS_BYTES:
        problem = f"the settings have {size} bytes, more than {_MAX_SETTINGS_BYTES}"
    if problem:
        raise PeerError(ResponseCode.INVALID_PARAMETER, problem)
    known = broker.metadata.groups.get(settings.group_name)
    before = known.attributes if known else {}
    settings.attributes = attributes.of_group(before, settings.attributes)
    if PRIORITY_FACTOR in settings.attributes.keys() - before.keys():
        broker.node.require(Feature.PRIORITIES)
    check_group(broker, settings)
    return settings


def _number_problem(settings: SubscriptionGroupConfig) -> str | None:
    """Why a number is refused.

    Beyond Java's int, subscriptionGroup.json would be unreadable. The retry topic gets
    `retryQueueNums` queues.
    """
    for wire, name in zip(
        settings.__struct_encode_fields__, settings.__struct_fields__, strict=True
    ):
        value = getattr(settings, name)
        most = rules.MAX_QUEUES if wire == "retryQueueNums" else (1 << 31) - 1
        if isinstance(value, int) and not -(1 << 31) <= value <= most:
            return f"{wire}={value} is out of range: at most {most}"
    return None


@serves(RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG)
def all_groups(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> HandlerResult:
    """The settings of all groups, including predefined ones."""

    def table() -> SubscriptionGroupTable:
        body = broker.metadata.group_table()
        for group in rules.system_groups():
            body.subscription_group_table.setdefault(group.group_name, group)
        return body

    return connection.answer(table)


@serves(RequestCode.GET_GROUPS_TO_UPDATE)
def groups_to_update(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> HandlerResult:
    """The settings of those named groups that exist; the right to update them suffices."""
    names = (g.group_name for g in SubscriptionGroupList.decode(command.body).group_config_list)
    found = {n: known for n in names if (known := rules.find_group(broker.metadata.groups, n))}
    return connection.answer(lambda: SubscriptionGroupTable(subscription_group_table=found))


@serves(RequestCode.DELETE_SUBSCRIPTIONGROUP)
async def delete_group(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Delete a group; its offsets only if the request says so."""
    header = DeleteSubscriptionGroupRequest.of(command)
    clean = header.clean_offset or header.remove_offset
    if clean:
        await broker.layouts.rewind_all(header.group_name)
    context = broker.popped.overruled if clean else broker.popped.without_rows
    async with context(lambda queue: queue.group == header.group_name):
        await broker.node.delete_group(header.group_name, clean)
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG)
def group_config(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The settings of one group, or those that it gets on its first request."""
    name = GroupRequest.of(command).group
    known = rules.find_group(broker.metadata.groups, name)
    settings = known or rules.new_group(name, broker.config)
    ext = {SETTINGS_VERSION: broker.metadata.settings_version}
    return response(ResponseCode.SUCCESS, ext=ext, body=settings.encode())


@serves(RequestCode.GET_CONSUMER_CONNECTION_LIST)
def consumer_connections(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> HandlerResult:
    """The live consumers of a group and what they subscribe."""
    name = ConsumerConnectionRequest.of(command).consumer_group
    group = broker.clients.consumer_group(name)
    if group is None:
        raise PeerError(
            ResponseCode.CONSUMER_NOT_ONLINE, f"no consumer of group {name} is connected"
        )
    return connection.answer(
        lambda: ConsumerConnection(
            connection_set=_infos(group.clients().values()),
            subscription_table=group.subscriptions.copy(),
            consume_type=group.consume_type,
            message_model=group.message_model,
            consume_from_where=group.consume_from_where,
        )
    )


@serves(RequestCode.GET_PRODUCER_CONNECTION_LIST)
def producer_connections(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> HandlerResult:
    """The connected producers of a group."""
    name = ProducerConnectionRequest.of(command).producer_group
    members = broker.clients.producers(name)
    if not members:
        raise PeerError(ResponseCode.SYSTEM_ERROR, f"no producer of group {name} is connected")
    return connection.answer(lambda: ProducerConnection(connection_set=_infos(members)))


@serves(RequestCode.GET_ALL_PRODUCER_INFO)
async def all_producers(
    broker: RequestContext, connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The connected producers of all groups."""
    behind_ms = wall_ms() - mono_ms()
    body = ProducerTable()
    for group, members in sorted(broker.clients.all_producers().items()):
        body.data[group] = [
            ProducerInfo(
                client_id=m.client_id,
                remote_ip=m.address,
                language=m.language or "OTHER",
                version=m.version,
                last_update_timestamp=m.last_seen_ms + behind_ms,
            )
            for m in members
        ]
        await connection.limits.iteration.pause()
    return await connection.answer_parts(body.encode_parts())


@serves(RequestCode.GET_CONSUME_STATS)
async def consume_stats(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """How far a group has consumed each queue."""
    header, iteration = ConsumeStatsRequest.of(command), connection.limits.iteration
    body = await _stats(broker, header.consumer_group, _topics_of(broker, header), iteration)
    standard = command.reads_quoted_queue_keys
    return await connection.answer_parts(body.encode_parts(standard=standard))


@serves(RequestCode.GET_BROKER_CONSUME_STATS)
async def broker_consume_stats(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """How far every group has consumed each topic; with `is_order` only ordered topics."""
    only_ordered = BrokerConsumeStatsRequest.of(command).is_order
    topics, iteration = broker.metadata.topics, connection.limits.iteration
    standard = command.reads_quoted_queue_keys
    body = BrokerConsumeStats(broker_addr=broker.config.address)
    rows: list[Any] = body.consume_stats_list
    for group in sorted(broker.metadata.groups):
        found: list[msgspec.Raw] = []
        for name in sorted(broker.metadata.offsets_of(group)):
            if name not in topics or (only_ordered and not topics[name].order):
                continue
            stats = await _stats(broker, group, [name], iteration, all_queues=True)
            if stats.offset_table:
                # Encoded at once: a million small objects would take much memory.
                found.append(
                    msgspec.Raw(await iteration.join(stats.encode_parts(standard=standard)))
                )
            for offsets in stats.offset_table.values():
                body.total_diff += offsets.lag
                body.total_inflight_diff += offsets.pull_offset - offsets.consumer_offset
        rows.append({group: found})
        await iteration.pause()
    return await connection.answer_parts(body.encode_parts(standard=standard))


async def _stats(
    broker: RequestContext,
    group: str,
    names: Iterable[str],
    iteration: IterationLimit,
    *,
    all_queues: bool = False,
) -> ConsumeStats:
    """The progress of a group in topics, without those that it no longer subscribes.

    `all_queues` includes the queues that are open for writing only.
    """
    body = ConsumeStats()
    for name in names:
        topic = broker.metadata.topics.get(name)
        if topic is None or _is_unsubscribed(broker, group, name):
            continue
        count = max(topic.read_queue_nums, topic.write_queue_nums if all_queues else 0)
        for queue_id in range(count):
            queue = MessageQueue(
                topic=name, broker_name=broker.config.broker_name, queue_id=queue_id
            )
            body.offset_table[queue] = await _progress(broker, group, queue)
            await iteration.pause()
        body.consume_tps += broker.stats.group_gets.per_second(f"{name}@{group}")
    return body


@serves(RequestCode.QUERY_TOPIC_CONSUME_BY_WHO)
def consumed_by(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> HandlerResult:
    """The groups that subscribe a topic or have offsets in it."""
    topic = TopicRequest.of(command).topic
    rules.refuse_internal(topic)
    clients, metadata = broker.clients, broker.metadata
    names = {*clients.groups_of_topic(topic), *metadata.groups_with_offsets(topic)}
    return connection.answer(lambda: GroupList(group_list=sorted(names)))


def _infos(members: Iterable[Member]) -> list[ConnectionInfo]:
    return [
        ConnectionInfo(
            client_id=m.client_id,
            client_addr=m.address,
            language=m.language or "OTHER",
            version=m.version,
        )
        for m in members
    ]


def _topics_of(broker: RequestContext, header: ConsumeStatsRequest) -> list[str]:
    if header.topic:
        return [header.topic]
    if header.topic_list:
        return [name for name in header.topic_list.split(";") if name]
    read = broker.metadata.offsets_of(header.consumer_group)
    retries = {rules.pop_retry_topic(header.consumer_group, name) for name in read}
    return sorted(retries.union(read))


def _is_unsubscribed(broker: RequestContext, group: str, topic: str) -> bool:
    """Whether the group has connected consumers and none subscribes the topic."""
    known = broker.clients.consumer_group(group)
    if known is None or not known.subscriptions or topic in known.subscriptions:
        return False
    # A consumer that pops a topic also gets what waits for a retry.
    return all(rules.pop_retry_topic(group, name) != topic for name in known.subscriptions)


async def _progress(broker: RequestContext, group: str, queue: MessageQueue) -> OffsetWrapper:
    consumed = broker.node.query_offset(group, queue.topic, queue.queue_id) or 0
    pulled = broker.clients.pull_offset(group, queue.topic, queue.queue_id)
    stored_ms = None
    if consumed > 0:
        stored_ms = await broker.reader.store_time_at(queue.topic, queue.queue_id, consumed - 1)
    return OffsetWrapper(
        broker_offset=broker.reader.max_offset(queue.topic, queue.queue_id),
        consumer_offset=consumed,
        pull_offset=max(consumed, pulled),
        last_timestamp=stored_ms or 0,
    )
