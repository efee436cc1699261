"""The state of consumer groups, for operators (77030)."""

from collections.abc import Callable
from functools import cache, partial

from msgspec.structs import replace

from ledgermq.base import budget
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.remoting.acl.needs import CLUSTER, Need, Perm
from ledgermq.remoting.bodies.health import EVERY_GROUP, Cause, GroupReports, Kind
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.client import GroupReportsRequest


@serves(RequestCode.GET_GROUP_REPORTS)
async def group_reports(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The state of one consumer group or of all, without what the sender may not see."""
    asked, watch, access = GroupReportsRequest.of(command), broker.groups.watch, broker.access
    name = asked.group
    if name == EVERY_GROUP:
        reports = await watch.reports()
    else:
        reports = {name: report} if (report := await watch.report(name)) else {}
    allows = cache(partial(access.allows, connection, command))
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


def _visible(cause: Cause, allows: Callable[[Need], bool], cluster: str) -> Cause:
    """Return a cause without the message, or the rejected user, if that needs further rights."""
    is_named = cause.message_id or cause.stuck_keys
    if is_named and not allows(Need.topic(cause.topic, Perm.SUB | Perm.GET)):
        cause = replace(cause, message_id="", keys="", stuck_keys=[])
    is_rejection = cause.kind == Kind.MISSING_RIGHTS and not cause.topic
    if is_rejection and not allows(Need(cluster, Perm.GET, CLUSTER)):
        cause = replace(cause, detail="the broker rejects its clients; broker.log names the user")
    return cause
