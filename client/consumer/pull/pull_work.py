"""Settles the messages of `Consumer`, for its handlers and its loops."""

from collections.abc import Iterable
from contextlib import suppress
from typing import override

from ledgermq.base.errors import PeerError
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import gather
from ledgermq.client.consumer.handlers.loop_exit import Outcome
from ledgermq.client.consumer.handlers.work import Work
from ledgermq.client.consumer.running_info import handler_info
from ledgermq.client.decisions import Pause, Reject, Retry
from ledgermq.client.errors import ClientClosed, ClientError
from ledgermq.client.hooks import Hooks
from ledgermq.client.stats import ConsumerStats
from ledgermq.remoting.bodies.consumer import HandlerInfo

from .assignment import Received
from .member import LOCK_LIFE_S, Member
from .settlement import Settlement, describe

log = get_logger(__name__)


class PullWork(Work[Received]):
    """The `Work` of a consumer that pulls; `settlement` decides about failed messages."""

    # All queues of the member wait meanwhile.
    max_keep_s = LOCK_LIFE_S

    def __init__(
        self,
        member: Member,
        settlement: Settlement,
        stats: ConsumerStats,
        timeout_ms: int,
        hooks: Iterable[Hooks],
    ) -> None:
        super().__init__(member, settlement.rules, stats, hooks)
        self._member = member
        self._timeout_ms = timeout_ms
        self._settlement = settlement

    async def advance(self, owner: object) -> Received | None:
        """Wait for the next message of a loop; return None if the consumer is closed."""
        await self.resume()
        try:
            return await self.take(owner)
        except ClientClosed:
            return None

    def advance_now(self, received: Received, owner: object) -> Received | None:
        """Acknowledge `received`; return the next message if one is ready, else None.

        The fast path of `advance`: it leaves out checks that need a system call, such as the one
        for a fork. `advance` makes them for the first message and whenever none is ready.
        """
        self.acknowledge(received)
        if self.abandoned or not self._member.instance.healthy:
            return None
        return self.take_now(owner)

    async def settle_abandoned(self, error: Exception | None) -> None:
        """Send back the abandoned messages that have failed, when the consumer ends.

        The others stay unacknowledged: they come again, and do not count as failed.

        Args:
            error: the exception that ends the consumer.
        """
        abandoned, self.abandoned = self.abandoned, []
        if isinstance(error, Pause):
            return
        decision = error if isinstance(error, Retry | Reject) else None
        failed = []
        for received, outcome in abandoned:
            if outcome is Outcome.FAILED or (outcome is Outcome.UNKNOWN and error is not None):
                failed.append(received)
            elif outcome is Outcome.UNKNOWN and received.process_queue.is_open(received.offset):
                log.warning(
                    "%s will be delivered again: its iterator cannot tell whether it was finished."
                    " Loop over the consumer itself, or call message.ack()",
                    describe(received),
                )
        await gather(*(self._settlement.failed(r, decision) for r in failed))

    @override
    def acknowledge(self, received: Received) -> None:
        self.release(received)
        self._stats.acknowledged += 1
        self._member.acknowledge(received)

    @override
    def put_back(self, received: Received) -> None:
        self.release(received)
        self._member.ready.add(received)

    @override
    async def _acknowledge_early(self, received: Received) -> None:
        self._member.acknowledge(received)

    @override
    async def _settle_failure(self, received: Received, error: BaseException | None) -> None:
        await self._settlement.failed(received, error)

    @override
    def describe(self, received: Received) -> str:
        return describe(received)

    @override
    def cost_of_delay(self, received: Received) -> str:
        done = received.process_queue.done_ahead
        return f"{done} later messages of its queue are, and come again if this process is killed"

    @override
    def holds_up_its_queue(self, received: Received) -> bool:
        queue = received.process_queue
        if self._member.is_handing_over(queue.queue):
            return True
        return received.offset == queue.committable and received.assignment.waits_for_oldest(queue)

    @override
    def report(self, received: Received) -> HandlerInfo:
        return handler_info(received)

    @override
    def report_waiting(self) -> Iterable[HandlerInfo]:
        delayed = sorted(self._settlement.delayed(), key=lambda received: received.offset)
        return (handler_info(received, failed=True) for received in delayed)

    @override
    async def free_queues(self) -> None:
        for assignment in list(self._member.assignments.values()):
            queue = assignment.process_queue
            if queue is not None and assignment.waits_for_oldest(queue):
                await self._settlement.send_back_waiting(queue)

    @override
    def _is_settling(self) -> bool:
        return self._settlement.sending > 0

    @override
    def _keeps(self, owner: object) -> bool:
        return self._member.ready.is_ordered and owner not in self.closers

    @override
    async def flush(self) -> None:
        await self._settlement.close()
        if self.has_kept_messages():  # otherwise `close` follows, which commits
            with suppress(ClientError, PeerError):
                await self._member.commit_all(self._timeout_ms)

    @override
    async def close(self) -> None:
        await self._member.close()
