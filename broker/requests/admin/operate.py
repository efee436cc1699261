"""Requests of operators about a whole broker, and about its group's leader and members."""

from ledgermq.base.config.values import peers
from ledgermq.base.errors import PeerError
from ledgermq.broker.group.engine import GroupEngine
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.broker import (
    ChangeMembersRequest,
    ChangeMembersResponse,
    TransferLeadershipRequest,
)


@serves(RequestCode.CLEAN_EXPIRED_CONSUMEQUEUE, RequestCode.CLEAN_UNUSED_TOPIC)
def nothing_left(
    _broker: RequestContext, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """Nothing is left to remove; queue files go together with their log and topic."""
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.DELETE_EXPIRED_COMMITLOG)
def delete_expired(
    broker: RequestContext, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The next checks remove expired log files, whatever `deleteWhen` says."""
    broker.engine.remove_expired()
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.TRANSFER_LEADERSHIP)
def transfer_leadership(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Start a leadership transfer; if the target cannot take over, the leader stays."""
    target = TransferLeadershipRequest.of(command).node
    group = _group(broker)
    if target not in (nodes := sorted(group.members())):
        raise _invalid(f"the group has no node {target}. Its nodes: {', '.join(nodes)}")
    if target != broker.config.dleger_self_id:
        group.transfer(target)
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.CHANGE_MEMBERS)
def change_members(
    broker: RequestContext, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Do the next step of a change; the operator's tool asks again until the end."""
    group = _group(broker)
    header = ChangeMembersRequest.of(command)
    try:
        added = peers(header.add or "")
    except ValueError as e:
        raise _invalid(f"the member to add {e}") from e
    if len(added) > 1 or not (added or header.remove):
        raise _invalid("a change adds one member, removes one, or does both")
    pending, members = group.member_changes.advance(added, header.remove)
    ext = ChangeMembersResponse(pending=pending, members=members).to_ext()
    return response(ResponseCode.SUCCESS, ext=ext)


@serves(RequestCode.REACHES_NAME_SERVER)
async def reaches_name_server(
    broker: RequestContext, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The leader, which reaches no name server, asks whether this node reaches one."""
    if await broker.registrar.reaches_name_server():
        return response(ResponseCode.SUCCESS)
    raise PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, "no name server responds to this node")


def _group(broker: RequestContext) -> GroupEngine:
    if not isinstance(broker.engine, GroupEngine):
        raise _invalid("this broker is a single master: it has no group")
    return broker.engine


def _invalid(reason: str) -> PeerError:
    return PeerError(ResponseCode.INVALID_PARAMETER, reason)
