"""Operations on topics: their settings, and the offsets of their queues."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import TypeGuard

from ledgermq.base.tasks import gather
from ledgermq.client.errors import AdminError, BrokerRefused
from ledgermq.remoting.bodies.registration import (
    RESERVE_TIME_IN_EFFECT,
    TopicConfig,
    TopicConfigList,
    TopicConfigSerializeWrapper,
)
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset, TopicStatsTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.offset import OffsetResponse, QueueOffsetRequest, SearchOffsetRequest
from ledgermq.remoting.headers.topic import (
    CreateTopicListRequest,
    CreateTopicRequest,
    DeleteTopicInNamesrvRequest,
    DeleteTopicRequest,
    TopicRequest,
)
from ledgermq.remoting.names import DEFAULT_TOPIC

from .session import Session, TopicMissingError, Unreachable, in_turn, readable_address


class TopicTable(TopicConfigSerializeWrapper):
    """Response to GET_ALL_TOPIC_CONFIG, with RocketMQ 5's static topics, which ledgermq lacks."""

    topic_queue_mapping_detail_map: dict[str, object] | None = None


def additions(attributes: Mapping[str, str]) -> list[str]:
    """Return the changes that give a topic these attributes."""
    return [f"+{name.lstrip('+')}={value}" for name, value in attributes.items()]


async def topic_table(session: Session, address: str) -> TopicTable:
    """Return all topics of a broker."""
    return await session.read(address, RequestCode.GET_ALL_TOPIC_CONFIG, TopicTable)


async def system_topics(session: Session, address: str) -> set[str]:
    """Return the topics that a broker manages itself."""
    code = RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_BROKER
    return set((await session.read(address, code, TopicList)).topic_list)


async def topic_config(session: Session, address: str, topic: str) -> TopicConfig | None:
    """Return a topic's settings at one broker; None if it does not have the topic.

    RocketMQ 4 only lists all topics, which needs more rights than reading one.
    """
    code, header = RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic)
    accept = {ResponseCode.TOPIC_NOT_EXIST, ResponseCode.REQUEST_CODE_NOT_SUPPORTED}
    found = await session.call_broker(address, code, header, accept=accept)
    if found.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED:
        return (await topic_table(session, address)).topic_config_table.get(topic)
    return TopicConfig.decode(found.body) if found.code == ResponseCode.SUCCESS else None


async def existing_topic(session: Session, address: str, topic: str) -> TopicConfig:
    """Like `topic_config`, but raise AdminError if the broker does not have the topic."""
    if found := await topic_config(session, address, topic):
        return found
    raise AdminError(f"{address} has no topic {topic}", "List topics: mqadmin topicList")


async def topic_configs(session: Session, topic: str) -> dict[str, TopicConfig]:
    """Return a topic's settings by broker name.

    Raises:
        AdminError: no broker has the topic.
    """
    if found := await session.at_leaders(partial(topic_config, topic=topic)):
        return found
    raise AdminError(f"no broker has the topic {topic}", "It may have been deleted")


async def reserve_hours_in_effect(session: Session, address: str, topic: str) -> str | None:
    """Return the `reserve.time` by which a broker of ledgermq removes a topic's messages."""
    code, header = RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic)
    return (await session.call_broker(address, code, header)).field(RESERVE_TIME_IN_EFFECT)


async def put_topic(
    session: Session,
    address: str,
    settings: TopicConfig,
    changes: Iterable[str] = (),
    layout: str | None = None,
    *,
    force: bool = False,
) -> None:
    """Create or update a topic at one broker.

    Args:
        address: the address of a leader.
        settings: their attributes and layout are not sent.
        changes: changes of attributes, each "+name=value" or "-name".
        layout: the `layout_text` of all broker groups that get the topic.
        force: remove read queues although they store messages.
    """
    header = CreateTopicRequest(
        topic=settings.topic_name,
        default_topic=DEFAULT_TOPIC,
        read_queue_nums=settings.read_queue_nums,
        write_queue_nums=settings.write_queue_nums,
        perm=settings.perm,
        topic_filter_type=settings.topic_filter_type,
        topic_sys_flag=settings.topic_sys_flag,
        order=settings.order,
        attributes=",".join(changes) or None,
        force=force or None,
        layout=layout or None,
    )
    await session.call_broker(address, RequestCode.UPDATE_AND_CREATE_TOPIC, header)


async def put_topics(
    session: Session, address: str, topics: TopicConfigList, *, force: bool = False
) -> None:
    """Create or update several topics at one broker; for `force` see `put_topic`."""
    code, header = (
        RequestCode.UPDATE_AND_CREATE_TOPIC_LIST,
        CreateTopicListRequest(force=force or None),
    )
    await session.call_broker(address, code, header, body=topics.encode())


async def mark_topic_read(session: Session, topic: str) -> None:
    """Tell each leader of a topic that the topic waits for no first consumer group."""
    code, header = RequestCode.MARK_TOPIC_READ, TopicRequest(topic=topic)
    await in_turn(
        await session.leaders_of(topic), lambda _, at: session.call_broker(at, code, header)
    )


async def delete_topic(
    session: Session,
    topic: str,
    cluster: str,
    leaders: Mapping[str, str],
    deleted_from: Callable[[str], None] = lambda _where: None,
    counted: Mapping[str, int] | None = None,
) -> None:
    """Delete a topic at the leaders of a cluster, then at every name server.

    Args:
        topic: its name.
        cluster: the cluster's name.
        leaders: see `leaders`.
        deleted_from: called after each of the two steps.
        counted: by broker name, the sum of the queues' end offsets; a broker with more refuses.

    Raises:
        AdminError: it was not deleted everywhere, or one of its broker groups is down.
    """
    with suppress(TopicMissingError, BrokerRefused):
        if absent := sorted((await session.route(topic)).lmq_absent or ()):
            raise AdminError(
                f"{', '.join(absent)} is down, and would return with the topic {topic};"
                " nothing was deleted",
                f"Start it. If it is gone for good: mqadmin retireGroup -b {absent[0]} --lost",
            )

    async def delete(name: str, address: str) -> None:
        stored = None if counted is None else counted.get(name, 0)
        header = DeleteTopicRequest(topic=topic, lmq_stored=stored)
        await session.call_broker(address, RequestCode.DELETE_TOPIC_IN_BROKER, header)

    try:
        await in_turn(leaders, delete)
        deleted_from(f"cluster [{cluster}]")
        header = DeleteTopicInNamesrvRequest(topic=topic, cluster_name=cluster)
        await session.update_name_servers(RequestCode.DELETE_TOPIC_IN_NAMESRV, header)
        deleted_from("NameServer")
    except AdminError as e:
        raise AdminError(
            f"topic {topic} was not deleted everywhere: {e.problem}", e.next_step
        ) from e


async def queue_offsets(
    session: Session, address: str, topic: str, *, missing_ok: bool = False
) -> dict[MessageQueue, TopicOffset]:
    """Return the first and next offset of a topic's queues at one broker."""
    absent = [ResponseCode.TOPIC_NOT_EXIST] if missing_ok else []
    code, header = RequestCode.GET_TOPIC_STATS_INFO, TopicRequest(topic=topic)
    found = await session.find(address, code, TopicStatsTable, header, *absent)
    return found.offset_table if found else {}


async def queue_ends(session: Session, address: str, topic: str) -> list[int]:
    """Return the next offset of each queue of a topic at one broker, if it has the topic."""
    offsets = await queue_offsets(session, address, topic, missing_ok=True)
    return [queue.max_offset for _, queue in sorted(offsets.items())]


async def topic_offsets(
    session: Session, topic: str, on_silent: Callable[[AdminError], None] | None = None
) -> dict[MessageQueue, TopicOffset]:
    """Return the first and next offset of each queue of a topic.

    Args:
        topic: its name.
        on_silent: called for each broker that does not answer, if another one does.

    Raises:
        AdminError: no broker answers, or one does not and there is no `on_silent`.
    """
    addresses = filter(None, map(readable_address, (await session.route(topic)).broker_datas))
    results = await gather(
        *(queue_offsets(session, address, topic) for address in addresses),
        return_exceptions=on_silent is not None,
    )
    offsets: dict[MessageQueue, TopicOffset] = {}
    are_all_silent = all(isinstance(result, BaseException) for result in results)
    for result in results:
        if isinstance(result, dict):
            offsets |= result
        elif on_silent is None or are_all_silent or not _is_silence(result):
            raise result
        else:
            on_silent(result)
    return offsets


def _is_silence(error: BaseException) -> TypeGuard[AdminError]:
    return isinstance(error, AdminError) and isinstance(error.__cause__, Unreachable)


async def first_offset(session: Session, address: str, topic: str, queue_id: int) -> int:
    """Return the offset of the oldest message of a queue."""
    header = QueueOffsetRequest(topic=topic, queue_id=queue_id)
    return await _offset(session, address, RequestCode.GET_MIN_OFFSET, header)


async def next_offset(session: Session, address: str, topic: str, queue_id: int) -> int:
    """Return the offset that the next message of a queue will get."""
    header = QueueOffsetRequest(topic=topic, queue_id=queue_id)
    return await _offset(session, address, RequestCode.GET_MAX_OFFSET, header)


async def offset_at(
    session: Session, address: str, topic: str, queue_id: int, timestamp_ms: int
) -> int:
    """Return the first offset that was stored at a time, in ms since 1970, or later."""
    header = SearchOffsetRequest(topic=topic, queue_id=queue_id, timestamp=timestamp_ms)
    return await _offset(session, address, RequestCode.SEARCH_OFFSET_BY_TIMESTAMP, header)


async def _offset(session: Session, address: str, code: int, header: Header) -> int:
    return OffsetResponse.from_ext((await session.call_broker(address, code, header)).ext).offset
