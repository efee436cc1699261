"""Hands leadership over before a stop, so that no send fails.

The leader holds new sends, transfers leadership, forwards the held sends to the new leader, and
waits until name servers list it. When all nodes are stopped at once no other node can lead, and the
last one must not wait: docker and systemd kill processes that take long to stop.

Java and Go producers ask for the route every 30 s. Until then they send to the old leader, unless
their route has a group address or write aliases; Go producers never get aliases. While such a
producer is connected, the node forwards its sends as a follower, and stops when all have asked.
It also forwards while a command moves the group address: see `address/move.py`.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine

from ledgermq.base.tasks import cancel_all, gather, start_task
from ledgermq.broker.gate.forward import Gate
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.registration import Registrar
from ledgermq.broker.state.service import Event, Service
from ledgermq.dledger.server import LogServer
from ledgermq.dledger.waiting import STEP_S, wait_for
from ledgermq.remoting.bodies.route import ALIAS_LANGUAGES, OWN_LANGUAGE

log = logging.getLogger(__name__)

_ROUTES_S = 2.0
_ADDRESS_S = 10.0
# Longest time for which a producer uses an old route, and some for its requests.
_OLD_ROUTES_S = 35.0


class LeadershipTransfer:
    """One attempt of one node."""

    def __init__(
        self,
        node: BrokerNode,
        log_server: LogServer,
        gate: Gate,
        registrar: Registrar,
        languages: Callable[[], set[str]],
    ) -> None:
        """`languages` returns those of the connected producers."""
        self._node = node
        self._log = log_server
        self._gate = gate
        self._registrar = registrar
        # Producers at a group address follow the leader without a new route.
        self._languages = set if registrar.routes_have_group_address() else languages

    async def run(self, wait_for_address: Callable[[], Coroutine[None, None, None]]) -> None:
        """Hand leadership over, if this node leads; forward sends until they go elsewhere.

        Args:
            wait_for_address: returns when the group address no longer leads to this node.
        """
        if not await self._hand_over():
            return
        moving = start_task(wait_for_address())
        moving.add_done_callback(lambda _: self._gate.changed.set())
        try:
            await gather(self._wait_for_routes(), self._forward_during(moving))
        finally:
            await cancel_all(moving)
        await self._forward_for_old_routes()
        # It may lead again: as a preferred leader, or because the new leader stops too.
        if await self._hand_over():
            await self._wait_for_routes()

    async def _forward_during(self, moving: asyncio.Task[None]) -> None:
        def has_other_leader() -> bool:
            return self._node.leader_address is not None and self._log.members.sees_majority

        has_moved = await wait_for(moving.done, self._gate.changed, has_other_leader, _ADDRESS_S)
        if not has_moved and has_other_leader():
            log.warning(
                "groupAddress has not reached another node within %d s, so sends may fail after"
                " this stop. Check groupAddressCommand with `mqadmin doctor`",
                _ADDRESS_S,
            )

    async def _forward_for_old_routes(self) -> None:
        rerouted = {OWN_LANGUAGE}
        if self._languages() <= rerouted:
            return
        if not await self._registrar.lacks_write_aliases():
            rerouted |= ALIAS_LANGUAGES
        if self._languages() <= rerouted:
            return
        log.info(
            "%s producers know only this node: it forwards their sends for up to %d s, until they"
            " know the new leader",
            ", ".join(sorted(self._languages() - rerouted)),
            _OLD_ROUTES_S,
        )
        await self._wait(lambda: self._node.ready or self._languages() <= rerouted, _OLD_ROUTES_S)

    async def _hand_over(self) -> bool:
        """Hand leadership over, if this node leads; whether another one leads instead."""
        # No offset can be written until a transfer to a preferred leader has ended.
        await self._wait(lambda: not self._log.core.transferring)
        if not self._node.ready:
            return False
        self._node.service.on(Event.HANDS_OVER)
        # Twice: a request that was running when the gate closed may have changed an offset since.
        for _ in range(2):
            self._node.stage_last_entries()
            await self._wait(lambda: self._node.pending_count == 0)
        if len(self._log.members.voters) == 1:
            return False
        self._log.transfer()
        await self._wait(self._is_over)
        if self._node.leader_address is None:
            log.warning("leadership could not be handed over; the other nodes will elect a leader")
            return False
        await self._wait(lambda: not self._gate.holding)
        return True

    def _is_over(self) -> bool:
        """Whether another node leads, or the transfer has failed."""
        is_kept = self._node.service.now is Service.SERVING
        return is_kept or self._node.leader_address is not None

    async def _wait_for_routes(self) -> None:
        """Wait until name servers list the new leader: clients query them after the stop."""
        asking = start_task(self._registrar.wait_for_leader_elsewhere())
        asking.add_done_callback(lambda _: self._gate.changed.set())
        await self._wait(asking.done, _ROUTES_S)
        await cancel_all(asking)

    async def _wait(self, condition: Callable[[], bool], most_s: float = STEP_S) -> None:
        members = self._log.members
        await wait_for(condition, self._gate.changed, lambda: members.sees_majority, most_s)
