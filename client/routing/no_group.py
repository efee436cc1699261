"""Finds out why name servers may lack a topic: no broker is registered, or a group elects."""

import shlex
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import gather
from ledgermq.remoting.bodies.route import (
    WAITING_FOR,
    BrokerData,
    ClusterInfo,
    KVTable,
    TopicRouteData,
)
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.namesrv import RouteRequest
from ledgermq.remoting.headers.relay import RELAY_FIELD
from ledgermq.remoting.names import LEADER_ID, SELF_TEST_TOPIC

_NEW_GROUP = "A new group starts when all its nodes are up"
# Sends a request to an address.
Ask = Callable[[str, RemotingCommand], Awaitable[RemotingCommand]]
# A problem and its next step, which may be empty.
Cause = tuple[str, str]


async def why_no_leader(ask: Ask, name_server: str) -> Cause | None:
    """Return the cause if no broker is registered, or no broker leads and a group is new."""
    try:
        reply = await _success(ask, name_server, request(RequestCode.GET_BROKER_CLUSTER_INFO))
        groups = ClusterInfo.decode(reply.body).broker_addr_table.values()
    except LedgerMQError:
        return None
    if not groups:
        return _no_broker(name_server)
    if any(LEADER_ID in group.broker_addrs for group in groups):
        return None
    return next(filter(None, await gather(*(_why_new(ask, group) for group in groups))), None)


async def why_topics_are_unknown(ask: Ask, name_servers: Sequence[str]) -> Cause | None:
    """Return why the name servers may lack an existing topic; None if they show no reason.

    They learn a group's topics from its leader, and keep them while any of its nodes is registered.
    """
    views = list(filter(None, await gather(*(_view(ask, server) for server in name_servers))))
    groups = {group.broker_name: group for listed, _ in views for group in listed}
    known = {name for _, names in views for name in names}
    if views and not (groups or known):
        return _no_broker(";".join(name_servers))
    unknown = sorted(groups.keys() - known)
    new = await gather(*(_why_new(ask, groups[name]) for name in unknown))
    if electing := [name for name, cause in zip(unknown, new, strict=True) if cause is None]:
        return f"no leader of {', '.join(electing)} has registered its topics", ""
    # A new group has no topics yet, so it matters only if there is no other group.
    return new[0] if new and not known else None


async def _view(ask: Ask, name_server: str) -> tuple[Iterable[BrokerData], set[str]] | None:
    """Return a name server's groups, and the names of those whose topics it knows."""
    try:
        reply = await _success(ask, name_server, request(RequestCode.GET_BROKER_CLUSTER_INFO))
        groups = ClusterInfo.decode(reply.body).broker_addr_table.values()
        known = {group.broker_name for group in groups if LEADER_ID in group.broker_addrs}
        if reply.field(RELAY_FIELD):  # it also names itself as the leader during an election
            known.clear()
        if len(known) < len(groups):
            # Every broker has this topic.
            ext = RouteRequest(topic=SELF_TEST_TOPIC, accept_standard_json_only=True).to_ext()
            route = await ask(name_server, request(RequestCode.GET_ROUTEINFO_BY_TOPIC, ext))
            if route.code == ResponseCode.SUCCESS:
                known.update(q.broker_name for q in TopicRouteData.decode(route.body).queue_datas)
    except LedgerMQError:
        return None
    return groups, known


def _no_broker(name_server: str) -> Cause:
    return (
        f"no broker is registered at the name server {name_server}",
        f"Start one: mqbroker -n {shlex.quote(name_server)}",
    )


async def _why_new(ask: Ask, group: BrokerData) -> Cause | None:
    """Return the nodes for which a new group waits; None if it is not known to be new."""
    for address in group.broker_addrs.values():
        with suppress(LedgerMQError):  # another node may respond
            reply = await _success(ask, address, request(RequestCode.GET_BROKER_RUNTIME_INFO))
            if waiting_for := KVTable.decode(reply.body).table.get(WAITING_FOR):
                return f"{group.broker_name} is waiting for {waiting_for}", _NEW_GROUP
    return None


async def _success(ask: Ask, address: str, command: RemotingCommand) -> RemotingCommand:
    reply = await ask(address, command)
    if reply.code != ResponseCode.SUCCESS:
        raise PeerError(reply.code, reply.remark or "")
    return reply
