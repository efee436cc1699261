"""The popped messages of `SimpleConsumer.run`, from their arrival to their settlement."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import current_task_cancelled
from ledgermq.client.errors import ClientError
from ledgermq.client.result import MessageQueue
from ledgermq.client.stats import ConsumerStats
from ledgermq.remoting.message import MessageExt

from .pops import MAX_BATCH, POLL_MS, Pops
from .renewal import RenewalQueue, Renewals, Schedule
from .settlement import RetryRules, summary

log = get_logger(__name__)

# The pause after a failed pop, and between two looks for new broker groups.
_PAUSE_S = 1.0

# Runs the handler and the hooks for a message.
Call = Callable[[MessageExt], Awaitable[None]]


class Limits(NamedTuple):
    """The arguments of `SimpleConsumer` that concern its handlers.

    Attributes:
        keeps_lease: a cancelled handler goes on in its thread, so its key must not be released.
    """

    concurrency: int
    lease_ms: int
    drain_timeout_s: float
    handler_timeout_s: float | None
    keeps_lease: bool = False


class PopWork:
    """One `run`: pops while a handler is free, and renews each message until it is settled.

    Each broker group has its own pop, so more messages than handlers may arrive; these wait.
    """

    def __init__(
        self, pops: Pops, call: Call, limits: Limits, rules: RetryRules, stats: ConsumerStats
    ) -> None:
        self._pops = pops
        self._call = call
        self._limits = limits
        self._rules = rules
        self._stats = stats
        self._once = pops.instance.once
        lease_ms = limits.lease_ms
        self._renewals: Renewals[MessageExt] = Renewals(
            pops.renew,
            Schedule((lease_ms,), ahead_ms=2 * lease_ms // 3, check_ms=lease_ms // 6),
            RenewalQueue(),
            on_error=lambda e: self._once.warning("a lease was not renewed: %s", e, key="renew"),
            on_lost=partial(log.warning, "message %s is no longer this consumer's: %s"),
        )
        self._handlers = asyncio.Semaphore(limits.concurrency)
        self._has_room = asyncio.Event()
        self._fetchers: dict[MessageQueue, asyncio.Task[None]] = {}
        # The task of each message; and those of them that wait for a handler, or run one.
        self._tasks: set[asyncio.Task[None]] = set()
        self._unfinished: set[asyncio.Task[Any] | None] = set()
        self._is_stopped = False
        self._finder = pops.instance.spawn("find broker groups", self._find_sources())

    async def run(self) -> None:
        """Wait for `stop`, or stop when this task is cancelled."""
        self._pops.held[self._renewals] = self._limits.handler_timeout_s
        try:
            await asyncio.wait([self._finder])
        finally:
            del self._pops.held[self._renewals]
            await self.stop()
        if not self._finder.cancelled():
            self._pops.instance.check()

    async def stop(self) -> None:
        """Let the handlers finish, except one that calls this; then release the other messages."""
        self._is_stopped = True
        for fetcher in (self._finder, *self._fetchers.values()):
            fetcher.cancel()
        if others := self._tasks - {asyncio.current_task()}:
            await asyncio.wait(others, timeout=self._limits.drain_timeout_s)
            for task in others.intersection(self._unfinished):
                task.cancel()
            await asyncio.wait(others, timeout=self._pops.timeout_ms / 1000)
        for task in others:
            task.cancel()

    async def _find_sources(self) -> None:
        instance = self._pops.instance
        while instance.healthy:
            try:
                await self._pops.begin()
            except ClientError as e:
                self._once.warning("some queues cannot be read yet: %s", e, key="begin")
            for source in self._pops.sources():
                if source not in self._fetchers or self._fetchers[source].done():
                    self._fetchers[source] = instance.spawn("pop", self._fetch(source))
            await asyncio.sleep(_PAUSE_S)

    async def _fetch(self, source: MessageQueue) -> None:
        pops, limits = self._pops, self._limits
        while source in pops.sources():
            room = min(limits.concurrency - len(self._unfinished), MAX_BATCH)
            if room <= 0:
                self._has_room.clear()
                await self._has_room.wait()
                continue
            try:
                found = await pops.pop(source, room, POLL_MS, limits.lease_ms, for_handlers=True)
            except ClientError as e:
                self._once.warning("no messages of %s: %s", source.topic, e, key=source)
                await asyncio.sleep(_PAUSE_S)
                continue
            self._once.forget(source)
            for message in found:
                self._start(message)

    def _start(self, message: MessageExt) -> None:
        name = f"{message.msg_id} ({id(message):x})"
        self._renewals.add(name, message, message.broker_name, self._limits.lease_ms)
        message.acknowledger = partial(self._acknowledge_by_hand, name)
        task = asyncio.get_running_loop().create_task(self._process(name, message))
        self._tasks.add(task)
        self._unfinished.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _process(self, name: str, message: MessageExt) -> None:
        try:
            is_handled = await self._handle(name, message)
        except (Exception, asyncio.CancelledError) as e:  # noqa: BLE001 (the application's code)
            if not current_task_cancelled():
                await self._fail(name, message, e)
                return
            is_handled = False
        if is_handled:
            await self._acknowledge(name, message)
        else:
            await self._settle(name, message, partial(self._pops.hide, message, 0, failed=False))

    async def _handle(self, name: str, message: MessageExt) -> bool:
        """Call the handler when one is free; False: it is too late for that."""
        try:
            async with self._handlers:
                if self._is_stopped or name not in self._renewals:
                    return False
                self._stats.delivered += 1
                self._stats.in_progress += 1
                try:
                    await self._call_in_time(message)
                except asyncio.CancelledError:
                    if self._limits.keeps_lease and current_task_cancelled():
                        self._renewals.remove(name)
                    raise
                finally:
                    self._stats.in_progress -= 1
                return True
        finally:
            self._unfinished.discard(asyncio.current_task())
            self._has_room.set()

    async def _call_in_time(self, message: MessageExt) -> None:
        timeout = asyncio.timeout(timeout_s := self._limits.handler_timeout_s)
        try:
            async with timeout:
                await self._call(message)
        except TimeoutError:
            if timeout.expired():
                raise TimeoutError(f"not done within handler_timeout={timeout_s:g} s") from None
            raise

    def _acknowledge_by_hand(self, name: str, message: MessageExt) -> Any:
        return self._pops.instance.transport.run(partial(self._acknowledge, name, message))

    async def _acknowledge(self, name: str, message: MessageExt) -> None:
        if await self._settle(name, message, partial(self._pops.acknowledge, message)):
            self._stats.acknowledged += 1

    async def _fail(self, name: str, message: MessageExt, error: BaseException) -> None:
        what, plan = (
            f"message {message.msg_id} of {message.topic}",
            self._rules.plan(message, error),
        )
        if name not in self._renewals:
            log.warning("%s failed after it was acknowledged or lost", what, exc_info=error)
            return
        self._rules.log(what, message, error, plan)
        if plan.dead:
            request = partial(self._pops.dead_letter, message, summary(error))
            if await self._settle(name, message, request):
                self._stats.dead_lettered += 1
        else:
            request = partial(self._pops.hide, message, int(plan.delay_s * 1000), failed=True)
            if await self._settle(name, message, request):
                self._stats.retried += 1

    async def _settle(
        self, name: str, message: MessageExt, request: Callable[..., Awaitable[None]]
    ) -> bool:
        """Stop renewing a message and send its last request; return whether that has succeeded."""
        if name not in self._renewals:
            return False
        try:
            async with self._renewals.settling(name, message):
                await request(timeout_ms=self._limits.lease_ms)
        except ClientError as e:
            text = "message %s was not settled, and comes again when its lease ends: %s"
            self._once.warning(text, message.msg_id, e, key="settle")
            return False
        finally:
            self._renewals.remove(name)
        return True
