"""Sends that wait for the search for their earlier attempts, and large batches.

Later sends of the same connection wait behind them, or they would overtake.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, Protocol

from ledgermq.base import budget
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import Tasks, cancel_all
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.interfaces import not_leader
from ledgermq.broker.log.stored_message import Stored
from ledgermq.remoting.connection import Connection

from .repeat_search import Repeat, RepeatSearch

# The sends of one lookup in the key index.
_MAX_BATCH: Final = 256


class WaitingSend(Protocol):
    """A send of `size` bytes; exactly one of its methods ends the wait, after its `steps`."""

    size: int
    steps: Iterable[None]

    def append(self) -> None:
        """Store the messages."""

    def confirm(self, found: Sequence[Stored]) -> None:
        """Respond with the records of an earlier attempt."""

    def fail(self, error: LedgerMQError) -> None:
        """Respond with an error."""


_Queue = deque[tuple[WaitingSend, Repeat | None]]


class WaitingSends:
    """A queue and a task for each connection with such sends.

    Attributes:
        by_connection: the queues; for reading only.
    """

    def __init__(self, config: BrokerConfig, search: RepeatSearch) -> None:
        self.by_connection: dict[Connection, _Queue] = {}
        self._config = config
        self._search = search
        self._tasks = Tasks()
        self._count = self._size = 0

    @property
    def is_full(self) -> bool:
        """Whether the sends have reached the limits of pending appends."""
        max_count, max_size = self._config.send_queue_capacity, self._config.max_pending_send_bytes
        return self._count >= max_count or self._size >= max_size

    def add(self, connection: Connection, send: WaitingSend, repeat: Repeat | None) -> None:
        """Queue a send; without `repeat`, it only waits for its turn."""
        if connection not in self.by_connection:
            self.by_connection[connection] = deque()
            self._tasks.start(self._serve(connection))
        self.by_connection[connection].append((send, repeat))
        self._count += 1
        self._size += send.size

    async def _serve(self, connection: Connection) -> None:
        queue = self.by_connection[connection]
        try:
            await self._serve_batch(queue)
            while queue:
                await asyncio.sleep(0)
                await self._serve_batch(queue)
        except LedgerMQError as e:
            self._fail(queue, e)
        self.by_connection.pop(connection, None)

    async def _serve_batch(self, queue: _Queue) -> None:
        repeats = [repeat for _, repeat in islice(queue, _MAX_BATCH)]
        await self._search.look_up([*filter(None, repeats)])
        for repeat in repeats:
            if not queue:  # the last append has stopped this node
                return
            try:
                for _ in queue[0][0].steps:
                    await budget.pause()
            except PeerError as e:
                self._take(queue).fail(e)
                continue
            if repeat and (found := await self._search.find(repeat)):
                self._take(queue).confirm(found)
            else:
                self._take(queue).append()

    def _take(self, queue: _Queue) -> WaitingSend:
        send, _ = queue.popleft()
        self._count -= 1
        self._size -= send.size
        return send

    def _fail(self, queue: _Queue, error: LedgerMQError) -> None:
        while queue:
            self._take(queue).fail(error)

    def step_down(self) -> None:
        """Fail all sends: another leader may store them before this node leads again."""
        for task in self._tasks:
            task.cancel()
        while self.by_connection:
            self._fail(self.by_connection.popitem()[1], not_leader())

    async def close(self) -> None:
        """Fail all sends, and end the searches."""
        self.step_down()
        await cancel_all(*self._tasks)
        await self._search.close()
