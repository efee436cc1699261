"""Renews the leases that a push consumer has received through another mqproxy.

The consumer handles its prefetched messages even after their leases have ended, beside the next
holder of their key or queue. This mqproxy does not know these messages, so it has the leaders renew
all leases of the consumer at once; the attempt id of a lease begins with the name of its holder.

The leases that a consumer has when it connects are an *inheritance*. Each belongs to one only,
because behind an L7 balancer a consumer connects again and again. There are two kinds:

- The last mqproxy has reported that the response has arrived: the lease is *in progress*. Clients
  repeat an ack until it succeeds, so it is renewed as long as the consumer lives.
- The response may have been lost, and then the consumer never settles its messages. Such a lease is
  renewed only as long as the inheritance keeps shrinking.
"""

import os
from asyncio import sleep
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import Tasks, cancel_all, gather
from ledgermq.client.errors import BrokerRefused, ClientError, TopicNotFound
from ledgermq.client.result import MessageQueue
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.receipts import longest_renewal_ms
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.pop import RenewLeasesRequest, RenewLeasesResponse

from .client import Client, check_topic_count
from .inheritance import Inheritance, Rounds, Times

log = get_logger(__name__)

_HOLDER_BYTES, _ATTEMPT_BYTES = 8, 16
# The response of Java's brokers.
_UNKNOWN_REQUEST: Final = ResponseCode.REQUEST_CODE_NOT_SUPPORTED


class InheritedLeases:
    """The leases of one push consumer in a FIFO group."""

    def __init__(self, client: Client, config: ProxyConfig, is_alive: Callable[[], bool]) -> None:
        # With the account in it, no other user can name this holder.
        name = repr((client.keys and client.keys.access_key, client.id))
        self._holder = blake2b(name.encode(), digest_size=_HOLDER_BYTES).hexdigest()
        self._group = client.group
        self._upstream = client.shared.upstream
        self._times = Times(
            config.default_invisible_time_mills,
            longest_renewal_ms(config),
            config.renew_max_time_millis,
        )
        self._is_alive = is_alive
        self._remote = ""
        self._inheritance = Inheritance(mono_ms(), mono_ms())
        # By topic and broker group: the last pop time of the latest inheritance.
        self._until: dict[str, dict[str, int]] = {}
        self._running: dict[Rounds, MessageQueue] = {}
        self._tasks = Tasks()

    def attempt_id(self, of_client: str) -> str:
        """Return the attempt id for a pop of this consumer; some clients send none."""
        return self._holder + (of_client or os.urandom(_ATTEMPT_BYTES).hex())

    def add_topic(self, topic: str) -> None:
        """Include a topic in the inheritances, unless the consumer has named it before."""
        if topic not in self._until:
            check_topic_count(len(self._until) + 1)
            self._until[topic] = {}
            self._inheritance.shrank_ms = mono_ms()
            self._tasks.start(self._renew_topic(self._inheritance, topic))

    def calls_from(self, remote: str) -> None:
        """Begin an inheritance if the connection is new: the consumer may have been elsewhere."""
        self._remote = self._remote or remote
        if (
            remote != self._remote
            and mono_ms() >= self._inheritance.began_ms + self._times.round_ms
        ):
            self._remote, self._inheritance = remote, Inheritance(mono_ms(), mono_ms())
            for topic in self._until:
                self._tasks.start(self._renew_topic(self._inheritance, topic))

    async def close(self, *, hands_over: bool) -> None:
        """End the renewals; with a last one if the consumer continues at another mqproxy."""
        running = self._running.copy() if hands_over else {}
        await cancel_all(*self._tasks)
        await gather(*(self._round(*each, is_last=True) for each in running.items()))

    async def _renew_topic(self, inheritance: Inheritance, topic: str) -> None:
        """Renew an inheritance at each broker group, also at one that returns to the route soon."""
        routes, started = self._upstream.instance.routes, set[str]()
        end_ms = mono_ms() + self._times.longest_ms
        while inheritance is self._inheritance and mono_ms() < end_ms:
            try:
                await self._upstream.open(self._times.lease_ms)
                route = await (routes.fetch if started else routes.get)(topic, self._times.round_ms)
            except ClientError as e:
                log.info("inherited leases in %s were not renewed: %s", topic, e)
            else:
                for broker_name in {*route.brokers} - started:
                    started.add(broker_name)
                    self._tasks.start(self._renew(inheritance, MessageQueue(topic, broker_name, 0)))
            await sleep(self._times.round_ms / 1000)

    async def _renew(self, inheritance: Inheritance, queue: MessageQueue) -> None:
        """Renew an inheritance at a queue's broker group, until no lease is left to renew."""
        header = RenewLeasesRequest(
            consumer_group=self._group,
            topic=queue.topic,
            holder=self._holder,
            invisible_time=0,
            after=self._until[queue.topic].get(queue.broker_name, 0),
        )
        rounds = Rounds(header, inheritance, self._times, mono_ms())
        self._running[rounds] = queue
        try:
            while await self._round(rounds, queue):  # noqa: ASYNC110 - each round sends a request
                await sleep(self._times.round_ms / 1000)
        finally:
            del self._running[rounds]

    async def _round(self, rounds: Rounds, queue: MessageQueue, *, is_last: bool = False) -> bool:
        """Send the next request; return whether another one must follow."""
        if not rounds.prepare(mono_ms(), is_alive=self._is_alive(), is_last=is_last):
            return False
        timeout_ms = self._times.round_ms if is_last else self._times.lease_ms
        try:
            reply = await self._upstream.calls.ask(
                "renew leases", queue, RequestCode.RENEW_LEASES, rounds.header, timeout_ms
            )
            found = RenewLeasesResponse.of(reply)
        except ClientError as e:
            log.info("inherited leases at %s were not renewed: %s", queue.broker_name, e)
            is_unsupported = isinstance(e, BrokerRefused) and e.code == _UNKNOWN_REQUEST
            return not (is_unsupported or isinstance(e, TopicNotFound))
        if rounds.header.until is None:
            self._until[queue.topic][queue.broker_name] = found.until
        rounds.responded(found, mono_ms())
        return found.leased > 0
