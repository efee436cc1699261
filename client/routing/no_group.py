"""Finds out why no broker can have a topic: none is registered, or a new group is not complete."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.remoting.bodies.route import WAITING_FOR, ClusterInfo, KVTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request

_NEW_GROUP = "A new group starts when all its nodes are up"
# Sends a request to an address.
Ask = Callable[[str, RemotingCommand], Awaitable[RemotingCommand]]


async def why_no_leader(ask: Ask, name_server: str) -> tuple[str, str] | None:
    """Return the cause and the next step; None if a broker leads, or nothing is known."""
    try:
        body = await _body(ask, name_server, RequestCode.GET_BROKER_CLUSTER_INFO)
        groups = ClusterInfo.decode(body).broker_addr_table
    except LedgerMQError:
        return None
    if not groups:
        return (
            f"no broker is registered at the name server {name_server}",
            f"Start one: mqbroker -n {name_server}",
        )
    if any(0 in group.broker_addrs for group in groups.values()):
        return None
    for name, group in groups.items():
        for address in group.broker_addrs.values():
            with suppress(LedgerMQError):  # another node may answer
                figures = await _body(ask, address, RequestCode.GET_BROKER_RUNTIME_INFO)
                if waiting_for := KVTable.decode(figures).table.get(WAITING_FOR):
                    return f"{name} is waiting for {waiting_for}", _NEW_GROUP
    return None


async def _body(ask: Ask, address: str, code: int) -> bytes:
    reply = await ask(address, request(code))
    if reply.code != ResponseCode.SUCCESS:
        raise PeerError(reply.code, reply.remark or "")
    return reply.body
