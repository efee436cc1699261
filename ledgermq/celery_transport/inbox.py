"""Queues that belong to one process: replies, events, remote control, results of `rpc://`.

They have no topic. Their messages go through one topic, the bus; a process reads the bus from the
offset at which it declared the queue. Brokers keep no state for an inbox, so a dead worker leaves
nothing behind.
"""

import asyncio
import time
from collections import deque
from contextlib import suppress
from typing import Final

from kombu.utils.json import loads

from ledgermq.base.clock import wall_ms
from ledgermq.base.tasks import start_task
from ledgermq.client.errors import ClientError, MissingLibrary
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.message import MessageExt

from .link import STORED_IN, Link
from .logs import log, outage_of
from .names import Payload, exchange_tag, queue_tag

_POLL_S: Final = 15.0
# How often an inbox looks for new queues of the bus in the cached route.
_ROUTE_S: Final = 2.0
_BATCH: Final = 32
_PAUSE_S: Final = 0.1
_MAX_PAUSE_S: Final = 5.0
# An inbox fills up only if the process has stopped consuming; then the oldest messages are dropped.
_MAX_MESSAGES: Final = 100_000


class Inbox:
    """A queue of this process.

    Attributes:
        messages: received messages that are not yet delivered to a consumer.
        owners: the open connections that have declared the queue.
        used_s: when the program last used it, by `time.monotonic`.
    """

    def __init__(
        self, link: Link, queue: str, start: dict[MessageQueue, int], expires_s: float | None
    ) -> None:
        """Read the bus from `start` on, until the queue is unused for `expires_s`."""
        self.messages: deque[Payload] = deque(maxlen=_MAX_MESSAGES)
        self.owners: set[object] = set()
        self.used_s = time.monotonic()
        self._link = link
        self._queue = queue
        self._offsets = dict(start)
        # In the other queues of the bus, the time separates new messages from old ones.
        self._first_queues, self._since_ms = set(start), wall_ms()
        self._expires_s = expires_s
        self._bindings = link.declared.bindings_of(queue)
        self._outage = outage_of(f"queue {queue}")
        self._reading = start_task(self._read())

    def stop(self) -> None:
        """Stop reading."""
        self._reading.cancel()

    def rebind(self) -> None:
        """Restart reading with the current bindings, at the same offset so nothing is missed."""
        if self._link.inboxes.get(self._queue) is self:
            self.stop()
            self._reading = start_task(self._read())

    def _is_expired(self) -> bool:
        if self._expires_s is None or self._queue in self._link.listeners:
            return False
        return time.monotonic() > self.used_s + self._expires_s

    async def _read(self) -> None:
        exchanges = map(exchange_tag, self._bindings.exchanges)
        tags = " || ".join(sorted({queue_tag(self._queue), *exchanges}))
        readers: dict[MessageQueue, asyncio.Task[None]] = {}
        queues = list(self._offsets)
        try:
            while not self._is_expired():
                with suppress(ClientError):  # keep the known queues
                    queues = await self._link.bus_queues()
                for gone in readers.keys() - queues:
                    readers.pop(gone).cancel()
                for new in queues - readers.keys():
                    readers[new] = start_task(self._read_queue(new, tags))
                await asyncio.sleep(_ROUTE_S)
        finally:
            for reader in readers.values():
                reader.cancel()
        self._link.inboxes.pop(self._queue, None)
        self._link.declared.forget(self._queue)

    async def _read_queue(self, bus: MessageQueue, tags: str) -> None:
        pause_s = _PAUSE_S
        while True:
            try:
                found = await self._link.reader.read(
                    bus, self._offsets.get(bus, 0), max=_BATCH, timeout=_POLL_S, tags=tags
                )
            except ClientError as e:
                self._outage.failed(e)
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, _MAX_PAUSE_S)
                continue
            self._outage.over()
            pause_s, self._offsets[bus] = _PAUSE_S, found.next_offset
            for message in found.messages:
                if bus in self._first_queues or message.store_timestamp_ms >= self._since_ms:
                    self._take(message)
            if found.messages:
                for notify in self._link.listeners.get(self._queue, ()):
                    notify()

    def _take(self, message: MessageExt) -> None:
        try:
            payload = loads(message.body)
            sent_to = payload["properties"]["delivery_info"]
            payload["properties"].pop(STORED_IN, None)
            exchange, key = sent_to["exchange"], sent_to["routing_key"]
            # Tags of different names can be equal.
            if self._bindings.matches(exchange, key) if exchange else key == self._queue:
                self.messages.append(payload)
        except (ValueError, KeyError, TypeError, MissingLibrary) as e:
            log.warning("queue %s: ignoring a message not in Kombu's format: %r", self._queue, e)
