"""Settles the messages of `SimpleConsumer.run` by the outcomes of their handlers."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextvars import copy_context
from typing import Any, override

from ledgermq.base.logger import get_logger
from ledgermq.client.consumer.handler import Subject
from ledgermq.client.consumer.handlers.pacer import Pacer
from ledgermq.client.consumer.handlers.retry_rules import RetryRules, summary
from ledgermq.client.consumer.handlers.work import Work
from ledgermq.client.decisions import Pause
from ledgermq.client.hooks import Hooks
from ledgermq.client.stats import ConsumerStats
from ledgermq.remoting.bodies.consumer import HandlerInfo
from ledgermq.remoting.message import MessageExt

from .leases import Leased
from .pop_inbox import PopInbox
from .pops import Failure, Pops

log = get_logger(__name__)

# After blocking calls of this total time, handlers wait for the settlements and renewals.
_MAX_BLOCKED_MS = 100
# The limit of that wait, for an outage.
_CATCH_UP_S = 1.0


class PopWork(Work[Leased]):
    """The `Work` of a consumer that pops. Each handler has its own copy of context variables."""

    inbox: PopInbox

    def __init__(
        self, pops: Pops, lease_ms: int, rules: RetryRules, hooks: Iterable[Hooks]
    ) -> None:
        stats = ConsumerStats()
        super().__init__(PopInbox(pops, lease_ms, stats), rules, stats, hooks)
        self._pops = pops
        self._leases = self.inbox.leases
        self._pacer = Pacer(min(_MAX_BLOCKED_MS, lease_ms // 10), self._catch_up)

    @override
    def call_in_thread(self, handler: Callable[[Any], None], subject: Subject) -> None:
        copy_context().run(super().call_in_thread, handler, subject)

    @override
    def call(self, handler: Callable[[Any], object], subject: Subject) -> Awaitable[None]:
        first = subject[0] if isinstance(subject, list) else subject
        return self._pacer.run(self._call(handler, subject), first.msg_id)

    def _catch_up(self, msg_id: str, blocked_ms: int) -> asyncio.Task[None]:
        """Start no handler until the requests that a blocking call has delayed are done."""
        if self._leases.has_expired():
            log.warning(
                "the handler of message %s has blocked the event loop for %.1f s, so leases have"
                " expired (lease=%g), and other workers may repeat their messages. Await the call,"
                " use asyncio.to_thread or ledgermq.sync, or increase lease=",
                msg_id,
                blocked_ms / 1000,
                self._leases.lease_ms / 1000,
            )

        async def catch_up() -> None:
            await self._leases.catch_up(_CATCH_UP_S)
            self.inbox.ready.resume()

        self.inbox.ready.pause()
        return self.inbox.instance.spawn("catch up", catch_up())

    @override
    def acknowledge(self, received: Leased) -> None:
        self.release(received)
        self._leases.acknowledge(received)
        self.inbox.finish(received)

    @override
    async def fail(self, received: Leased, error: BaseException | None) -> None:
        await super().fail(received, error)
        if not isinstance(error, Pause):
            self.inbox.finish(received)

    @override
    async def wait_for_acks(self, batch: list[Leased]) -> None:
        # A broker counts a failure against the first unacknowledged message of its key.
        settling = self._leases.settling
        if requests := {settling[each] for each in batch if each.following and each in settling}:
            await asyncio.wait(requests)

    @override
    def put_back(self, received: Leased) -> None:
        self.release(received)
        self.inbox.release(received)

    @override
    def count_crash(self, received: Leased) -> None:
        self._leases.let_expire(received)

    @override
    async def _acknowledge_early(self, received: Leased) -> None:
        await self._leases.acknowledge_now(received)
        self.free_keys([received.message])

    def free_keys(self, acknowledged: Iterable[MessageExt]) -> None:
        """Let the keys of running handlers continue; a batch holds its keys until it ends."""
        for message in acknowledged:
            leased, _ = self._in_progress.get(id(message), (None, None))
            if leased is not None and self.inbox.admission.batch_size == 1:
                self.inbox.free_key(leased)

    @override
    async def _settle_failure(self, received: Leased, error: BaseException | None) -> None:
        what, plan = self.describe(received), self.rules.plan(received.message, error)
        if received.held.is_done:
            log.warning("%s failed after it was settled or lost", what, exc_info=error)
            return
        if error is not None:
            self.rules.log(what, received.message, error, plan)
        delay_ms = None if plan.dead else int(plan.delay_s * 1000)
        self._leases.fail(received, Failure(delay_ms, summary(error)))

    @override
    def describe(self, received: Leased) -> str:
        return f"message {received.message.msg_id} of {received.message.topic}"

    @override
    def cost_of_delay(self, received: Leased) -> str:
        return "its key waits for it" if self.inbox.ready.is_ordered else "it occupies a handler"

    @override
    def report(self, received: Leased) -> HandlerInfo:
        return self._pops.handler_info(received.message)

    @override
    def report_waiting(self) -> Iterable[HandlerInfo]:
        return map(self.report, self.inbox.waiting())

    @override
    def _is_settling(self) -> bool:
        return self._leases.is_settling()

    @override
    def _keeps(self, owner: object) -> bool:
        return self.inbox.ready.is_ordered or owner in self.closers

    @override
    async def flush(self) -> None:
        await self.inbox.wait_while(self.inbox.has_requests, self._pops.timeout_ms / 1000)

    @override
    async def close(self) -> None:
        try:
            self.inbox.collect()
            for leased in list(self.inbox.admission.unfinished):
                self.inbox.release(leased)
            self._pops.stop()
            if self._is_settling() or self._pops.is_stopping:
                await self.flush()
            if self._pops.names:
                await self._pops.names.leave()
        finally:
            self._leases.close()
            self._pops.calls.close()
            await self.inbox.instance.close()
