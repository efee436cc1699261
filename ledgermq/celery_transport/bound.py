"""Brings messages of exchanges to a shared queue that their senders have not declared.

A sender puts a task into the queues that it knows. What it sends to an exchange, and wants to be
kept, is also in a topic that all exchanges share. The workers of a queue read it as one group, and
put what the queue is bound to into the queue.

For an `auto_delete` queue they also read the bus. Such queues often listen to transient messages,
and senders of version 0.1 put their tasks there.
"""

import asyncio
from typing import Final

from kombu.utils.json import loads

from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import ClientError
from ledgermq.remoting.message import MessageExt

from .link import BUS, KEPT, STORED_IN, Link
from .names import exchange_tag, is_transient, queue_tag, topic_of
from .outage import Outage, log
from .target import SEND_S

_POLL_S: Final = 5.0
_PAUSE_S: Final = 0.5


class BoundQueue:
    """Reads for one queue; the first worker of a queue starts at the end."""

    def __init__(self, link: Link, queue: str) -> None:
        self._link = link
        self._queue = queue
        self._bindings = link.declared.bindings_of(queue)
        self._outage = Outage(f"exchanges of queue {queue}")
        self._reading: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Read with the present bindings; return when the first attempt to start has ended."""
        await self.stop()
        tags = {KEPT: sorted(map(exchange_tag, self._bindings.exchanges))}
        if self._queue in self._link.declared.auto_delete:
            tags[BUS] = [queue_tag(self._queue), *tags[KEPT]]
        if sources := {source: " || ".join(some) for source, some in tags.items() if some}:
            tried = asyncio.Event()
            self._reading = asyncio.create_task(self._read(sources, tried))
            self._reading.add_done_callback(lambda _: tried.set())
            await tried.wait()

    async def stop(self) -> None:
        """Read no more."""
        if self._reading is not None:
            self._reading.cancel()
            await asyncio.wait([self._reading])

    async def _read(self, sources: dict[str, str], tried: asyncio.Event) -> None:
        link = self._link
        group = topic_of(f"{self._queue}-bound", link.target.virtual_host)
        while True:
            try:
                topics = {await link.catalog.common(name): tags for name, tags in sources.items()}
                kept = topic_of(KEPT, link.target.virtual_host)
                async with SimpleConsumer(group, topics, timeout=SEND_S, **link.options) as reader:
                    tried.set()
                    while True:
                        for message in await reader.receive(timeout=_POLL_S):
                            await self._put(message, is_kept=message.topic == kept)
                            await reader.ack(message)
                        self._outage.over()
            except ClientError as e:
                tried.set()
                self._outage.failed(e)
                await asyncio.sleep(_PAUSE_S)

    async def _put(self, message: MessageExt, *, is_kept: bool) -> None:
        try:
            payload = loads(message.body)
            properties = payload["properties"]
            sent_to = properties["delivery_info"]
            exchange, key = sent_to["exchange"], sent_to["routing_key"]
            is_wanted = self._bindings.take(exchange, key) if exchange else key == self._queue
            is_stored = self._queue in properties.pop(STORED_IN, ())
            is_copy = exchange and not is_kept and not is_transient(payload)
        except (ValueError, KeyError, TypeError, AttributeError) as e:
            log.warning("queue %s: a message is no message of Kombu: %r", self._queue, e)
            return
        if is_wanted and not is_stored and not is_copy:
            await self._link.put(self._queue, payload)
