"""Watches the sources of waiting simple consumers, with one held notification request for each.

All consumers of a group share a watch. It takes no message, and no wake-up from another consumer.
Only a broker that has called a source quiet gets one; those of Java and of 0.10.0 never do.
"""

import asyncio
from collections.abc import Hashable, Iterable
from functools import partial
from random import sample
from typing import Final, NamedTuple

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.routing.instance import Instance
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.pop import (
    CancelPopRequest,
    NotificationRequest,
    NotificationResponse,
)

_ANY_QUEUE: Final = -1
_HOLD_MS: Final = 60_000
# The watches that are held for all consumers of a user. Further sources are asked, like busy ones.
_MAX_HELD: Final = 10_000
# After a message, a source gets no watch for this long: one that ends soon costs more than asking.
_BUSY_MS: Final = 5000
# The time for the response to a watch after its hold, and for that to a withdrawal.
_RESPONSE_MS: Final = 5000
# The number of sources without a watch that are asked together, and the time for their responses.
# If there are more such sources, a random choice of them is asked.
_MAX_ASKED: Final = 16
_ASK_MS: Final = 500
_UNKNOWN: Final = NotificationResponse(has_msg=False)


class Source(NamedTuple):
    """A topic at a broker group, as a consumer group reads it; `leader` is None without one."""

    group: str
    topic: str
    leader: str | None
    is_ordered: bool


class Watches:
    """The watches of one account.

    Attributes:
        held: the connection and the opaque of each watch. Its source has no message for the group.
    """

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self.held: dict[Source, tuple[Connection, int]] = {}
        self._busy_until_ms: dict[Source, int] = {}
        self._sources: dict[Hashable, set[Source]] = {}
        # For each source, when each of its consumers has last needed it.
        self._readers: dict[Source, dict[Hashable, int]] = {}
        # The consumers that have not been woken since their last `follow`.
        self._waiting: dict[Hashable, asyncio.Event] = {}

    def follow(self, consumer: Hashable, sources: set[Source]) -> None:
        """Set the sources of a consumer, and end the watches that nobody needs any more."""
        for source in self._sources.get(consumer, sources) - sources:
            del self._readers[source][consumer]
            if not self._readers[source]:
                del self._readers[source]
                self._busy_until_ms.pop(source, None)
                if sent := self.held.get(source):
                    withdraw(*sent, source.group, source.topic, _ANY_QUEUE)
        self._sources[consumer], now_ms = sources, mono_ms()
        for source in sources:
            self._readers.setdefault(source, {})[consumer] = now_ms
        if consumer not in self._waiting:
            self._waiting[consumer] = asyncio.Event()

    def forget(self, consumer: Hashable) -> None:
        """Remove a consumer that has been closed."""
        self.follow(consumer, set())
        del self._sources[consumer]
        self.wake(consumer)

    def cover(self, consumer: Hashable) -> bool:
        """Whether all sources of a consumer have watches."""
        return consumer in self._waiting and self._sources[consumer] <= self.held.keys()

    async def wait(self, consumer: Hashable) -> None:
        """Wait until a source of a consumer has no watch, or its sources may have changed."""
        if self.cover(consumer):
            await self._waiting[consumer].wait()

    def wake(self, consumer: Hashable) -> None:
        """End the waits of a consumer."""
        if event := self._waiting.pop(consumer, None):
            event.set()

    def wake_all(self) -> None:
        """End all waits."""
        for consumer in list(self._waiting):
            self.wake(consumer)

    async def have_messages(self, sources: Iterable[Source]) -> bool:
        """Ask sources that have no watch whether they have messages, and watch the quiet ones."""
        asked = [(one, one.leader) for one in sources if one not in self.held and one.leader]
        if len(asked) > _MAX_ASKED:
            asked = sample(asked, _MAX_ASKED)
        if len(asked) == 1:
            return await self._ask(*asked[0])
        return bool(asked) and any(await gather(*(self._ask(*one) for one in asked)))

    async def _ask(self, source: Source, leader: str) -> bool:
        try:
            state = _state(await self._instance.request(leader, _request(source, 0), _ASK_MS))
        except LedgerMQError:
            return False
        if not state.lmq_quiet:
            self._note_busy(source)
        elif mono_ms() >= self._busy_until_ms.get(source, 0) and (
            connection := self._instance.transport.peek(leader)
        ):
            self._hold(source, connection)
        return state.has_msg

    def _note_busy(self, source: Source) -> None:
        if source in self._readers:
            self._busy_until_ms[source] = mono_ms() + _BUSY_MS

    def _hold(self, source: Source, connection: Connection) -> None:
        if source in self._readers and source not in self.held and len(self.held) < _MAX_HELD:
            command = _request(source, _HOLD_MS)
            self.held[source] = connection, command.opaque
            connection.call(command, _HOLD_MS + _RESPONSE_MS, partial(self._ended, source))

    def _ended(self, source: Source, outcome: RemotingCommand | Exception) -> None:
        """Renew a watch that has only expired and is still in use; otherwise wake its consumers."""
        connection, _ = self.held.pop(source)
        readers = self._readers.get(source, {})
        if not _state(outcome).lmq_quiet:
            self._note_busy(source)
        elif mono_ms() - max(readers.values(), default=0) < _HOLD_MS:
            self._hold(source, connection)
        if source not in self.held:
            for consumer in readers:
                self.wake(consumer)


def withdraw(connection: Connection, opaque: int, group: str, topic: str, queue_id: int) -> None:
    """Ask a broker to respond to a held pop or watch now; Java's brokers ignore that."""
    header = CancelPopRequest(
        consumer_group=group, topic=topic, queue_id=queue_id, lmq_cancels=opaque
    )
    command = request(RequestCode.POLLING_INFO, header.to_ext())
    connection.call(command, _RESPONSE_MS, lambda _outcome: None)


def _request(source: Source, hold_ms: int) -> RemotingCommand:
    header = NotificationRequest(
        consumer_group=source.group,
        topic=source.topic,
        queue_id=_ANY_QUEUE,
        poll_time=hold_ms,
        born_time=wall_ms(),
        order=source.is_ordered,
        lmq_watch=True,
    )
    return request(RequestCode.NOTIFICATION, header.to_ext())


def _state(outcome: RemotingCommand | Exception) -> NotificationResponse:
    if isinstance(outcome, Exception) or outcome.code != ResponseCode.SUCCESS:
        return _UNKNOWN
    try:
        return NotificationResponse.of(outcome)
    except LedgerMQError:
        return _UNKNOWN
