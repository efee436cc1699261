"""Collects the state of the cluster, on which the tools decide."""

from collections.abc import Iterable
from dataclasses import replace

from ledgermq.base.errors import PeerError
from ledgermq.client.admin.brokers import broker_config, delay_offsets, runtime_stats, timer_counts
from ledgermq.client.admin.connections import connected_consumers, is_broadcasting, is_orderly
from ledgermq.client.admin.failover import NoLeaderError
from ledgermq.client.admin.groups import (
    group_table,
    groups_of,
    progress_at,
    progress_of_all,
    stored_offsets,
)
from ledgermq.client.admin.name_servers import (
    ORDER_NAMESPACE,
    Problems,
    cluster_infos,
    get_values,
    name_server_configs,
)
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import (
    first_offset,
    next_offset,
    queue_offsets,
    system_topics,
    topic_table,
)
from ledgermq.client.admin.users import list_users
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.registration import RETIRED_PREFIX, retired_topic
from ledgermq.remoting.headers.broker import RuntimeInfoRequest
from ledgermq.remoting.names import (
    DLQ_PREFIX,
    HALF_TOPIC,
    LEADER_ID,
    PERM_WRITE,
    RETRY_PREFIX,
    SCHEDULE_TOPIC,
    SELF_TEST_TOPIC,
    TRANSACTION_GROUP,
    is_broker_group,
)
from ledgermq.remoting.response_codes import ResponseCode

from .facts import Broker, Cluster, Members
from .remaining import Remaining, behind, implied_readers, needs_reader
from .uncounted import uncounted

_WITHOUT_USERS = (ResponseCode.REQUEST_CODE_NOT_SUPPORTED, ResponseCode.SYSTEM_ERROR)
_OF_GROUPS = (RETRY_PREFIX, DLQ_PREFIX)


async def read_cluster(session: Session, *, own: bool = False) -> Cluster:
    """Query the name servers and the brokers of one side, Java's or ledgermq's own.

    Raises:
        AdminError: a server does not respond or returns an error, or that side has no broker.
    """
    name_servers = _of_all(*await name_server_configs(session))
    brokers = tuple(await brokers_of_side(session, own=own))
    # Consumers are found through one name server; ledgermq's does not know the Java brokers.
    infos, names = _of_all(*await cluster_infos(session)), {broker.name for broker in brokers}
    session.ask_first(max(infos, key=lambda a: len(names.intersection(infos[a].broker_addr_table))))
    groups = {name for broker in brokers for name in broker.groups}
    members = {name: await _members(session, name) for name in sorted(groups)}
    return Cluster(
        name_servers,
        brokers,
        {name: known for name, known in members.items() if known},
        await order_values(session),
    )


def _of_all[T](result: T, problems: Problems) -> T:
    """Return the result of an operation if every name server has responded."""
    if problems:
        raise AdminError(
            "; ".join(f"the name server {address}: {e}" for address, e in problems.items()),
            "Start it, or correct -n",
        )
    return result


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
            for address, info in _of_all(*await cluster_infos(session)).items()
        )
        raise AdminError(
            f"the cluster has no {'broker of ledgermq' if own else 'Java broker'}: {listed}",
            "Name the name servers of both sides in -n, and start the missing brokers",
        )
    return found


async def leading_brokers(session: Session) -> list[Broker]:
    """Return all leaders and masters, with their runtime statistics only.

    Raises:
        AdminError: a broker has no leader or master, or does not respond.
    """
    # Ask every name server: ledgermq's does not know the Java brokers.
    infos = reversed(_of_all(*await cluster_infos(session)).values())
    table = {name: broker for info in infos for name, broker in info.broker_addr_table.items()}
    missing = [name for name, broker in table.items() if not broker.leader]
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
                status=await runtime_stats(session, address),
            )
        )
    return found


async def with_config(session: Session, broker: Broker) -> Broker:
    """Add a broker's configuration."""
    return replace(broker, config=await broker_config(session, broker.address))


async def with_details(session: Session, broker: Broker) -> Broker:
    """Add a broker's configuration, topics, consumer groups and backlog."""
    address = broker.address
    system = {*await system_topics(session, address), broker.cluster, broker.name}
    topics = await topic_table(session, address)
    groups = await group_table(session, address)
    broker = await with_config(session, broker)
    return replace(
        broker,
        topics={
            topic: found
            for topic, found in sorted(topics.topic_config_table.items())
            if topic not in system and not topic.startswith((*_OF_GROUPS, RETIRED_PREFIX))
        },
        static_topics=frozenset(topics.topic_queue_mapping_detail_map or ()),
        groups={
            group: found for group, found in sorted(groups.items()) if not is_broker_group(group)
        },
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
    """Return the backlog of each consumer group at a broker.

    The backlog includes the group's retries. With `topic`, only that topic is counted.
    """
    stats = await progress_of_all(session, address)
    # Java's 317 covers the write queues of a topic, its 208 the read queues.
    settings = (await topic_table(session, address)).topic_config_table
    narrowed = {name for name, t in settings.items() if t.write_queue_nums < t.read_queue_nums}
    found: dict[str, int] = {}
    for by_group in stats.consume_stats_list:
        for group, topics in by_group.items():
            if is_broker_group(group):
                continue
            rows = {queue: row for one in topics for queue, row in one.offset_table.items()}
            if narrowed and topics:
                readable = (await progress_at(session, address, group)).offset_table
                rows |= {queue: row for queue, row in readable.items() if queue.topic in narrowed}
            counts = [row.lag for queue, row in rows.items() if topic in (None, queue.topic)]
            found[group] = found.get(group, 0) + sum(counts)
    return found


async def remaining(session: Session, broker: Broker) -> Remaining:
    """Return what a broker must still deliver."""
    address = broker.address
    known = await runtime_stats(session, address, RuntimeInfoRequest(read_delayed=True))
    stored = known.stored.total
    if broker.is_own:
        if not known.is_active:  # it would report nothing as undelivered
            raise NoLeaderError(f"{address} no longer leads {broker.name}", "Repeat the command")
        left = await _own_backlog(session, await with_details(session, broker))
        return replace(left, stored=stored, undelivered=known.undelivered)
    groups = await unread(session, address)
    broker = await with_config(session, replace(broker, status=known))
    delivered = await delay_offsets(session, address)
    checked = (await progress_at(session, address, TRANSACTION_GROUP)).offset_table
    # Java creates the topic of half messages only at its first check, so `_ends` may miss them.
    half = (session, address, HALF_TOPIC, 0)
    return Remaining(
        groups,
        stored,
        delayed=behind(
            await _ends(session, address, SCHEDULE_TOPIC),
            {level - 1: offset for level, offset in delivered.items()},
        ),
        transactions=behind(
            {0: (await first_offset(*half), await next_offset(*half))},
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
    known = [(t, g) for t in counts for g in await groups_of(session, t) if not is_broker_group(g)]
    readers = implied_readers(topics, broker.groups, known)
    offsets = await stored_offsets(session, broker.address)
    backlogs: dict[str, dict[str, int]] = {}
    for topic, group in sorted(readers):
        if count := behind(bounds[topic], offsets.get((topic, group), {})):
            backlogs.setdefault(group, {})[topic] = count
    read = {topic for topic, _ in readers}
    return Remaining(
        {g: sum(n.values()) for g, n in backlogs.items() if not await is_broadcasting(session, g)},
        stored=0,
        topics={group: list(found) for group, found in backlogs.items()},
        without_reader={t: n for t, n in counts.items() if t not in read and needs_reader(t)},
    )


async def _timers(session: Session, broker: Broker) -> int:
    """The number of timer messages and unacknowledged pops of RocketMQ 5."""
    if not broker.is_on("timerWheelEnable"):
        return 0
    counts = await timer_counts(session, broker.address)
    # They omit the messages that the timer has not read from its topic yet.
    counts.append(broker.status.timers_unread)
    # A count can be negative after a crash; it must not cancel that of another topic.
    return sum(count for count in counts if count > 0)


async def _ends(session: Session, address: str, topic: str) -> dict[int, tuple[int, int]]:
    """The first and the next offset of each queue; nothing if there is no such topic."""
    table = await queue_offsets(session, address, topic, missing_ok=True)
    return {queue.queue_id: (o.min_offset, o.max_offset) for queue, o in table.items()}


async def order_values(session: Session) -> dict[str, str]:
    """Return the queues of ordered topics at the name server that responds first."""
    return _of_all(*await get_values(session, ORDER_NAMESPACE))


async def _members(session: Session, group: str) -> Members | None:
    if not (known := await connected_consumers(session, group)):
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
        if (orderly := await is_orderly(session, group, client_id)) is not None:
            return orderly
    return False
