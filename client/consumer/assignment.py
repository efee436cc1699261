"""One queue assigned to a consumer: its pull loop and the messages not yet acknowledged."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from ledgermq.client.errors import BrokerRefused, ClientError, RequestFailed
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance
from ledgermq.client.routing.route_table import MASTER_ID
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.clock import mono_ms, wall_ms
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.logger import get_logger
from ledgermq.remoting.message import MessageExt

from .process_queue import ProcessQueue
from .pulls import Pulled, PullReply
from .queue_calls import QueueCalls
from .start_offset import StartOffsets

log = get_logger(__name__)

# The pause after a failed pull doubles up to the maximum; a successful pull resets it.
_FIRST_RETRY_PAUSE_S, _MAX_RETRY_PAUSE_S = 0.05, 1.0
_START_TIMEOUT_MS = 3000
# A broker normally holds a pull until a message arrives. If an empty reply comes faster than this,
# pause before the next pull, or the loop would spin.
_FAST_REPLY_MS, _FAST_REPLY_PAUSE_S = 20, 0.05
# Decode a reply with at most this many messages before the next pull: overlapping decoding with the
# request would only add latency. Larger replies are decoded while the next pull is on its way.
_DECODE_AT_ONCE_MAX = 8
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
# Refusals that a retry cannot fix; they are raised to the application.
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
        is_paused: pulling waits for acknowledgements.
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
        self.revoked = False
        self.is_paused = False
        self.last_pull_ms = self.last_ack_ms = wall_ms()
        self._subscription = subscription
        self._instance = instance
        self._calls = calls
        self._start_offsets = start_offsets
        self._limits = limits
        self._batch = limits.batch
        self._deliver = deliver
        self._to_commit = to_commit
        self._space_freed = asyncio.Event()
        # The last reply, until its messages are decoded.
        self._undecoded: PullReply | None = None
        self._broker_id = MASTER_ID
        self._pause_s = _FIRST_RETRY_PAUSE_S
        self._last_error = ""
        self._task = self._start()

    def _start(self) -> asyncio.Task[None]:
        return self._instance.spawn(f"pull {self.queue}", self._run())

    def reset(self, offset: int) -> None:
        """Continue at another offset; messages pulled before are not delivered or committed."""
        if self.process_queue is not None:
            self.process_queue.dropped = True
        self.process_queue = ProcessQueue(self.queue, offset)
        # The broker may hold the last pull, at the old offset, for a while.
        self._task.cancel()
        self._undecoded = None
        self._task = self._start()

    def pause(self) -> None:
        """Stop pulling; the messages that have arrived can still be acknowledged."""
        self._task.cancel()

    def retire(self) -> None:
        """Stop pulling; deliver none of the messages that no handler has yet."""
        self.pause()
        if self.process_queue is not None:
            self.process_queue.retired = True

    def revoke(self) -> None:
        """Stop pulling; no further message of the queue is delivered or committed."""
        self.revoked = True
        if self.process_queue is not None:
            self.process_queue.dropped = True
        self._task.cancel()

    def acknowledge(self, received: Received) -> None:
        """Record that the message was processed, and resume a paused pull loop."""
        if received.process_queue.acknowledge(received.offset):
            self.last_ack_ms = wall_ms()
            if self.is_paused:
                self._resume()

    def _resume(self) -> None:
        self.is_paused = False
        self._space_freed.set()

    async def _run(self) -> None:
        while not self.revoked:
            try:
                if self.process_queue is None:
                    offset = await self._start_offsets.first_offset(self.queue, _START_TIMEOUT_MS)
                    self.process_queue = ProcessQueue(self.queue, offset)
                    log.info("%s: consuming from offset %d", self.queue, offset)
                await self._pull_once(self.process_queue)
            except ClientError as e:
                await self._handle_error(e)
            else:
                self._pause_s = _FIRST_RETRY_PAUSE_S
                self._last_error = ""

    async def _pull_once(self, queue: ProcessQueue) -> None:
        while self._is_full(queue):
            self.is_paused = True
            self._space_freed.clear()
            await self._space_freed.wait()
        started_ms, self.last_pull_ms = mono_ms(), wall_ms()
        offset = self._undecoded.pulled.next_offset if self._undecoded else queue.next_pull
        reply = await self._calls.pull(
            self.queue,
            offset,
            self._subscription,
            max_messages=self._batch,
            commit=self._to_commit(self),
            broker_id=self._broker_id,
        )
        pulled = reply.pulled
        self._broker_id = pulled.suggested_id
        if pulled.moved:
            self._restart_at(queue, pulled)
        elif pulled.next_offset - offset <= _DECODE_AT_ONCE_MAX:
            self._deliver_reply(queue, reply)
        else:
            self._undecoded = reply
            self._instance.spawn(f"decode {self.queue}", self._deliver_reply_later(queue, reply))
        is_new = pulled.next_offset > offset and not pulled.moved
        if not is_new and mono_ms() - started_ms < _FAST_REPLY_MS:
            await asyncio.sleep(_FAST_REPLY_PAUSE_S)

    def waits_for_oldest(self, queue: ProcessQueue) -> bool:
        """Return whether pulling pauses because too much is done behind an unfinished message."""
        return queue.done_ahead >= max(self._limits.max_messages, _MAX_DONE_AHEAD)

    def _is_full(self, queue: ProcessQueue) -> bool:
        """Return whether pulling must pause.

        An undecoded reply counts as a full batch of messages, with its encoded size.
        """
        max_messages, max_bytes = self._limits
        if self._undecoded is not None:
            max_messages -= self._batch
            max_bytes -= len(self._undecoded.records)
        return self.waits_for_oldest(queue) or queue.is_full(max_messages, max_bytes)

    def _deliver_reply(self, queue: ProcessQueue, reply: PullReply) -> None:
        new = queue.add(reply.decode(), reply.pulled.next_offset)
        self._deliver(*[Received(self, queue, message, message.queue_offset) for message in new])

    async def _deliver_reply_later(self, queue: ProcessQueue, reply: PullReply) -> None:
        """Decode a reply in the event loop's next turn, after the next pull has been sent."""
        try:
            if not queue.dropped:
                self._deliver_reply(queue, reply)
        except Exception:
            # Further pulls would commit offsets behind these undelivered messages.
            self._task.cancel()
            raise
        if self._undecoded is reply:
            self._undecoded = None
            self._resume()

    def _restart_at(self, queue: ProcessQueue, pulled: Pulled) -> None:
        log.warning(
            "%s: offset %d does not exist, the queue has %d to %d; continuing at %d",
            self.queue,
            queue.next_pull,
            pulled.min_offset,
            pulled.max_offset,
            pulled.next_offset,
        )
        queue.dropped = True
        self.process_queue = ProcessQueue(self.queue, pulled.next_offset)

    async def _handle_error(self, error: ClientError) -> None:
        """Refresh the route or the registration and pause before the next pull.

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
        await asyncio.sleep(self._pause_s)
        self._pause_s = min(2 * self._pause_s, _MAX_RETRY_PAUSE_S)
