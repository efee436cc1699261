"""Keeps ledgermq's clients in contact with the leader.

A node reports each change of its role to the clients that ask for it, so they need not wait for a
failure or for their next route refresh.

A client that cannot reach the leader sends its requests to a follower, whose gate forwards them.
But the leader knows a member of a group by its connection. So the follower opens one more
connection for such a client, which carries its heartbeats to the leader, and the leader's
notifications, transaction checks and replies back.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import override

from ledgermq.base.budget import sweep
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.open_files import max_connections
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import Tasks
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.services import BrokerService, Job
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode, Where
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.forwarding import CLIENT_FIELD, HOP_FIELD, refuse_oversized, with_fields
from ledgermq.remoting.headers.client import NotifyRoleRequest
from ledgermq.remoting.message import peek_record
from ledgermq.remoting.registry import ProcessorRegistry

_LEADER_TIMEOUT_MS = 1000
_CLIENT_TIMEOUT_MS = 10_000
# A client repeats its heartbeat every second while it needs the link.
_UNUSED_MS = 5000
# The links use files that are reserved for the store: one for so many allowed connections.
_CONNECTIONS_PER_LINK = 8
_TO_CLIENTS = [code for code in RequestCode if Where.CLIENT in code.row.where]


@dataclass(slots=True)
class _Link:
    """One client's connection to the leader."""

    remoting: RemotingClient
    used_ms: int = 0


class ClientRelay(BrokerService):
    """Reports this node's role to clients, and represents them at the leader."""

    def __init__(self, node: BrokerNode, access: Access, tls: ClientTls | None) -> None:
        self._node = node
        self._access = access
        self._tls = tls
        self._subscribers: dict[Connection, None] = {}
        self._links: dict[Connection, _Link] = {}
        self._closing = Tasks()

    def subscribe(self, client: Connection) -> None:
        """Report each change of this node's role to a client."""
        if not client.closed:
            self._subscribers[client] = None

    @override
    def lead(self, ready: bool) -> None:
        sweep(list(self._subscribers), self._report_role)

    def _report_role(self, client: Connection) -> None:
        header = NotifyRoleRequest(leads=self._node.ready)
        client.oneway(request(RequestCode.NOTIFY_ROLE, header.to_ext()))

    def has_link(self, client: Connection) -> bool:
        """Whether this node represents a client at the leader."""
        return client in self._links

    async def to_leader(self, client: Connection, command: RemotingCommand) -> bool:
        """Forward a request on the client's own link; return whether the leader has accepted it."""
        leader = self._node.leader_address
        if leader is None or client.closed or refuse_oversized(command):
            return False
        if client not in self._links:
            if len(self._links) >= max_connections() // _CONNECTIONS_PER_LINK:
                return False
            registry = ProcessorRegistry()
            for code in _TO_CLIENTS:
                registry.add(code, partial(self._to_client, client))
            self._links[client] = _Link(RemotingClient(registry, tls=self._tls))
        link = self._links[client]
        link.used_ms = mono_ms()
        copy = with_fields(command, {HOP_FIELD: "1", CLIENT_FIELD: client.remote})
        self._access.vouch(copy)
        try:
            reply = await link.remoting.request(leader, copy, _LEADER_TIMEOUT_MS)
        except LedgerMQError:
            return False
        return reply.code == ResponseCode.SUCCESS

    async def _to_client(
        self, client: Connection, _link: Connection, command: RemotingCommand
    ) -> RemotingCommand | None:
        if not self._may_receive(client, command):
            error = response(ResponseCode.NO_PERMISSION, f"{client.remote} may not receive this")
            return None if command.is_oneway else error
        copy = request(command.code, command.ext, command.body)
        if command.is_oneway:
            client.oneway(copy)
            return None
        try:
            return await client.request(copy, _CLIENT_TIMEOUT_MS)
        except LedgerMQError as e:
            return response(ResponseCode.SYSTEM_ERROR, str(e))

    def _may_receive(self, client: Connection, command: RemotingCommand) -> bool:
        """Check the client's permissions; the leader sees only this node's account on the link."""
        if self._access.is_revoked(client):
            return False
        if command.code == RequestCode.CHECK_TRANSACTION_STATE:
            return self._access.may_send(client, peek_record(command.body).topic.decode())
        return True

    def connection_closed(self, client: Connection) -> None:
        """Forget a client; the leader does so too when its link closes."""
        self._subscribers.pop(client, None)
        self._unlink(client)

    def _unlink(self, client: Connection) -> None:
        if link := self._links.pop(client, None):
            self._closing.start(link.remoting.close())

    @override
    def jobs(self) -> Iterable[Job]:
        return [(_UNUSED_MS / 1000, self._close_unused)]

    def _close_unused(self) -> None:
        limit_ms = mono_ms() - _UNUSED_MS
        sweep([c for c, link in self._links.items() if link.used_ms < limit_ms], self._unlink)

    @override
    async def close(self) -> None:
        while self._links:
            await self._links.popitem()[1].remoting.close()
