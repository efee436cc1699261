"""One queue assigned to a consumer: its pulls and the messages not yet acknowledged."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import lru_cache, partial
from typing import Any, NamedTuple

import msgspec

from ledgermq.client.errors import BrokerRefused, ClientError, RequestFailed
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.clock import mono_ms, wall_ms
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.logger import get_logger
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.message.priority import PRIORITY

from .process_queue import ProcessQueue
from .pulls import PullReply, PullTarget
from .queue_calls import QueueCalls
from .start_offset import StartOffsets

log = get_logger(__name__)

# The pause after a failed pull doubles up to the maximum; a successful pull resets it.
_FIRST_RETRY_PAUSE_S, _MAX_RETRY_PAUSE_S = 0.05, 1.0
_START_TIMEOUT_MS = 3000
# A broker normally holds a pull until a message arrives. If an empty reply comes faster than this,
# pause before the next pull, or the loop would spin.
_FAST_REPLY_MS, _FAST_REPLY_PAUSE_S = 20, 0.05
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

    @property
    def batch(self) -> int:
        """The maximum number of messages in one pull, by which it can exceed the limits."""
        share = min(self.max_messages // 4, self.max_bytes // _LIMIT_BYTES_PER_MESSAGE)
        return min(max(share, _MIN_BATCH), _MAX_BATCH)


class Received(msgspec.Struct, eq=False):
    """A pulled message and where to acknowledge it.

    Attributes:
        process_queue: the one the message was added to; after an offset reset the assignment has
            a new one.
    """

    assignment: "Assignment"
    process_queue: ProcessQueue
    message: MessageExt
    offset: int

    def is_deliverable(self) -> bool:
        """Return whether the message is unacknowledged and its queue stays with this member."""
        return self.process_queue.is_open(self.offset) and not self.process_queue.retired


class Assignment:
    """A queue assigned to this consumer; pulls it until `revoke`.

    Each response causes the next pull. A task runs only while a pull must wait for the first
    offset, a route, a connection or the end of a pause.

    Args:
        queue: the queue.
        subscription: the subscription of its topic.
        instance: the client.
        calls: sends the requests about the queue.
        start_offsets: finds the first offset to pull.
        limits: see `Limits`.
        deliver: called with the messages of each pull as its arguments.
        to_commit: returns the offset to commit with the next pull, or None.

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
        to_commit: Callable[["Assignment"], int | None],
    ) -> None:
        self.queue = queue
        self.process_queue: ProcessQueue | None = None
        self.is_full = False
        self.last_pull_ms = self.last_ack_ms = wall_ms()
        self._instance = instance
        self._puller = calls.puller(queue, subscription, limits.batch)
        self._start_offsets = start_offsets
        self._limits = limits
        self._deliver = deliver
        self._to_commit = to_commit
        self._pause_s = _FIRST_RETRY_PAUSE_S
        self._last_error = ""
        # Increased whenever pulling stops, so that the response to an earlier pull is ignored.
        self._stops = 0
        self._task = self._spawn(self._connect_and_pull())

    def reset(self, offset: int) -> None:
        """Continue at another offset; messages pulled before are not delivered or committed."""
        self.pause()
        self._restart_at(offset)
        self._task = self._spawn(self._connect_and_pull())

    def pause(self) -> None:
        """Stop pulling; the messages that have arrived can still be acknowledged."""
        self._stops += 1
        self.is_full = False
        self._task.cancel()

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
        self.process_queue = ProcessQueue(self.queue, offset)

    def _pull(self, target: PullTarget | None = None) -> None:
        """Send the next pull, unless too many messages are unacknowledged."""
        queue = self.process_queue
        if queue is not None and (queue.is_full(*self._limits) or self.waits_for_oldest(queue)):
            self.is_full = True
        elif queue is None or (target := target or self._puller.connected_target()) is None:
            self._task = self._spawn(self._connect_and_pull())
        else:
            self.last_pull_ms = wall_ms()
            done = partial(self._on_pulled, self._stops, queue, mono_ms())
            self._puller.send(target, queue.next_pull, self._to_commit(self), done)

    async def _connect_and_pull(self) -> None:
        try:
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
        self, stops: int, queue: ProcessQueue, sent_ms: int, outcome: PullReply | ClientError
    ) -> None:
        if stops != self._stops or self._instance.transport.closed:
            return
        if isinstance(outcome, ClientError):
            self._task = self._spawn(self._handle_error(outcome))
            return
        self._pause_s, self._last_error = _FIRST_RETRY_PAUSE_S, ""
        offset = queue.next_pull
        try:
            self._accept(queue, outcome)
        except Exception as e:  # noqa: BLE001 (further pulls would commit undelivered messages)
            self._instance.fail(f"pull {self.queue}", e)
            return
        if queue.next_pull == offset and mono_ms() - sent_ms < _FAST_REPLY_MS:
            self._task = self._spawn(self._pull_after(_FAST_REPLY_PAUSE_S))
        else:
            self._pull()

    def _accept(self, queue: ProcessQueue, reply: PullReply) -> None:
        """Deliver the messages of a response, or continue at the offset that it names."""
        header = reply.header
        self._puller.broker_id = header.suggest_which_broker_id
        if not reply.moved:
            new = queue.add(reply.decode(), header.next_begin_offset)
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

        An error that repeats is logged once. A lost connection is a warning only if the next pull,
        which asks another node, fails too.

        Raises:
            ClientError: `error` itself, when a retry cannot succeed.
        """
        code = error.code if isinstance(error, BrokerRefused) else None
        if code in _PERMANENT_REFUSALS:
            raise error
        if isinstance(error, RequestFailed) and self._pause_s == _FIRST_RETRY_PAUSE_S:
            log.info("%s: %s", self.queue, error)
        elif str(error) != self._last_error:
            self._last_error = str(error)
            log.warning("%s: %s", self.queue, error)
        if code in _NEEDS_HEARTBEAT:
            self._instance.send_heartbeats()
        else:
            try:
                await self._instance.routes.refresh(self.queue.topic, rotate=True)
            except ClientError as e:
                log.debug("%s: %s", self.queue, e)
        pause_s, self._pause_s = self._pause_s, min(2 * self._pause_s, _MAX_RETRY_PAUSE_S)
        await self._pull_after(pause_s)


@lru_cache(maxsize=1024)  # once for each topic
def _warn_of_priorities(topic: str) -> None:
    log.warning(
        "topic %s has messages with priorities, which a Consumer ignores; use a SimpleConsumer",
        topic,
    )
