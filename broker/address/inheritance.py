"""A node that has just started copies the consumers that the other nodes know.

Clients send a heartbeat only every 30 s. Without the copy, a node that leads before then would
reject their pulls, and give the queues of the missing members to the others.
"""

import asyncio
from contextlib import suppress
from typing import override

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.group.node import Node
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.services import BrokerService
from ledgermq.broker.state.clients import INHERITED_MS, HeartbeatChange
from ledgermq.remoting.bodies.known_consumers import KnownConsumers
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.codes import RequestCode

from .other_nodes import OtherNodes

_AWAIT_NODES_S = 0.05
_COPY_AGAIN_S = 1.0
# A large copy delays sends. While no member changes, only its heartbeat times age, so it is kept.
_KEEP_MS_PER_MEMBER = 10
_MAX_KEEP_MS = 10_000
# A key in a node's status; its value changes with the node's consumers.
_VERSION = "consumersVersion"


class Inheritance(BrokerService):
    """Keeps the copy current until each consumer has had time for a heartbeat to this node."""

    def __init__(self, broker: RequestContext, node: Node, tls: ClientTls | None) -> None:
        self._broker = broker
        self._node = node
        self._others = OtherNodes(self._sources, tls, broker.access.sign)
        self._has_copy = False
        self._copied_version = ""
        self._kept_until_ms = 0
        self._tasks: list[asyncio.Task[None]] = []

    @override
    async def start(self) -> None:
        self._tasks = [start_task(self._run())]

    @override
    async def close(self) -> None:
        await cancel_all(*self._tasks)
        await self._others.close()

    @override
    def status(self) -> dict[str, str]:
        return {_VERSION: f"{self._broker.engine.term}.{self._broker.clients.changes}"}

    def _sources(self) -> list[str]:
        """Return the nodes to ask.

        Followers supply only the first copy, because this node may win the next election. Later
        they could bring back a member that has left.
        """
        if not self._has_copy:
            return self._node.linked_addresses()
        return [leader] if (leader := self._node.leader_address) else []

    async def _run(self) -> None:
        now_ms = self._broker.groups.manager.now_ms
        end_ms = now_ms() + INHERITED_MS
        while now_ms() < end_ms:
            if not (self._has_copy or self._sources()):
                await asyncio.sleep(_AWAIT_NODES_S)
                continue
            with suppress(LedgerMQError):
                await self._copy()
            await asyncio.sleep(_COPY_AGAIN_S)
        await self._others.close()

    async def _copy(self) -> None:
        version, now_ms = "", self._broker.groups.manager.now_ms()
        if now_ms < self._kept_until_ms:
            for body in await self._others.ask_all(RequestCode.GET_BROKER_RUNTIME_INFO):
                version = KVTable.decode(body).table.get(_VERSION, "")
        if version and version == self._copied_version:
            return
        if bodies := await self._others.ask_all(RequestCode.GET_KNOWN_CONSUMERS):
            self._take(bodies)
            self._copied_version = version or self._copied_version

    def _take(self, bodies: list[bytes]) -> None:
        clients, manager = self._broker.clients, self._broker.groups.manager
        groups = [group for body in bodies for group in KnownConsumers.decode(body).groups]
        clients.inherit(KnownConsumers(groups=groups), manager.now_ms())
        self._has_copy = True
        keep_ms = _KEEP_MS_PER_MEMBER * sum(len(group.members) for group in groups)
        self._kept_until_ms = manager.now_ms() + min(keep_ms, _MAX_KEEP_MS)
        if self._node.ready:  # members may have computed their shares from a shorter list
            manager.notify(HeartbeatChange(list(clients.inherited)))
