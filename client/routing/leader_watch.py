"""Follows a change of leader that fails no request, and bypasses a leader that is unreachable.

A former leader forwards requests, however slow it is. So nodes report their role, and the client
polls the name servers until its route agrees.

If only this client cannot reach the leader, a follower becomes its *stand-in*, and has broker id 0
in the cached routes. The follower qualifies by passing a heartbeat on to the leader. So a dead
leader gets no stand-in, and a slave never becomes one.

A link may lose only large packets. So the heartbeats that choose between the leader and a follower
are padded. If the follower fails too, a small heartbeat is enough to use the leader again.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from itertools import count
from typing import Any

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.client.errors import ClientError
from ledgermq.remoting.names import LEADER_ID

from .routes import POLL_FIRST_MS, Routes

log = get_logger(__name__)

# The polls after a report: their longest pause, and their duration.
_MAX_PAUSE_MS, _POLL_MS = 400, 30_000
# A killed leader is replaced within this time, and then the followers are not asked.
_ELECTION_S = 0.3
# The interval of the heartbeats through a follower.
RELAY_S = 1.0


class LeaderWatch:
    """Corrects the routes of one client.

    Args:
        routes: its routes.
        spawn: starts a background job.
        relay: sends a heartbeat through a follower; returns whether the leader has accepted it.
    """

    def __init__(
        self,
        routes: Routes,
        spawn: Callable[[str, Coroutine[Any, Any, None]], asyncio.Task[None]],
        relay: Callable[[str], Awaitable[bool]],
    ) -> None:
        self._routes = routes
        self._spawn = spawn
        self._relay = relay
        # The last job of each kind, by the address of the node that has caused it.
        self._polls: dict[str, asyncio.Task[None]] = {}
        self._detours: dict[str, asyncio.Task[None]] = {}
        # The unreachable leaders for which no follower has been tried yet.
        self._undecided: set[str] = set()

    def role_reported(self, address: str, *, leads: bool) -> None:
        """Look for a new route if a node's role contradicts the cached one."""
        if poll := self._polls.pop(address, None):
            poll.cancel()
        group = self._routes.group_of(address)
        if group is not None and (self._routes.leader(group) == address) != leads:
            self._polls[address] = self._spawn("new leader", self._poll(group, address, leads))

    async def _poll(self, group: str, address: str, leads: bool) -> None:
        pause_ms, end_ms = POLL_FIRST_MS, mono_ms() + _POLL_MS
        while mono_ms() < end_ms and (topic := self._routes.topic_at(group)):
            with suppress(ClientError):
                await self._routes.refresh(topic, create=True, rotate=True)
            leader = self._routes.leader(group)
            if leader is not None and (leader == address) == leads:
                return
            await asyncio.sleep(pause_ms / 1000)
            pause_ms = min(2 * pause_ms, _MAX_PAUSE_MS)

    def unreachable(self, address: str) -> None:
        """If this node leads, look for a stand-in until the node responds or is replaced."""
        group, running = self._routes.group_of(address), self._detours.get(address)
        if group and self._routes.leader(group) == address and (not running or running.done()):
            self._detours[address] = self._spawn("stand-in", self._bypass(group, address))
            if len(self._routes.nodes(group)) > 1:
                self._undecided.add(address)

    def is_bypassing(self, address: str) -> bool:
        """Return whether this leader has a stand-in, or its first candidate has not failed yet."""
        return address in self._undecided or address in self._routes.stand_ins

    def reached(self, address: str) -> None:
        """Use a node directly again."""
        if detour := self._detours.pop(address, None):
            detour.cancel()
            self._undecided.discard(address)
            self._routes.use_stand_in(address, None)

    async def _bypass(self, group: str, leader: str) -> None:
        routes, stand_in = self._routes, None
        await asyncio.sleep(_ELECTION_S)
        for turn in count():
            followers = [a for i, a in routes.nodes(group).items() if i != LEADER_ID]
            topic = routes.topic_at(group)
            if routes.leader(group) != leader or not followers or topic is None:
                break
            follower: str = stand_in or followers[turn % len(followers)]
            is_relayed = await self._relay(follower)
            self._undecided.discard(leader)
            if is_relayed and stand_in is None:
                log.warning(
                    "cannot reach %s, the leader of %s; using the follower %s until it responds",
                    *(leader, group, follower),
                )
            stand_in = follower if is_relayed else None
            routes.use_stand_in(leader, stand_in)
            routes.refresh_in_background(topic)
            await asyncio.sleep(RELAY_S)
        self._undecided.discard(leader)
        routes.use_stand_in(leader, None)
