"""Reads any queue from any offset, without a consumer group."""

import asyncio
from abc import ABC, abstractmethod
from typing import Any, Self, override

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.client.arguments import (
    MAX_INT64,
    Seconds,
    count_limit,
    to_ms,
    to_wait_ms,
    whole_number,
)
from ledgermq.client.async_with import enter, leave
from ledgermq.client.connection.encryption import Tls
from ledgermq.client.outgoing import check_topic
from ledgermq.client.result import MessageQueue, check_queue
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.nameservers import NameServer
from ledgermq.client.sources import ProfilePath, Sources
from ledgermq.client.subscription import SQL, TAG, Subscription
from ledgermq.remoting.names import TOOLS_GROUP

from .pulls import Pulled
from .queue_calls import SUSPEND_MS, QueueCalls

DEFAULT_TIMEOUT_S = 3.0
PULL_BATCH = 32
# The pause of `read` after an empty response for which the broker has not waited.
_PAUSE_MS = 50


class QueueReads[V = Any](ABC):
    """The calls about single queues that a `Reader` and a `PullConsumer` have."""

    def __init__(self, instance: Instance, calls: QueueCalls, timeout_ms: int) -> None:
        self._instance = instance
        self._calls = calls
        self._default_timeout_ms = timeout_ms
        self._is_used = False

    @abstractmethod
    async def start(self) -> Self:
        """Connect; `async with` calls this."""

    @abstractmethod
    async def close(self) -> None:
        """Close the connections; a second call does nothing."""

    __aenter__, __aexit__ = enter, leave

    def _use(self) -> None:
        self._is_used = True
        self._instance.check()

    def _before_read(self, queue: MessageQueue) -> None:  # noqa: B027 (a `Reader` has no group)
        """Prepare for a pull that is not that of an assigned queue."""

    async def queues(self, topic: str, *, timeout: Seconds | None = None) -> list[MessageQueue]:
        """Return the readable queues of a topic.

        Raises:
            TopicNotFound, NameServerUnreachable: see each.
        """
        self._use()
        check_topic(topic)
        route = await self._instance.routes.get(topic, self._timeout_ms(timeout))
        return list(route.read_queues)

    async def read(
        self,
        queue: MessageQueue,
        offset: int,
        *,
        max: int = PULL_BATCH,  # noqa: A002 (as in `PullConsumer.poll`)
        timeout: Seconds = 0.0,
        tags: str = "*",
        sql: str | None = None,
    ) -> Pulled[V]:
        """Read any queue from any offset; committed offsets are not changed.

        It passes all stored messages that do not match, so an empty result is the queue's end.

        Args:
            queue: the queue to read.
            offset: the first offset; see `Pulled.moved` if it does not exist.
            max: the maximum number of messages.
            timeout: seconds to wait if there is no message.
            tags: "*", or tags joined by "||".
            sql: a filter instead of tags, see `Consumer`.

        Raises:
            NoLeader, BrokerRefused, RequestFailed: see each.
        """
        self._use()
        check_queue(queue)
        offset, most = (
            whole_number("offset", offset, -MAX_INT64, MAX_INT64),
            count_limit("max", max),
        )
        deadline_ms = mono_ms() + to_wait_ms("timeout", timeout)
        expression, kind = (tags, TAG) if sql is None else (sql, SQL)
        subscription = Subscription(queue.topic, expression, wall_ms(), kind)
        self._before_read(queue)
        end = None
        while True:
            asked_ms = mono_ms()
            suspend_ms = sorted((0, deadline_ms - asked_ms, SUSPEND_MS))[1]  # brokers limit it
            reply = await self._calls.pull(
                queue, offset, subscription, max_messages=most, suspend_ms=suspend_ms
            )
            pulled = reply.result()
            end = end or pulled.max_offset
            left_ms = deadline_ms - mono_ms()
            is_at_end = not offset < pulled.next_offset < end
            if pulled.messages or pulled.moved or (is_at_end and left_ms <= 0):
                return pulled
            if pulled.next_offset <= offset and mono_ms() - asked_ms < _PAUSE_MS:
                await asyncio.sleep(min(_PAUSE_MS, left_ms) / 1000)
            offset = pulled.next_offset

    async def min_offset(self, queue: MessageQueue, *, timeout: Seconds | None = None) -> int:
        """Return the oldest offset of a queue."""
        self._use()
        check_queue(queue)
        return await self._calls.min_offset(queue, self._timeout_ms(timeout))

    async def max_offset(self, queue: MessageQueue, *, timeout: Seconds | None = None) -> int:
        """Return the offset that the next message of a queue will get."""
        self._use()
        check_queue(queue)
        return await self._calls.max_offset(queue, self._timeout_ms(timeout))

    def _timeout_ms(self, timeout: Seconds | None) -> int:
        return self._default_timeout_ms if timeout is None else to_ms("timeout", timeout)


class Reader(QueueReads):
    """Reads queues without a consumer group: brokers store no offsets for it.

    An account needs SUB for the topic, and for the group TOOLS_CONSUMER. What it reads stays
    unread for retention; if no consumer group reads the topic, see `Admin.mark_topic_read`.

    Example:
        async with Reader() as reader:
            for queue in await reader.queues("Orders"):
                print((await reader.read(queue, 0)).messages)

    Args:
        nameserver, profile, tls, access_key, secret_key: see `Producer`.
        timeout: seconds for the start; also the default for offset requests.
    """

    def __init__(
        self,
        nameserver: NameServer = None,
        *,
        profile: ProfilePath = None,
        tls: Tls = None,
        timeout: Seconds = DEFAULT_TIMEOUT_S,
        access_key: str | None = None,
        secret_key: str | None = None,
    ) -> None:
        sources = Sources(profile)
        keys = sources.credentials(access_key, secret_key)
        instance = Instance("Reader", nameserver, tls=tls, sources=sources, keys=keys)
        super().__init__(instance, QueueCalls(instance, TOOLS_GROUP), to_ms("timeout", timeout))

    async def start(self) -> Self:
        """Connect; `async with` calls this.

        Raises:
            NameServerUnreachable: none responded.
        """
        await self._instance.start(timeout_ms=self._default_timeout_ms)
        return self

    @override
    async def close(self) -> None:
        self._calls.close()
        await self._instance.close()
