"""Renews the leases that a push consumer has received through another mqproxy.

The consumer handles its prefetched messages even after their leases have ended, beside the next
holder of their key or queue. This mqproxy does not know these messages, so it has the leaders renew
all leases of the consumer at once; the attempt id of a lease begins with the name of its holder.

The consumer may never settle some of them, because a response or an ack was lost. But it begins its
messages in the order of their pops. So each inherited message that it settles renews the later
ones: every handler starts with a whole lease, and a lost message returns one lease after its turn.
"""

import asyncio
import os
from hashlib import blake2b
from typing import Final

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import Tasks, cancel_all
from ledgermq.client.errors import ClientError
from ledgermq.client.result import MessageQueue
from ledgermq.proxy.receipts import Receipt
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.pop import RenewLeasesRequest

from .client import Client, check_topic_count

log = get_logger(__name__)

# The most rounds of renewals in the time of one lease.
_ROUNDS: Final = 6
_HOLDER_BYTES, _ATTEMPT_BYTES = 8, 16


class InheritedLeases:
    """The leases of one push consumer in a FIFO group; a renewal lasts `invisible_ms`."""

    def __init__(self, client: Client, invisible_ms: int) -> None:
        # With the account in it, no other user can name this holder.
        name = repr((client.keys and client.keys.access_key, client.id))
        self._holder = blake2b(name.encode(), digest_size=_HOLDER_BYTES).hexdigest()
        self._group = client.group
        self._upstream: Upstream = client.shared.upstream
        self._invisible_ms = invisible_ms
        self._topics: set[str] = set()
        # The earliest pop time of the inherited messages that were settled since the last round.
        self._since_ms: int | None = None
        self._pause: asyncio.TimerHandle | None = None
        self._tasks = Tasks()

    def attempt_id(self, of_client: str) -> str:
        """Return the attempt id for a pop of this consumer; some clients send none."""
        return self._holder + (of_client or os.urandom(_ATTEMPT_BYTES).hex())

    def add_topic(self, topic: str) -> None:
        """Renew all leases in a topic, unless the consumer has named it before."""
        if topic not in self._topics:
            check_topic_count(len(self._topics) + 1)
            self._topics.add(topic)
            self._tasks.start(self._renew_topic(topic, 0))

    def settling(self, receipt: Receipt) -> None:
        """Record that the consumer has finished a message that this mqproxy does not hold."""
        if self._topics and receipt.is_renewable:
            pop_ms = receipt.handle.pop_time
            self._since_ms = pop_ms if self._since_ms is None else min(self._since_ms, pop_ms)
            if self._pause is None:
                self._round()

    async def close(self) -> None:
        """End the renewals."""
        self._topics.clear()
        if self._pause is not None:
            self._pause.cancel()
        await cancel_all(*self._tasks)

    def _round(self) -> None:
        since_ms, self._since_ms, self._pause = self._since_ms, None, None
        if since_ms is not None:
            for topic in self._topics:
                self._tasks.start(self._renew_topic(topic, since_ms))
            pause_s = self._invisible_ms / _ROUNDS / 1000
            self._pause = asyncio.get_running_loop().call_later(pause_s, self._round)

    async def _renew_topic(self, topic: str, since_ms: int) -> None:
        header = RenewLeasesRequest(
            consumer_group=self._group,
            topic=topic,
            holder=self._holder,
            since=since_ms,
            invisible_time=self._invisible_ms,
        )
        try:
            await self._upstream.open(self._invisible_ms)
            route = await self._upstream.instance.routes.get(topic, self._invisible_ms)
        except ClientError as e:
            log.info("inherited leases in %s could not be renewed: %s", topic, e)
        else:
            await asyncio.gather(*(self._renew_at(name, header) for name in route.brokers))

    async def _renew_at(self, broker_name: str, header: RenewLeasesRequest) -> None:
        queue, code = MessageQueue(header.topic, broker_name, 0), RequestCode.RENEW_LEASES
        try:
            await self._upstream.calls.ask("renew leases", queue, code, header, self._invisible_ms)
        except ClientError as e:  # also from brokers of 0.3.0 and of Java, which lack the request
            log.info("inherited leases in %s could not be renewed: %s", header.topic, e)
