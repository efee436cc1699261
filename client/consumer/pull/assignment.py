"""One queue assigned to a consumer: its pulls and the messages not yet acknowledged."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, NamedTuple

import msgspec

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.logger import get_logger
from ledgermq.client.arguments import MAX_INT64, count_limit
from ledgermq.client.consumer.handlers.key_order import KeyOf
from ledgermq.client.consumer.pulls import PullReply, PullTarget
from ledgermq.client.consumer.queue_calls import QueueCalls
from ledgermq.client.consumer.start_offset import StartOffsets
from ledgermq.client.errors import BrokerRefused, ClientError, RequestFailed
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.failure import FOLLOW_LEADER_CODES
from ledgermq.client.routing.instance import Instance
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.bodies.consumer import Finished
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.message.priority import PRIORITY

from .process_queue import ProcessQueue

log = get_logger(__name__)

# The pause after a failed pull doubles up to the maximum; a successful pull resets it.
_FIRST_RETRY_PAUSE_S, _MAX_RETRY_PAUSE_S = 0.05, 1.0
_START_TIMEOUT_MS = 3000
# A broker normally holds a pull until a message arrives. If an empty reply comes faster than this,
# pause before the next pull, or the loop would spin.
_FAST_REPLY_MS, _FAST_REPLY_PAUSE_S = 20, 0.05
# After so long without a pull, the topic may have been deleted and created again unnoticed.
_UNWATCHED_MS = 1000
# Pulling pauses when this many messages behind an unfinished one are done, because a killed process
# would repeat them; a higher limit of cached messages raises this one too.
_MAX_DONE_AHEAD = 1000
# Messages per pull. Brokers return fewer if their limit is lower; RocketMQ's default is 32.
_MIN_BATCH, _MAX_BATCH = 32, 256
# A consumer that may cache few bytes pulls few messages, because their sizes are unknown.
_LIMIT_BYTES_PER_MESSAGE = 64 << 10
# The broker does not know this client or its subscription yet; a heartbeat registers both.
_NEEDS_HEARTBEAT = frozenset(
    {ResponseCode.SUBSCRIPTION_NOT_EXIST, ResponseCode.SUBSCRIPTION_NOT_LATEST}
)
# A node that starts, stops or has no leader responds with these.
_OF_OUTAGES = FOLLOW_LEADER_CODES | _NEEDS_HEARTBEAT
# Errors that a retry cannot fix; they are raised to the application.
_PERMANENT_REFUSALS = frozenset(
    {ResponseCode.SUBSCRIPTION_PARSE_FAILED, ResponseCode.REQUEST_CODE_NOT_SUPPORTED}
)


class Limits(NamedTuple):
    """Flow control of one queue.

    Attributes:
        max_messages: pulling pauses at this many unacknowledged messages.
        max_bytes: likewise, for the bytes of their bodies.
    """

    max_messages: int
    max_bytes: int

    @classmethod
    def of(cls, max_messages: int, max_bytes: int) -> Limits:
        """Check the arguments of a consumer."""
        return cls(
            count_limit("max_cached_messages", max_messages),
            count_limit("max_cached_bytes", max_bytes, most=MAX_INT64),
        )

    @property
    def batch(self) -> int:
        """The maximum number of messages in one pull, by which it can exceed the limits."""
        share = min(self.max_messages // 4, self.max_bytes // _LIMIT_BYTES_PER_MESSAGE)
        return min(max(share, _MIN_BATCH), _MAX_BATCH, self.max_messages)


class Received(msgspec.Struct, eq=False):
    """A pulled message and where to acknowledge it.

    Attributes:
        process_queue: the one the message was added to; after an offset reset the assignment has
            a new one.
        max_batch: see `Delivery`.
    """

    assignment: Assignment
    process_queue: ProcessQueue
    message: MessageExt
    offset: int
    max_batch: int = 0

    def is_deliverable(self) -> bool:
        """Return whether the message is unacknowledged and its queue stays with this member."""
        return self.process_queue.is_open(self.offset) and not self.process_queue.retired


class Assignment:
    """A queue assigned to this consumer; pulls it until `revoke`.

    Each response causes the next pull. A task runs only while a pull must wait for the first
    offset, a route, a connection or the end of a pause.

    A restore, or a topic that is deleted and created again, puts new messages at offsets that were
    pulled before. So after each interruption the pull starts at the last message that has arrived.
    If the queue no longer has it, pulling continues at the first message that was stored later.

    Args:
        queue: the queue.
        subscription: the subscription of its topic.
        instance: the client.
        calls: sends the requests about the queue.
        start_offsets: finds the first offset to pull.
        limits: see `Limits`.
        deliver: called with the messages of each pull as its arguments.
        to_commit: returns the offset to commit with the next pull, or None.
        may_pull: returns when the member may read the queue's offset and messages.
        note: that of the previous holder, which may be empty; None without an order.
        key_of: returns a message's key in that order.

    Attributes:
        process_queue: None until the first offset is known.
        is_full: pulling waits for acknowledgements.
        last_pull_ms: time of the last pull request, ms since 1970.
        last_ack_ms: time of the last acknowledgement, at first that of the assignment.
    """

    def __init__(
        self,
        queue: MessageQueue,
        subscription: Subscription,
        instance: Instance,
        calls: QueueCalls,
        start_offsets: StartOffsets,
        limits: Limits,
        deliver: Callable[..., None],
        to_commit: Callable[[Assignment], int | None],
        may_pull: Callable[[MessageQueue], Awaitable[None]],
        note: Finished | None,
        key_of: KeyOf,
    ) -> None:
        self.queue = queue
        self.process_queue: ProcessQueue | None = None
        self.is_full = False
        self.last_pull_ms = self.last_ack_ms = wall_ms()
        self._instance = instance
        self._puller = calls.puller(queue, subscription, limits.batch)
        self._calls = calls
        self._start_offsets = start_offsets
        self._limits = limits
        self._deliver = deliver
        self._to_commit = to_commit
        self._may_pull = may_pull
        self._note, self._key_of = note, key_of
        self._pause_s = _FIRST_RETRY_PAUSE_S
        # The key of the last rejection that was logged; the queues of a topic share it.
        self._rejection: tuple[str, str, int] | None = None
        # Increased whenever pulling stops, so that the response to an earlier pull is ignored.
        self._stops = 0
        # The connection and the time of the last response that continued the process queue.
        self._connection: Connection | None = None
        self._continued_ms = 0
        self._task = self._spawn(self._connect_and_pull())
        self._committing: asyncio.Task[None] | None = None

    def commit_in_background(self, commit: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start a commit unless one runs. `pause` cancels it: a retry could undo a seek."""
        if self._committing is None or self._committing.done():
            self._committing = self._instance.spawn(f"commit {self.queue}", commit())

    async def checked_offset(self, queue: ProcessQueue, timeout_ms: int) -> int:
        """Return the offset to commit; it is lower if the queue has lost the pulled messages.

        A broker rejects an offset of a deleted topic only if the consumer stayed connected.
        """
        offset, last = queue.committable, queue.last
        if last is None or not (self._connection is None or self._connection.closed):
            return offset
        later = await self._calls.search_offset(self.queue, last[1] + 1, timeout_ms)
        return min(later, offset) if later <= last[0] else offset

    def check_again(self) -> None:
        """Let the next pull or commit check that the queue still has the pulled messages."""
        self._connection = None

    def reset(self, offset: int) -> None:
        """Continue at another offset; messages pulled before are not delivered or committed."""
        self.pause()
        self._note = self._note and Finished()
        self._restart_at(offset)
        self._task = self._spawn(self._connect_and_pull())

    def pause(self) -> None:
        """Stop pulling; the messages that have arrived can still be acknowledged."""
        self._stops += 1
        self.is_full = False
        self._task.cancel()
        self._instance.outage.forget(self)
        if self._committing is not None:
            self._committing.cancel()

    def retire(self) -> None:
        """Stop pulling; deliver none of the messages that no handler has yet."""
        self.pause()
        if self.process_queue is not None:
            self.process_queue.retired = True

    def revoke(self) -> None:
        """Stop pulling; no further message of the queue is delivered or committed."""
        self.pause()
        if self.process_queue is not None:
            self.process_queue.dropped = True

    def acknowledge(self, received: Received) -> None:
        """Record that the message was processed; pull again if that makes room."""
        if received.process_queue.acknowledge(received.offset):
            self.last_ack_ms = wall_ms()
            if self.is_full:
                # After the other acknowledgements of this loop iteration, which the pull commits.
                self.is_full = False
                self._task = self._spawn(self._pull_after(0))

    def waits_for_oldest(self, queue: ProcessQueue) -> bool:
        """Return whether pulling pauses because too much is done behind an unfinished message."""
        return queue.done_ahead >= max(self._limits.max_messages, _MAX_DONE_AHEAD)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._instance.spawn(f"pull {self.queue}", work)

    def _restart_at(self, offset: int) -> None:
        if self.process_queue is not None:
            self.process_queue.dropped = True
        finished = None
        if note := self._note:
            finished, self._note = note.messages if note.offset == offset else {}, Finished()
        self.process_queue = ProcessQueue(self.queue, offset, finished, self._key_of)
        self._continued_ms = 0

    def _pull(self, target: PullTarget | None = None) -> None:
        """Send the next pull, unless too many messages are unacknowledged."""
        queue = self.process_queue
        if queue is not None and (queue.is_full(*self._limits) or self.waits_for_oldest(queue)):
            self.is_full = True
        elif queue is None or (target := target or self._puller.connected_target()) is None:
            self._task = self._spawn(self._connect_and_pull())
        else:
            self._send(queue, target)

    def _send(self, queue: ProcessQueue, target: PullTarget) -> None:
        now_ms, offset, commit = mono_ms(), queue.next_pull, self._to_commit(self)
        if target.connection is not self._connection or now_ms - self._continued_ms > _UNWATCHED_MS:
            if queue.last is not None:
                offset = queue.last[0]
                commit = commit if target.connection is self._connection else None
            elif self._continued_ms and commit is not None:
                self._task = self._spawn(self._return_to_committed(queue))
                return
        self.last_pull_ms = wall_ms()
        done = partial(self._on_pulled, self._stops, queue, target, offset, now_ms)
        # A held pull would delay the end of an outage.
        may_wait = not self._instance.outage.is_failing(self)
        self._puller.send(target, offset, commit, done, may_wait=may_wait)

    async def _return_to_committed(self, queue: ProcessQueue) -> None:
        """Without a message to compare, continue at the group's offset if that is lower."""
        self._continued_ms = 0
        with suppress(ClientError):  # followers serve pulls without a leader
            offset = await self._start_offsets.first_offset(self.queue, _START_TIMEOUT_MS)
            if offset < queue.committable:
                self._restart_at(offset)
        self._pull()

    async def _return_to_time(
        self, queue: ProcessQueue, last: tuple[int, int], is_at_end: bool
    ) -> None:
        """Continue after the time of the `last` message, in a queue that seems to have lost it.

        `is_at_end`: the node's queue only ended before it. A former leader may be behind after its
        restart, so the leader's search decides.
        """
        try:
            offset = await self._calls.search_offset(self.queue, last[1] + 1, _START_TIMEOUT_MS)
        except ClientError as e:
            await self._handle_error(e)
            return
        if is_at_end and offset > last[0]:
            await self._pull_after(_FAST_REPLY_PAUSE_S)
            return
        self._restart_at(offset := min(offset, queue.committable))
        log.warning(
            "%s: the queue was restored or created again; continuing at offset %d instead of %d",
            self.queue,
            offset,
            queue.next_pull,
        )
        self._pull()

    async def _connect_and_pull(self) -> None:
        try:
            await self._may_pull(self.queue)
            if self.process_queue is None:
                offset = await self._start_offsets.first_offset(self.queue, _START_TIMEOUT_MS)
                self._restart_at(offset)
                log.info("%s: consuming from offset %d", self.queue, offset)
            target = await self._puller.connect()
        except ClientError as e:
            await self._handle_error(e)
        else:
            self._pull(target)

    async def _pull_after(self, pause_s: float) -> None:
        if pause_s:
            await asyncio.sleep(pause_s)
        if not self._instance.transport.closed:
            self._pull()

    def _on_pulled(
        self,
        stops: int,
        queue: ProcessQueue,
        target: PullTarget,
        offset: int,
        sent_ms: int,
        outcome: PullReply | ClientError,
    ) -> None:
        if stops != self._stops or self._instance.transport.closed:
            return
        self._connection = None
        if isinstance(outcome, ClientError):
            if isinstance(outcome, BrokerRefused) and outcome.code == ResponseCode.SYSTEM_ERROR:
                queue.last = None  # it may be in an archive that is unreachable
            self._task = self._spawn(self._handle_error(outcome))
            return
        self._pause_s = _FIRST_RETRY_PAUSE_S
        self._instance.outage.over(self)
        if self._rejection is not None:
            self._instance.once.forget(self._rejection)
            self._rejection = None
        self._puller.broker_id = outcome.header.suggest_which_broker_id
        try:
            messages = outcome.decode()
            if queue.last and _has_lost(queue.last, offset, target, outcome, messages):
                is_at_end = not outcome.moved and outcome.header.next_begin_offset <= offset
                self._task = self._spawn(self._return_to_time(queue, queue.last, is_at_end))
                return
            self._accept(queue, target, offset, outcome, messages)
        except Exception as e:  # noqa: BLE001 (further pulls would commit undelivered messages)
            self._instance.fail(f"pull {self.queue}", e)
            return
        if outcome.header.next_begin_offset == offset and mono_ms() - sent_ms < _FAST_REPLY_MS:
            self._task = self._spawn(self._pull_after(_FAST_REPLY_PAUSE_S))
        else:
            self._pull()

    def _accept(
        self,
        queue: ProcessQueue,
        target: PullTarget,
        offset: int,
        reply: PullReply,
        messages: list[MessageExt],
    ) -> None:
        """Deliver the messages of a response, or continue at the offset that it names."""
        header = reply.header
        if reply.moved and offset < queue.next_pull:
            queue.last = None  # it has expired
            return
        if not reply.moved:
            if offset == queue.next_pull or messages:
                self._connection, self._continued_ms = target.connection, mono_ms()
            new = queue.add(messages, header.next_begin_offset)
            if new and PRIORITY in new[0].properties:
                _warn_of_priorities(new[0].topic)
            self._deliver(*[Received(self, queue, m, m.queue_offset) for m in new])
            return
        log.warning(
            "%s: offset %d does not exist, the queue has %d to %d; continuing at %d",
            self.queue,
            queue.next_pull,
            header.min_offset,
            header.max_offset,
            header.next_begin_offset,
        )
        self._restart_at(header.next_begin_offset)

    async def _handle_error(self, error: ClientError) -> None:
        """Refresh the route or the registration, and pull again after a pause.

        All queues share one warning. A lost connection is a warning only if the next pull,
        which asks another node, fails too.

        Raises:
            ClientError: `error` itself, when a retry cannot succeed.
        """
        code = error.code if isinstance(error, BrokerRefused) else None
        if code in _PERMANENT_REFUSALS:
            raise error
        if isinstance(error, RequestFailed) and self._pause_s == _FIRST_RETRY_PAUSE_S:
            log.info("%s: %s", self.queue, error)
        elif code is None or code in _OF_OUTAGES:
            self._instance.outage.failed(f"{self.queue}: {error}", self)
        else:
            self._instance.outage.over(self)
            self._rejection = self.queue.topic, self.queue.broker_name, code
            self._instance.once.warning("%s: %s", self.queue, error, key=self._rejection)
        if code in _NEEDS_HEARTBEAT:
            self._instance.send_heartbeats()
        else:
            try:
                await self._instance.routes.refresh(self.queue.topic, rotate=True)
            except ClientError as e:
                log.debug("%s: %s", self.queue, e)
        pause_s, self._pause_s = self._pause_s, min(2 * self._pause_s, _MAX_RETRY_PAUSE_S)
        await self._pull_after(pause_s)


def _has_lost(
    last: tuple[int, int],
    offset: int,
    target: PullTarget,
    reply: PullReply,
    messages: list[MessageExt],
) -> bool:
    """Whether the response to a pull at `offset` shows that a queue has lost pulled messages."""
    header = reply.header
    if reply.moved:
        return offset > header.max_offset
    if offset != last[0]:
        return False
    if header.next_begin_offset <= offset:  # a follower may only be behind
        return target.is_leader and header.max_offset == offset
    return all((m.queue_offset, m.store_timestamp_ms) != last for m in messages)


@lru_cache(maxsize=1024)  # once for each topic
def _warn_of_priorities(topic: str) -> None:
    log.warning(
        "topic %s has messages with priorities, which a Consumer ignores; use a SimpleConsumer",
        topic,
    )
