"""Routes messages of exchanges to a shared queue that their publishers have not declared.

A publisher writes a task to the queues that it knows. It also writes each persistent message of an
exchange to a topic that all exchanges share. The workers of a queue read that topic as one consumer
group, and copy the messages that match the queue's bindings into the queue.

For an `auto_delete` queue they also read the bus. Such queues often listen to transient messages,
and publishers of version 0.1 put their tasks there.
"""

import asyncio
from typing import Final

from kombu.utils.json import loads

from ledgermq.base.tasks import start_task
from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import ClientError, MissingLibrary
from ledgermq.remoting.message import MessageExt

from .link import BUS, KEPT, STORED_IN, Link
from .logs import log, outage_of
from .names import exchange_tag, is_transient, queue_tag, topic_of
from .target import SEND_S

_POLL_S: Final = 5.0
_PAUSE_S: Final = 0.5


class BoundQueue:
    """Copies the messages of exchanges into one queue, if they match that queue's bindings.

    Messages that were sent before the queue's first worker started are skipped.
    """

    def __init__(self, link: Link, queue: str) -> None:
        self._link = link
        self._queue = queue
        self._bindings = link.declared.bindings_of(queue)
        self._outage = outage_of(f"exchanges of queue {queue}")
        self._reading: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start reading with the current bindings; return after the first attempt to connect."""
        await self.stop()
        tags = {KEPT: sorted(map(exchange_tag, self._bindings.exchanges))}
        if self._queue in self._link.declared.auto_delete:
            tags[BUS] = [queue_tag(self._queue), *tags[KEPT]]
        if sources := {source: " || ".join(some) for source, some in tags.items() if some}:
            tried = asyncio.Event()
            self._reading = start_task(self._read(sources, tried))
            self._reading.add_done_callback(lambda _: tried.set())
            await tried.wait()

    async def stop(self) -> None:
        """Stop reading."""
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
                async with SimpleConsumer(
                    group, topics, start="latest", timeout=SEND_S, **link.options
                ) as reader:
                    tried.set()
                    while True:
                        for message in await reader.receive(timeout=_POLL_S):
                            try:
                                await self._put(message, is_kept=message.topic == kept)
                            except MissingLibrary as e:  # the broker delivers it again
                                log.warning("queue %s: %s", self._queue, e)
                            else:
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
            is_wanted = self._bindings.matches(exchange, key) if exchange else key == self._queue
            is_stored = self._queue in properties.pop(STORED_IN, ())
            is_copy = exchange and not is_kept and not is_transient(payload)
        except (ValueError, KeyError, TypeError, AttributeError) as e:
            log.warning("queue %s: ignoring a message not in Kombu's format: %r", self._queue, e)
            return
        if is_wanted and not is_stored and not is_copy:
            await self._link.put(self._queue, payload)
