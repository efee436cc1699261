"""Keeps the sends of each key in order when the write queues or the leaders of a topic change.

A send with a key names the layout by which its queue was chosen, and a broker with another layout
rejects it. Then, or when the route shows other queues first, the keyed sends of the topic pause.
They continue in their order once no request is unanswered and the route is renewed.

They also pause for a new leader, where they would overtake those that another node still forwards.
"""

import asyncio
from contextlib import suppress
from typing import Protocol

from ledgermq.base.clock import mono_ms
from ledgermq.base.tasks import gather
from ledgermq.client.errors import ClientError
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.route_table import TopicRoute

_POLL_S = 0.02
# If the route stays the same for this long after a rejection, the sends try again.
_ASK_AGAIN_MS = 500
_CONNECT_MS = 500


class KeyedSend(Protocol):
    """A send whose key determines its queue."""

    def pause(self) -> bool:
        """Stop retrying, and fail if the time is over; False: a response is still expected."""

    def start(self) -> None:
        """Choose the queue and send."""


class KeyedSends:
    """The keyed sends of one topic.

    Args:
        instance: the client.
        topic: the topic's name.

    Attributes:
        sends: those in the event loop that have no outcome, oldest first.
        is_paused: they wait for the new layout.
    """

    def __init__(self, instance: Instance, topic: str) -> None:
        self._instance = instance
        self._topic = topic
        self.sends: dict[KeyedSend, None] = {}
        self.is_paused = False
        # The mark of the route by which the sends choose, and the mark in their requests.
        self._marks = (0, 0)
        self._masters: list[str] = []
        self._was_rejected = False
        # The mark that the last rejection has offered for use with the rejected route.
        self._offered = 0

    def mark_for(self, route: TopicRoute) -> int:
        """Return the mark for a send that chooses by this route; 0: it must not. Thread-safe."""
        route_mark, mark = self._marks
        return mark if route.mark == route_mark and not self.is_paused else 0

    def follow(self, route: TopicRoute) -> None:
        """Change to the queues and leaders of a route; pause if a send could overtake another."""
        masters = route.all_masters or self._masters
        if (route.mark == self._marks[0] and masters == self._masters) or self.is_paused:
            return
        self._masters = masters
        if self._marks[0] and len(self.sends) > 1:
            self._pause()
        elif route.mark != self._marks[0]:
            self._marks = route.mark, route.mark

    def rejected(self, offered: int) -> None:
        """Pause, because a broker has another layout.

        Args:
            offered: the broker's mark if the route may differ from its layout, for example after
                `updateTopic`; else 0.
        """
        self._was_rejected, self._offered = True, offered
        if not self.is_paused:
            self._pause()

    def _pause(self) -> None:
        self.is_paused = True
        self._instance.spawn("layout change", self._switch())

    async def _switch(self) -> None:
        renewal = self._instance.spawn("new layout", self._renew())
        try:
            # The sends must time out even while a name server or a leader does not respond.
            while self.sends and not renewal.done():
                self._pause_sends()
                await asyncio.wait([renewal], timeout=_POLL_S)
        finally:
            renewal.cancel()
        self._pause_sends()
        self.is_paused = self._was_rejected = False
        for send in list(self.sends):
            send.start()

    def _pause_sends(self) -> bool:
        """Pause every send; return whether none waits for a response."""
        return all([send.pause() for send in list(self.sends)])  # noqa: C419 (no short circuit)

    async def _renew(self) -> None:
        """Wait for all responses, get the route to follow, and connect to its leaders."""
        while not self._pause_sends():  # noqa: ASYNC110 (rare, and the sends need no event)
            await asyncio.sleep(_POLL_S)
        offered = await self._refresh() if self._was_rejected else 0
        if (route := self._instance.routes.cached(self._topic)) is None:
            return
        # Otherwise later sends would overtake those that wait for a connection.
        leaders, connect = route.addresses(masters_only=True), self._instance.connect
        await gather(*(connect(a, _CONNECT_MS) for a in leaders), return_exceptions=True)
        self._masters = route.all_masters or self._masters
        is_offered = offered and route.mark == self._marks[0]
        self._marks = route.mark, offered if is_offered else route.mark

    async def _refresh(self) -> int:
        """Wait for a route with other queues; return the offered mark if that may be used."""
        deadline_ms = mono_ms() + _ASK_AGAIN_MS
        while mono_ms() < deadline_ms:
            with suppress(ClientError):
                route = await self._instance.routes.refresh(self._topic, create=True, rotate=True)
                if self._offered or route.mark != self._marks[0]:
                    return self._offered
            await asyncio.sleep(_POLL_S)
        return 0
