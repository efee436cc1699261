"""The state of consumer groups, and the holders of the disk, for operators (77030)."""

from collections.abc import Callable
from functools import cache, partial
from heapq import nlargest
from typing import Final

from msgspec.structs import replace

from ledgermq.base import budget
from ledgermq.broker.log.room import Sends
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.retention.room.policy import headrooms
from ledgermq.remoting.acl.needs import CLUSTER, Need, Perm
from ledgermq.remoting.bodies.health import EVERY_GROUP, Cause, GroupReports, HolderList, Kind
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.client import GroupReportsRequest
from ledgermq.remoting.names import RETRY_PREFIX

_MOST_HOLDERS: Final = 1000


@serves(RequestCode.GET_GROUP_REPORTS)
async def group_reports(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The state of one consumer group or of all, without what the sender may not see."""
    asked, watch, access = GroupReportsRequest.of(command), broker.groups.watch, broker.access
    name, allows = asked.group, cache(partial(access.allows, connection, command))
    if asked.lists_holders:
        answer = GroupReports(holders=await _holders(broker, asked, allows))
        return await connection.answer_parts(answer.encode_parts())
    if name == EVERY_GROUP:
        reports = await watch.reports()
    else:
        reports = {name: report} if (report := await watch.report(name)) else {}
    cluster = broker.config.broker_cluster_name
    for group in list(reports) if access.enabled else ():
        report = reports[group]
        await budget.pause()
        if report.causes:
            causes = [_visible(cause, allows, cluster) for cause in report.causes]
            reports[group] = replace(report, causes=causes)
    held = await watch.holds.bytes_of(name) if asked.measures else None
    answer = GroupReports(groups=reports, held_bytes=held)
    return await connection.answer_parts(answer.encode_parts())


async def _holders(
    broker: RequestContext, asked: GroupReportsRequest, allows: Callable[[Need], bool]
) -> HolderList:
    """A row without a consumer group needs the right to look at its topic."""
    try:
        found, m = await broker.groups.watch.holds.list_holders(broker.delivery.waiting_queues)
    except TimeoutError:
        return HolderList(is_measuring=True)
    rows, count = [], 0
    for row in found:
        await budget.pause()
        origin = row.topic.removeprefix(f"{RETRY_PREFIX}{row.group}_")
        if asked.group in (EVERY_GROUP, row.group) and asked.topic in (None, row.topic, origin):
            count += 1
            if row.group or not broker.access.enabled or allows(Need.topic(row.topic, Perm.GET)):
                rows.append(row)
    rows = nlargest(_MOST_HOLDERS, rows, key=lambda row: row.size)
    gauge, by_topic = broker.engine.gauge, dict.fromkeys((row.topic for row in rows), 0)
    for topic, size in zip(list(by_topic), headrooms(broker.config, m, by_topic), strict=True):
        # Only the last decision says whether sends are refused now.
        by_topic[topic] = 0 if gauge.refusal(Sends(topic)) else size or 1
        await budget.pause()
    for row in rows:
        row.headroom = by_topic[row.topic]
    return HolderList(rows=rows, omitted=count - len(rows))


def _visible(cause: Cause, allows: Callable[[Need], bool], cluster: str) -> Cause:
    """Return a cause without the message, or the rejected user, if that needs further rights."""
    is_named = cause.message_id or cause.stuck_keys
    if is_named and not allows(Need.topic(cause.topic, Perm.SUB | Perm.GET)):
        cause = replace(cause, message_id="", keys="", stuck_keys=[])
    is_rejection = cause.kind == Kind.MISSING_RIGHTS and not cause.topic
    if is_rejection and not allows(Need(cluster, Perm.GET, CLUSTER)):
        cause = replace(cause, detail="the broker rejects its clients; broker.log names the user")
    return cause
