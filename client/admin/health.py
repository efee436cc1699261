"""Asks the leaders how consumer groups are doing, and stuck consumers for their stacks."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather, wait_up_to
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.health import (
    EVERY_GROUP,
    Cause,
    GroupReport,
    GroupReports,
    Kind,
    State,
)
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import GroupReportsRequest
from ledgermq.remoting.names import PERM_READ, RETRY_PREFIX
from ledgermq.remoting.shares import different_subscriptions, merged, wrong_shares

from .connections import connected_consumers, running_info
from .findings import GroupHealth, health_of
from .groups import groups_in_use
from .session import Session
from .stacks import handler_stack

# At most so many clients are asked for their stacks, and they have this time together.
_MAX_STACKS: Final = 20
_STACKS_S: Final = 3.0
# At brokers without reports, the members of a larger group are not compared.
_MAX_COMPARED: Final = 200
_OF_RETENTION: Final = Kind.HOLDS_DISK, Kind.REMOVED_MESSAGES, Kind.REMOVED_WHILE_IDLE


async def group_health(session: Session, group: str) -> GroupHealth:
    """Return one consumer group, with stacks."""
    return (await _with_details(session, group))[group]


async def health_of_all(session: Session) -> dict[str, GroupHealth]:
    """Return all consumer groups that are in use, sorted; the first stuck ones have stacks."""
    return await _with_details(session, EVERY_GROUP)


async def leader_reports(
    session: Session, group: str = EVERY_GROUP
) -> tuple[dict[str, GroupReport], bool]:
    """Return the combined reports, with one request to each leader; and whether all have some."""
    responses = await _responses(session, GroupReportsRequest(group=group))
    parts = defaultdict(list)
    for response in filter(None, responses):
        for name, report in response.groups.items():
            parts[name].append(report)
    reports = {name: combined(of_group) for name, of_group in parts.items()}
    is_complete = all(responses)
    if is_complete and group != EVERY_GROUP:
        reports.setdefault(group, GroupReport(state=State.WITHOUT_MEMBERS))
    brokers = (await session.cluster_info()).broker_addr_table.values()
    lacks_leader = not all(broker.leader for broker in brokers)
    return {n: _as_far_as_known(r, lacks_leader) for n, r in reports.items()}, is_complete


async def held_bytes(session: Session, group: str) -> int | None:
    """Return the size of the messages that a group holds; None unless all leaders know it."""
    responses = await _responses(session, GroupReportsRequest(group=group, measures=True))
    sizes = [one.held_bytes for one in responses if one and one.held_bytes is not None]
    return sum(sizes) if len(sizes) == len(responses) else None


async def _responses(session: Session, header: GroupReportsRequest) -> list[GroupReports | None]:
    async def ask(session: Session, address: str) -> tuple[GroupReports | None]:
        code, unsupported = RequestCode.GET_GROUP_REPORTS, ResponseCode.REQUEST_CODE_NOT_SUPPORTED
        return (await session.find(address, code, GroupReports, header, unsupported),)

    return [found for (found,) in (await session.at_leaders(ask)).values()]


def _as_far_as_known(report: GroupReport, lacks_leader: bool) -> GroupReport:
    """Return a harmless report as unknown if the group may have queues that no leader has seen."""
    is_harmless = report.state in (State.KEEPING_UP, State.WITHOUT_MEMBERS) and not report.causes
    is_partial = lacks_leader or report.absent_topics
    return replace(report, state=State.UNKNOWN) if is_harmless and is_partial else report


def combined(parts: Sequence[GroupReport]) -> GroupReport:
    """Return the report of a group from those of several leaders: the worst state, all causes."""
    if len(parts) == 1:
        return parts[0]
    topics = {topic for part in parts for topic in part.topics}
    if any(part.members for part in parts):
        parts = [part if part.members else _unconnected(part, topics) for part in parts]
    ranks = {state.value: rank for rank, state in enumerate(State)}
    state = min((part.state for part in parts), key=lambda state: ranks.get(state, 0))
    return GroupReport(
        state=state,
        members=max(part.members for part in parts),
        topics=sorted(topics),
        absent_topics=sorted(topics.intersection(*(part.absent_topics for part in parts))),
        lag=sum(part.lag for part in parts),
        lag_ms=max(part.lag_ms for part in parts),
        left_ms=max(part.left_ms for part in parts) if state == State.CATCHING_UP else 0,
        max_wait_ms=max(part.max_wait_ms for part in parts),
        causes=merged(cause for part in parts for cause in part.causes),
    )


def _unconnected(part: GroupReport, topics: set[str]) -> GroupReport:
    """Return the report of a leader without members: only the topics that they read stall."""
    detail = "no member is connected to this broker"
    causes = [
        replace(c, kind=Kind.UNREAD_QUEUE, detail=detail) if c.kind == Kind.NO_MEMBERS else c
        for c in part.causes
        if c.topic in topics or not c.topic
    ]
    # The members have dropped the other topics, which still hold messages.
    others = [c for c in part.causes if c.topic and c.topic not in topics]
    held = [c for c in others if c.kind in _OF_RETENTION]
    held += (
        Cause(kind=Kind.DROPPED_TOPIC, broker_name=c.broker_name, topic=c.topic, detail=detail)
        for c in others
        if c.kind == Kind.NO_MEMBERS and not c.topic.startswith(RETRY_PREFIX)
    )
    if not part.causes and part.lag_ms > part.max_wait_ms:  # no cause names their topic yet
        return replace(part, state=State.UNKNOWN)
    if not causes:
        return replace(part, state=State.KEEPING_UP, lag_ms=0, causes=held)
    return replace(part, state=State.STUCK, causes=causes + held)


async def _with_details(session: Session, group: str) -> dict[str, GroupHealth]:
    reports, is_complete = await leader_reports(session, group)
    if not is_complete:
        names = await groups_in_use(session) if group == EVERY_GROUP else [group]
        missing = [name for name in names if name not in reports]
        found = await gather(*map(partial(_from_members, session), missing))
        reports |= dict(zip(missing, found, strict=True))
    stacks = await _stacks(session, reports)
    return {name: health_of(name, reports[name], stacks.get(name, {})) for name in sorted(reports)}


async def _stacks(
    session: Session, reports: Mapping[str, GroupReport]
) -> dict[str, dict[int, str]]:
    """Return the stacks of blocking messages, by group and position of the cause.

    Only the causes in the final reports get one, because taking a stack pauses a JVM.
    """
    stacks: dict[str, dict[int, str]] = defaultdict(dict)

    async def ask(group: str, position: int, cause: Cause) -> None:
        with suppress(LedgerMQError):
            info = await running_info(session, group, cause.clients[0], jstack=True)
            stacks[group][position] = handler_stack(info, group, cause)

    blocked = (
        (group, position, cause)
        for group in sorted(reports)
        for position, cause in enumerate(reports[group].causes)
        if cause.kind == Kind.BLOCKING_MESSAGE and cause.clients
    )
    await wait_up_to(_STACKS_S, gather(*(ask(*b) for b in islice(blocked, _MAX_STACKS))))
    return stacks


async def _from_members(session: Session, group: str) -> GroupReport:
    """Return what shows without a leader's history: how the members subscribe and share queues."""
    known = await connected_consumers(session, group)
    if known is None:
        return GroupReport(state=State.WITHOUT_MEMBERS)
    ids = [client.client_id for client in known.connection_set]
    topics = sorted(t for t in known.subscription_table if not t.startswith(RETRY_PREFIX))
    report = GroupReport(members=len(ids), topics=topics)
    if known.message_model == "BROADCASTING" or len(ids) > _MAX_COMPARED:
        return report
    with suppress(AdminError):  # a member does not respond
        members = [(client, await running_info(session, group, client)) for client in ids]
        causes = list(different_subscriptions(members, pops=known.consume_type == "CONSUME_POP"))
        if known.consume_type == "CONSUME_PASSIVELY":
            topics = sorted({s.topic for _, info in members for s in info.subscription_set})
            queues = [queue for topic in topics for queue in await _read_queues(session, topic)]
            causes += wrong_shares(members, queues)
        report.causes = merged(causes)
    return report


async def _read_queues(session: Session, topic: str) -> list[MessageQueue]:
    with suppress(AdminError):
        return [
            MessageQueue(broker_name=data.broker_name, topic=topic, queue_id=queue_id)
            for data in (await session.route(topic)).queue_datas
            for queue_id in range(data.read_queue_nums if data.perm & PERM_READ else 0)
        ]
    return []
