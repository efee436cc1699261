"""What a node does for `groupAddress`: it holds the address and keeps consumers running."""

import asyncio
import socket
from contextlib import suppress
from typing import override

from ledgermq.base.net.addresses import join_address, without_brackets
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import gather, start_task
from ledgermq.broker.group.node import Node
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.services import BrokerService
from ledgermq.remoting.bodies.route import (
    ADDRESS_HOLDER,
    ADDRESS_PROBLEM,
    ADDRESS_UNUSED,
    GROUP_ADDRESS,
)
from ledgermq.remoting.message.ids import pack_host
from ledgermq.remoting.server import RemotingServer

from .holder import CommandHolder, Holder
from .move import wait_for_move
from .other_nodes import OtherNodes
from .shared_socket import ExternalSocket, SharedSocket
from .wake_up import WakeUp

_CHECK_S = 0.25
_RESOLVE_S = 30.0


class GroupAddress(BrokerService):
    """The components of a node that exist only with a group address."""

    def __init__(
        self, broker: RequestContext, node: Node, server: RemotingServer, tls: ClientTls | None
    ) -> None:
        """Prepare the parts.

        Args:
            broker: the state of the request handlers.
            server: serves the connections of clients.
            tls: the TLS settings of the connections to the other nodes.
        """
        self._broker = broker
        self._node = node
        self._server = server
        self._others = OtherNodes(node.linked_addresses, tls, broker.access.sign)
        self._wake_up = WakeUp(broker, self._others, node.slow_peers)
        self._tasks: list[asyncio.Task[None]] = []
        self._tls = tls
        config, on_problem = broker.config, broker.registrar.withhold_group_address
        self._holder = Holder(on_problem)
        if folder := config.group_address_socket_dir:
            kind = ExternalSocket if config.group_address_socket_external else SharedSocket
            self._holder = kind(config, folder, server.listener_for, on_problem)
        elif config.group_address_command:
            self._holder = CommandHolder(config.group_address_command, self._disconnect, on_problem)

    @override
    async def start(self) -> None:
        """Start as a follower.

        Raises:
            CallerError: the shared socket cannot be opened.
        """
        await self._holder.start()
        self._tasks = [start_task(self._resolve()), start_task(self._check())]

    @override
    def lead(self, ready: bool) -> None:
        """Take or release the address when this node's role changes."""
        self._holder.lead(ready)
        if ready:
            self._wake_up.watch()
        else:
            self._wake_up.stop()

    @override
    async def handed_over(self) -> None:
        if isinstance(self._holder, CommandHolder):
            broker = self._broker
            await wait_for_move(broker.config, self._holder, self._tls, broker.access.sign)

    @override
    def status(self) -> dict[str, str]:
        unused_by = self._broker.registrar.servers_without_group_address()
        found = {
            GROUP_ADDRESS: self._broker.config.group_address,
            ADDRESS_HOLDER: self._holder.kind,
            ADDRESS_PROBLEM: self._holder.problem,
            ADDRESS_UNUSED: "" if self._holder.problem else ";".join(unused_by),
        }
        return {key: text for key, text in found.items() if text}

    @override
    async def close(self) -> None:
        """Stop, and release the address."""
        for task in self._tasks:
            task.cancel()
        await gather(*self._tasks, *self._wake_up.stop(), return_exceptions=True)
        await self._holder.close()
        await self._others.close()

    def _disconnect(self) -> None:
        """Reset the connections to the group address's IP, which is about to leave this machine."""
        host, _ = self._broker.config.group_place
        for connection in list(self._server.connections):
            if without_brackets(connection.local.rpartition(":")[0]) == host:
                connection.abort()

    async def _resolve(self) -> None:
        """Keep `group_host` current, because the address may have a hostname."""
        host, port = self._broker.config.group_place
        while True:
            with suppress(OSError):
                found = await asyncio.get_running_loop().getaddrinfo(
                    host, port, family=socket.AF_INET
                )
                self._broker.group_host = pack_host(join_address(str(found[0][4][0]), port))
            await asyncio.sleep(_RESOLVE_S)

    async def _check(self) -> None:
        """Watch the consumers again when a follower is lost or slow: they may be its clients."""
        linked: set[str] = set()
        slow: set[str] = set()
        while True:
            await asyncio.sleep(_CHECK_S)
            were_linked, linked = linked, set(self._node.linked_addresses())
            were_slow, slow = slow, self._node.slow_peers()
            if (were_linked - linked or slow - were_slow) and self._node.ready:
                self._wake_up.watch()
