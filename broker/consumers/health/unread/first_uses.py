"""Makes the first use of a topic outlast the node that has served it.

A consumer may stop before its next request, so it cannot be relied on to repeat the use. A leader
therefore commits the use before it responds. Any other node serves the pull at once, and repeats
its report until a leader has stored it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.hidden_rows import IN_USE, TOPIC_USE_ID

from .topic_uses import TopicUses

_RETRY_S: Final = 0.25
# A slow commit delays a response no longer, because clients give a heartbeat 3 s.
_WAIT_S: Final = 1.0
# Beyond this number, a use depends on the consumer's next request.
_MAX_TASKS: Final = 10_000

# It gets a consumer group and a topic, and may raise `LedgerMQError`.
type Store = Callable[[str, str], Awaitable[None]]


class FirstUses:
    """The uses that no leader has committed yet.

    Attributes:
        pending: the task that stores each use, by consumer group and topic.
    """

    def __init__(self, node: BrokerNode, uses: TopicUses, store: Store, report: Store) -> None:
        """`store` writes the rows of a use at a leader, and `report` passes it to the leader."""
        self._node, self._uses = node, uses
        self._store, self._report = store, report
        self.pending: dict[tuple[str, str], asyncio.Task[None]] = {}

    def start(self, group: str, topic: str) -> None:
        """Store a use in the background."""
        if (place := (group, topic)) not in self.pending and len(self.pending) < _MAX_TASKS:
            task = self.pending[place] = start_task(self._run(group, topic))
            task.add_done_callback(partial(self.pending.pop, place))

    async def _run(self, group: str, topic: str) -> None:
        while True:
            with suppress(LedgerMQError):
                return await self._attempt(group, topic)
            if self._node.takes_appends:
                return None  # its disk is full, and it writes the buffered row later
            await asyncio.sleep(_RETRY_S)

    async def _attempt(self, group: str, topic: str) -> None:
        node = self._node
        if node.ready:
            await self._store(group, topic)
            if (use := node.query_offset(group, topic, TOPIC_USE_ID)) in IN_USE:
                await node.put_offsets({(group, topic, TOPIC_USE_ID): int(use)})
        elif self._uses.is_missing(group, topic):
            await self._report(group, topic)

    def delays(self, group: str, topic: str) -> bool:
        """Whether a response must `wait`."""
        return (group, topic) in self.pending and self._node.ready

    async def wait(self, places: Iterable[tuple[str, str]]) -> None:
        """At a leader, wait a limited time for the commit of these uses."""
        if tasks := [self.pending[place] for place in places if self.delays(*place)]:
            await asyncio.wait(tasks, timeout=_WAIT_S)

    async def close(self) -> None:
        """Store no more uses."""
        await cancel_all(*self.pending.values())
