"""Sends the failed messages of a consumer that pulls back, or delivers them again itself."""

import asyncio
from bisect import bisect_left
from collections.abc import Callable
from time import monotonic

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import gather, wait_up_to
from ledgermq.client.consumer.handlers.retry_rules import MAX_LOCAL_DELAY_S, RetryRules, summary
from ledgermq.client.decisions import DELAY_LEVELS_S
from ledgermq.client.errors import ClientError
from ledgermq.client.stats import ConsumerStats

from .assignment import Received
from .member import Member
from .process_queue import ProcessQueue

log = get_logger(__name__)

# If a message cannot be sent back, this consumer delivers it again itself after this time.
_REDELIVER_S = 5.0
_DEAD_LETTER_LEVEL = -1


class Settlement:
    """Sends the failed messages of a consumer back, each after its delay.

    Args:
        member: delivers and acknowledges.
        rules: decide about each.
        timeout_ms: for sending messages back.
        stats: counts the outcomes.

    Attributes:
        sending: the number of messages that are being sent back.
    """

    def __init__(
        self, member: Member, rules: RetryRules, timeout_ms: int, stats: ConsumerStats
    ) -> None:
        self._member = member
        self.rules = rules
        self._timeout_ms = timeout_ms
        self._stats = stats
        self.sending = 0
        self._timers: set[asyncio.TimerHandle] = set()
        # Failed messages whose delay has not passed yet, and when it will have.
        self._waiting: dict[int, tuple[Received, float]] = {}
        # These send back the messages whose delay has passed.
        self._tasks: set[asyncio.Task[None]] = set()
        # Failed messages that this consumer will deliver again itself, by their id().
        self._redelivering: dict[int, Received] = {}
        member.before_hand_over = self.send_back_waiting

    def delayed(self) -> list[Received]:
        """Return the failed messages that wait in this process."""
        return [*self._redelivering.values(), *(received for received, _ in self._waiting.values())]

    async def failed(self, received: Received, error: BaseException | None = None) -> None:
        """Deliver a message again after its delay, or move it to the dead-letter topic.

        Args:
            received: the message.
            error: what its handler raised, for the log; None if the application has it.
        """
        if not received.process_queue.is_open(received.offset):
            if error is not None:
                log.warning(
                    "%s failed, which changes nothing, because it was acknowledged or released"
                    " before, or its queue has moved to another member",
                    describe(received),
                    exc_info=error,
                )
            self._member.ready.end_iteration(received)
            return
        plan = self.rules.plan(received.message, error)
        if error is not None:
            self.rules.log(describe(received), received.message, error, plan)
        if plan.dead:
            await self._send_back(received, _DEAD_LETTER_LEVEL, summary(error))
        elif self._member.ready.is_ordered:  # later messages with its key must wait for it
            self._redeliver_later(received, plan.delay_s)
        elif plan.delay_s > MAX_LOCAL_DELAY_S:
            await self._send_back(received, _level(plan.delay_s))
        elif plan.delay_s > 0:
            self._waiting[id(received)] = received, monotonic() + plan.delay_s
            self._call_later(plan.delay_s, lambda: self._send_back_waiting(received))
        else:
            await self._send_back(received)

    async def send_back_waiting(self, queue: ProcessQueue) -> None:
        """Let the broker wait for the delays of a queue's messages: commits can pass them then."""
        waiting = [w for w in self._waiting.values() if w[0].process_queue is queue]
        for received, _ in waiting:
            del self._waiting[id(received)]
        now_s = monotonic()
        await gather(*(self._send_back(r, _level(due_s - now_s)) for r, due_s in waiting))

    async def close(self) -> None:
        """Send back the messages that wait for their delay, and await those under way."""
        # A second call at the same time must wait for these tasks too.
        for received, _ in list(self._waiting.values()):
            self._send_back_waiting(received)
        try:
            # What is not sent back in time stays unacknowledged, and is delivered again too.
            await wait_up_to(self._timeout_ms / 1000, gather(*self._tasks))
        finally:
            for timer in self._timers:
                timer.cancel()

    def _send_back_waiting(self, received: Received) -> None:
        if self._waiting.pop(id(received), None) is not None:
            task = self._member.instance.spawn("send back", self._send_back(received))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _send_back(
        self, received: Received, delay_level: int = 0, error: str | None = None
    ) -> None:
        """Send a message back to the broker; if that fails, deliver it again here."""
        queue = received.process_queue
        if not queue.is_open(received.offset):
            self._member.ready.end_iteration(received)
            return
        once, key = self._member.instance.once, ("send back", received.message.broker_name)
        queue.sending += 1
        self.sending += 1
        try:
            await self._member.calls.send_back(
                received.message,
                self.rules.max_retries,
                self._timeout_ms,
                delay_level,
                error=error,
            )
        except asyncio.CancelledError:
            self._member.ready.add(received)
            raise
        except ClientError as e:
            text = "%s not sent back; redelivering failed messages locally meanwhile: %s"
            once.warning(text, describe(received), e, key=key)
            self._redeliver_later(received, _REDELIVER_S)
        else:
            once.forget(key)
            if delay_level == _DEAD_LETTER_LEVEL:
                self._stats.dead_lettered += 1
            else:
                self._stats.retried += 1
            self._member.acknowledge(received)
        finally:
            queue.sending -= 1
            self.sending -= 1
            self._member.settled.set()

    def _redeliver_later(self, received: Received, delay_s: float) -> None:
        def redeliver() -> None:
            self._redelivering.pop(id(received), None)
            received.message.reconsume_times += 1
            self._stats.retried += 1
            self._member.ready.add(received)

        self._redelivering[id(received)] = received
        self._call_later(delay_s, redeliver)

    def _call_later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Call `action` after a delay, unless the consumer is closed before."""

        def due() -> None:
            self._timers.discard(timer)
            action()

        timer = asyncio.get_running_loop().call_later(delay_s, due)
        self._timers.add(timer)


def _level(delay_s: float) -> int:
    """Return the first delay level that is not shorter than a delay."""
    return bisect_left(DELAY_LEVELS_S, delay_s) + 1


def describe(received: Received) -> str:
    """Name a message and its queue for the log."""
    return f"message {received.message.msg_id} of {received.assignment.queue}"
