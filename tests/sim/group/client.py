"""The connections of the simulated clients: real frames over the simulated network."""

import asyncio
from collections.abc import Coroutine
from random import Random
from typing import TYPE_CHECKING, Any

from ledgermq.base.errors import LedgerMQError
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.registry import ProcessorRegistry
from tests.sim.world import Process
from tests.support.users import SHOP

from .marks import Mark

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

_TIMEOUT_MS = 3000
# Share of the requests that go to a random node, which forwards them if it does not lead.
_STRAY_SHARE = 0.2
# Share of the requests that go to a leader that does not know of its successor, if there is one.
_DEPOSED_SHARE = 0.5
_PAUSE_S = 0.2
_EXPECTED = ResponseCode.SUCCESS, ResponseCode.POLLING_TIMEOUT, ResponseCode.PULL_NOT_FOUND


class Client:
    """Sends requests to the group.

    Attributes:
        registry: handlers for the requests of brokers.
    """

    def __init__(self, group: Group, rng: Random, keys: Credentials = SHOP) -> None:
        """Sign with `keys` in the runs that check users."""
        self.registry = ProcessorRegistry()
        self._group = group
        self._rng = rng
        self._remoting = RemotingClient(
            self.registry, sign=keys.sign if group.settings.signed else None
        )

    def choose_node(self) -> str:
        """Return the address of the leader, of a deposed one, or sometimes of any node."""
        member = self._group.leader()
        deposed = [other for other in self._group.all if _leads(other) and other is not member]
        if deposed and self._rng.random() < _DEPOSED_SHARE:
            self._group.marks[Mark.DEPOSED_LEADER_ASKED] += 1
            member = self._rng.choice(deposed)
        elif member is None or self._rng.random() < _STRAY_SHARE:
            member = self._rng.choice(self._group.all)
        return member.config.address

    async def call(
        self, code: int, ext: dict[str, str], body: bytes = b"", node: str = ""
    ) -> RemotingCommand:
        """Return the response; a lost connection or a timeout gives SYSTEM_ERROR."""
        command = request(code, ext, body)
        try:
            reply = await self._remoting.request(node or self.choose_node(), command, _TIMEOUT_MS)
        except LedgerMQError as e:
            reply = response(ResponseCode.SYSTEM_ERROR, str(e))
        if reply.code not in _EXPECTED:
            self._group.tell("client", f"request {code}: {reply.code} {reply.remark}")
            self._group.operations["refused"] += 1
            await asyncio.sleep(_PAUSE_S)
        return reply

    async def close(self) -> None:
        """Close the connections, which ends the memberships."""
        await self._remoting.close()


def spawn(
    group: Group, process: Process, coroutine: Coroutine[Any, Any, None]
) -> asyncio.Task[None]:
    """Start a task of the clients; its error ends the run at once."""

    def ended(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()):
            group.fail(error)

    task = process.spawn(coroutine)
    task.add_done_callback(ended)
    return task


def _leads(member: Member) -> bool:
    """Return whether a node considers itself the leader, even if it is paused."""
    return member.alive and member.replica is not None and member.replica.node.ready
