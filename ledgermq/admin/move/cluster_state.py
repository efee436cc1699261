# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""Collects the state of the cluster, on which the moves are decided."""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from ledgermq.admin.commands.broker import properties
from ledgermq.admin.commands.connections import consumers_of
from ledgermq.admin.commands.group_progress import running_info
from ledgermq.admin.commands.topic_change import ORDER_NAMESPACE
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.client.admin.admin import is_own_group
from ledgermq.client.admin.group_queries import groups_of, is_broadcasting
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.users import list_users
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    DelayOffsetTable,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import RETIRED_PREFIX, retired_topic
from ledgermq.remoting.bodies.route import UNDELIVERED, ClusterInfo, KVTable, TopicList
from ledgermq.remoting.bodies.stats import (
    BrokerConsumeStats,
    ConsumeStats,
    MessageQueue,
    OffsetWrapper,
    TopicStatsTable,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.broker import RuntimeInfoRequest
from ledgermq.remoting.headers.namesrv import KVNamespaceRequest
from ledgermq.remoting.headers.offset import OffsetResponse, QueueOffsetRequest
from ledgermq.remoting.headers.query import BrokerConsumeStatsRequest, ConsumeStatsRequest
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import (
    DLQ_PREFIX,
    HALF_TOPIC,
    LEADER_ID,
    PERM_WRITE,
    RETRY_PREFIX,
    SCHEDULE_TOPIC,
    SELF_TEST_TOPIC,
    TRANSACTION_GROUP,
)

from .facts import Broker, Cluster, Members, TopicTable
from .failover import NoLeaderError
from .remaining import Remaining, behind, implied_readers, needs_reader
from .uncounted import uncounted

# Request of RocketMQ 5 for the number of timer messages of each topic.
_TIMER_METRICS = 61
_WITHOUT_USERS = (ResponseCode.REQUEST_CODE_NOT_SUPPORTED, ResponseCode.SYSTEM_ERROR)
_OF_GROUPS = (RETRY_PREFIX, DLQ_PREFIX)


class _TimerCount(Body):
    """Number of timer messages of a topic."""

    count: int = 0


class _Timers(Body):
    """Response to request 61, the timer's metrics."""

    timing_count: dict[str, _TimerCount] = {}


async def read_cluster(session: Session, *, own: bool = False) -> Cluster:
    """Query the name servers and the brokers of one side, Java's or ledgermq's own.

    Raises:
        AdminError: a server does not respond or returns an error, or that side has no broker.
    """
    responses, problems = await session.ask_name_servers(RequestCode.GET_NAMESRV_CONFIG)
    _require_responses(problems)
    name_servers = {address: properties(a.body, address) for address, a in responses.items()}
    brokers = tuple(await brokers_of_side(session, own=own))
    groups = {name for broker in brokers for name in broker.groups}
    members = {name: await _members(session, name) for name in sorted(groups)}
    return Cluster(
        name_servers,
        brokers,
        {name: known for name, known in members.items() if known},
        await order_values(session),
    )


def _require_responses(problems: Mapping[str, LedgerMQError]) -> None:
    if problems:
        raise AdminError(
            "; ".join(f"the name server {address}: {e}" for address, e in problems.items()),
            "Start it, or correct -n",
        )


async def brokers_of_side(session: Session, *, own: bool) -> list[Broker]:
    """Return ledgermq's brokers if `own`, else Java's, with details but without consumers.

    Raises:
        AdminError: that side has no broker; see also `leading_brokers`.
    """
    return [await with_details(session, broker) for broker in await _found(session, own=own)]


async def all_brokers(session: Session) -> list[Broker]:
    """Like `brokers_of_side`, for both sides."""
    return [await with_details(session, broker) for broker in await leading_brokers(session)]


async def closed_brokers(session: Session) -> set[str]:
    """Return the names of the brokers that have no write permission in the routes."""
    route = await session.route(SELF_TEST_TOPIC)
    return {queues.broker_name for queues in route.queue_datas if not queues.perm & PERM_WRITE}


async def _found(session: Session, *, own: bool) -> list[Broker]:
    found = [broker for broker in await leading_brokers(session) if broker.is_own == own]
    if not found:
        listed = "; ".join(
            f"{address} lists {', '.join(sorted(info.broker_addr_table)) or 'no broker'}"
            for address, info in (await _cluster_infos(session)).items()
        )
        raise AdminError(
            f"the cluster has no {'broker of ledgermq' if own else 'Java broker'}: {listed}",
            "Name the name servers of both sides in -n, and start the missing brokers",
        )
    return found


async def _cluster_infos(session: Session) -> dict[str, ClusterInfo]:
    """Return the brokers of every name server: ledgermq's does not know the Java brokers."""
    responses, problems = await session.ask_name_servers(RequestCode.GET_BROKER_CLUSTER_INFO)
    _require_responses(problems)
    return {address: ClusterInfo.decode(response.body) for address, response in responses.items()}


async def leading_brokers(session: Session) -> list[Broker]:
    """Return all leaders and masters, with their runtime statistics (request 28) only.

    Raises:
        AdminError: a broker has no leader or master, or does not respond.
    """
    infos = reversed((await _cluster_infos(session)).values())
    table = {name: broker for info in infos for name, broker in info.broker_addr_table.items()}
    missing = [name for name, broker in table.items() if LEADER_ID not in broker.broker_addrs]
    if missing:
        raise NoLeaderError(
            f"no leader or master: {', '.join(sorted(missing))}",
            f"Start it, then check: mqadmin clusterList -n {session.name_server}",
        )
    found = []
    for name, broker in sorted(table.items()):
        address = broker.broker_addrs[LEADER_ID]
        others = tuple(a for a in broker.broker_addrs.values() if a != address)
        found.append(
            Broker(
                name,
                broker.cluster,
                address,
                followers=others,
                stats=await runtime_stats(session, address),
            )
        )
    return found


async def runtime_stats(
    session: Session, address: str, header: RuntimeInfoRequest | None = None
) -> dict[str, str]:
    """Return the runtime information of a broker (request 28)."""
    response = await session.call_broker(address, RequestCode.GET_BROKER_RUNTIME_INFO, header)
    return KVTable.decode(response.body).table


async def with_config(session: Session, broker: Broker) -> Broker:
    """Add a broker's configuration (request 26)."""
    response = await session.call_broker(broker.address, RequestCode.GET_BROKER_CONFIG)
    return replace(broker, config=properties(response.body, broker.address))


async def topic_table(session: Session, address: str) -> TopicTable:
    """Return all topics of a broker (request 21)."""
    response = await session.call_broker(address, RequestCode.GET_ALL_TOPIC_CONFIG)
    return TopicTable.decode(response.body)


async def system_topics(session: Session, address: str) -> set[str]:
    """Return the topics that a broker manages itself (request 305)."""
    response = await session.call_broker(address, RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_BROKER)
    return set(TopicList.decode(response.body).topic_list)


async def with_details(session: Session, broker: Broker) -> Broker:
    """Add a broker's configuration, topics, consumer groups and backlog."""
    address = broker.address
    system = {*await system_topics(session, address), broker.cluster, broker.name}
    topics = await topic_table(session, address)
    response = await session.call_broker(address, RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG)
    groups = SubscriptionGroupTable.decode(response.body).subscription_group_table
    broker = await with_config(session, broker)
    return replace(
        broker,
        topics={
            topic: found
            for topic, found in sorted(topics.topic_config_table.items())
            if topic not in system and not topic.startswith((*_OF_GROUPS, RETIRED_PREFIX))
        },
        static_topics=frozenset(topics.topic_queue_mapping_detail_map or ()),
        groups={group: found for group, found in sorted(groups.items()) if is_own_group(group)},
        unread=await unread(session, address),
        users=await _user_names(session, broker),
        is_retired=retired_topic(broker.name) in topics.topic_config_table,
    )


async def _user_names(session: Session, broker: Broker) -> tuple[str, ...]:
    try:
        return tuple(user.username for user in await list_users(session, broker.address))
    except AdminError as e:
        # Brokers before 5.3 do not know the request; later ones fail without a metadata provider.
        has_none = isinstance(e.__cause__, PeerError) and e.__cause__.code in _WITHOUT_USERS
        if has_none and not broker.is_on("authenticationEnabled"):
            return ()
        raise


async def unread(session: Session, address: str, topic: str | None = None) -> dict[str, int]:
    """Return the backlog of each consumer group at a broker (requests 21, 208, 317).

    The backlog includes the group's retries. With `topic`, only that topic is counted.
    """
    header = BrokerConsumeStatsRequest(is_order=False)
    response = await session.call_broker(address, RequestCode.GET_BROKER_CONSUME_STATS, header)
    # Java's 317 covers the write queues of a topic, its 208 the read queues.
    settings = (await topic_table(session, address)).topic_config_table
    narrowed = {name for name, t in settings.items() if t.write_queue_nums < t.read_queue_nums}
    found: dict[str, int] = {}
    for by_group in BrokerConsumeStats.decode(response.body).consume_stats_list:
        for group, topics in by_group.items():
            if not is_own_group(group):
                continue
            rows = {queue: row for one in topics for queue, row in one.offset_table.items()}
            if narrowed and topics:
                readable = await _progress(session, address, group)
                rows |= {queue: row for queue, row in readable.items() if queue.topic in narrowed}
            counts = [row.lag for queue, row in rows.items() if topic in (None, queue.topic)]
            found[group] = found.get(group, 0) + sum(counts)
    return found


async def _progress(
    session: Session, address: str, group: str, topic: str | None = None
) -> dict[MessageQueue, OffsetWrapper]:
    """The offsets of a group in the read queues of one topic, or of all its topics (208)."""
    header = ConsumeStatsRequest(consumer_group=group, topic=topic)
    response = await session.call_broker(address, RequestCode.GET_CONSUME_STATS, header)
    return ConsumeStats.decode(response.body).offset_table


async def remaining(session: Session, broker: Broker) -> Remaining:
    """Return what a broker must still deliver."""
    address = broker.address
    known = await runtime_stats(session, address, RuntimeInfoRequest(read_delayed=True))
    stored = known.get("msgPutTotalTodayNow", "")
    if broker.is_own:
        if known.get("brokerActive") == "false":  # it would report nothing as undelivered
            raise NoLeaderError(f"{address} no longer leads {broker.name}", "Repeat the command")
        left = await _own_backlog(session, await with_details(session, broker))
        return replace(left, stored=stored, undelivered=known.get(UNDELIVERED, ""))
    groups = await unread(session, address)
    broker = await with_config(session, replace(broker, stats=known))
    response = await session.call_broker(address, RequestCode.GET_ALL_DELAY_OFFSET)
    delivered = DelayOffsetTable.decode(response.body).offset_table
    checked = await _progress(session, address, TRANSACTION_GROUP)
    return Remaining(
        groups,
        stored,
        delayed=behind(
            await _ends(session, address, SCHEDULE_TOPIC),
            {level - 1: offset for level, offset in delivered.items()},
        ),
        transactions=behind(
            {0: await _half_ends(session, address)},
            {q.queue_id: o.consumer_offset for q, o in checked.items() if q.topic == HALF_TOPIC},
        ),
        timers=await _timers(session, broker),
        uncounted=uncounted(broker),
    )


async def _own_backlog(session: Session, broker: Broker) -> Remaining:
    """Count from the offsets: 317 omits some groups, and the topics that they do not read now."""
    table = (await topic_table(session, broker.address)).topic_config_table
    topics = {n: t for n, t in table.items() if n in broker.topics or n.startswith(_OF_GROUPS)}
    bounds = {topic: await _ends(session, broker.address, topic) for topic in topics}
    counts = {topic: count for topic, ends in bounds.items() if (count := behind(ends, {}))}
    known = [(t, g) for t in counts for g in await groups_of(session, t) if is_own_group(g)]
    readers = implied_readers(topics, broker.groups, known)
    offsets = await stored_offsets(session, broker.address)
    backlogs: dict[str, dict[str, int]] = {}
    for topic, group in sorted(readers):
        if count := behind(bounds[topic], offsets.get((topic, group), {})):
            backlogs.setdefault(group, {})[topic] = count
    read = {topic for topic, _ in readers}
    return Remaining(
        {g: sum(n.values()) for g, n in backlogs.items() if not await is_broadcasting(session, g)},
        stored="",
        topics={group: list(found) for group, found in backlogs.items()},
        without_reader={t: n for t, n in counts.items() if t not in read and needs_reader(t)},
    )


async def stored_offsets(session: Session, address: str) -> dict[tuple[str, str], dict[int, int]]:
    """Return (topic, consumer group) -> queue id -> offset at a broker (request 43)."""
    response = await session.call_broker(address, RequestCode.GET_ALL_CONSUMER_OFFSET)
    return _by_reader(response.body)


def _by_reader(body: bytes) -> dict[tuple[str, str], dict[int, int]]:
    table = ConsumerOffsetTable.decode(body).offset_table
    return {name.partition("@")[::2]: offsets for name, offsets in table.items()}


async def queue_ends(session: Session, address: str, topic: str) -> list[int]:
    """Return the next offset of each queue of a topic (request 202)."""
    return [end for _, (_, end) in sorted((await _ends(session, address, topic)).items())]


async def _timers(session: Session, broker: Broker) -> int:
    """The number of timer messages and unacknowledged pops of RocketMQ 5 (request 61)."""
    if not broker.is_on("timerWheelEnable"):
        return 0
    response = await session.call_broker(broker.address, _TIMER_METRICS)
    counts = [one.count for one in _Timers.decode(response.body).timing_count.values()]
    # 61 omits the messages that the timer has not read from its topic yet.
    counts.append(int(broker.stats.get("timerOffsetBehind", "0")))
    # A count can be negative after a crash; it must not cancel that of another topic.
    return sum(count for count in counts if count > 0)


async def _ends(session: Session, address: str, topic: str) -> dict[int, tuple[int, int]]:
    """The first and the next offset of each queue; nothing if there is no such topic."""
    header, accept = TopicRequest(topic=topic), {ResponseCode.TOPIC_NOT_EXIST}
    code = RequestCode.GET_TOPIC_STATS_INFO
    response = await session.call_broker(address, code, header, accept=accept)
    table = TopicStatsTable.decode(response.body).offset_table
    return {queue.queue_id: (o.min_offset, o.max_offset) for queue, o in table.items()}


async def _half_ends(session: Session, address: str) -> tuple[int, int]:
    """The first and the next offset of half messages (requests 31, 30).

    Request 202 cannot be used: Java creates the topic of half messages only with its first
    transaction check.
    """
    header = QueueOffsetRequest(topic=HALF_TOPIC, queue_id=0)
    first, end = [
        OffsetResponse.from_ext((await session.call_broker(address, code, header)).ext).offset
        for code in (RequestCode.GET_MIN_OFFSET, RequestCode.GET_MAX_OFFSET)
    ]
    return first, end


async def order_values(session: Session) -> dict[str, str]:
    """Return the queues of ordered topics at the name server that responds first (request 219)."""
    header = KVNamespaceRequest(namespace=ORDER_NAMESPACE)
    responses, problems = await session.ask_name_servers(
        RequestCode.GET_KVLIST_BY_NAMESPACE, header
    )
    _require_responses(
        {
            address: e
            for address, e in problems.items()
            if not (isinstance(e, PeerError) and e.code == ResponseCode.QUERY_NOT_FOUND)
        }
    )
    return KVTable.decode(next(iter(responses.values())).body).table if responses else {}


async def _members(session: Session, group: str) -> Members | None:
    try:
        known = await consumers_of(session, group)
    except AdminError as e:
        if e.__cause__ is not None:  # a broker failed, so the group may have orderly members
            raise
        return None
    ids = [client.client_id for client in known.connection_set]
    return Members(
        len(ids),
        broadcasting=known.message_model == "BROADCASTING",
        orderly=await _is_orderly(session, group, ids),
        topics=frozenset(t for t in known.subscription_table if not t.startswith(_OF_GROUPS)),
    )


async def _is_orderly(session: Session, group: str, client_ids: Iterable[str]) -> bool:
    """Whether the first member that responds has an orderly listener."""
    for client_id in client_ids:
        try:
            info = await running_info(session, group, client_id)
        except AdminError:
            continue
        return info.properties.get("PROP_CONSUMEORDERLY") == "true"
    return False
