"""Transfers leadership when the leader reaches no name server but another node does.

Clients are usually where the name servers are. They cannot reach such a leader either, and all
kinds of clients learn the new leader's address from the name servers. If no node reaches a name
server, the name servers are down, and the leader stays.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from ledgermq.base.tasks import cancel_all, gather, start_task
from ledgermq.broker.log.node import BrokerNode
from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.server import LogServer

log = logging.getLogger(__name__)

# Consecutive failed checks before a transfer: one check may fail because a machine is busy.
_MISSES = 2


class NameServerWatch:
    """Periodically checks whether this node reaches a name server."""

    def __init__(
        self,
        node: BrokerNode,
        log_server: LogServer,
        *,
        reaches: Callable[[], Awaitable[bool]],
        lets_reach: Callable[[str], Awaitable[bool]],
        is_preferred: bool,
    ) -> None:
        """Nothing is checked before `check`.

        Args:
            log_server: its log.
            reaches: returns whether this node reaches a name server.
            lets_reach: returns whether the node with this address reaches a name server.
            is_preferred: whether this node is to lead when it can (preferredLeaderId). Then it is
                checked as a follower, too, so that it gives leadership back at once.
        """
        self._node = node
        self._log = log_server
        self._reaches = reaches
        self._lets_reach = lets_reach
        self._is_preferred = is_preferred
        self._misses = 0
        self._checking: asyncio.Task[None] | None = None

    def check(self) -> None:
        """Start a check, unless one is running; call it every second."""
        if self._checking is None or self._checking.done():
            self._checking = start_task(self._check())

    async def _check(self) -> None:
        others = [member for member in self._log.members.voters if member != self._log.core.self_id]
        if not others or not (self._node.ready or self._is_preferred) or await self._reaches():
            self._misses = 0
            return
        self._misses += 1
        if self._misses < _MISSES or not self._node.ready:
            return
        answers = await gather(*map(self._is_better, others))
        better = [member for member, is_better in zip(others, answers, strict=True) if is_better]
        if better and self._node.ready:
            log.warning(
                "this leader reaches no name server, but %s does: transferring leadership",
                better[0],
            )
            self._log.transfer(better[0])

    async def _is_better(self, member: NodeId) -> bool:
        address = self._log.address_of(member)
        return address is not None and await self._lets_reach(address)

    async def close(self) -> None:
        """Cancel the running check."""
        await cancel_all(self._checking)
