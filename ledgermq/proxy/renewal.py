"""Keeps messages invisible for as long as push consumers handle them."""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from ledgermq.client.errors import BrokerRefused, ClientError
from ledgermq.client.routing.leader_calls import LeaderCalls
from ledgermq.remoting.clock import mono_ms
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.logger import get_logger

from .config import ProxyConfig
from .receipts import Receipt

log = get_logger(__name__)

# For how long a message stays invisible after each renewal, as with RocketMQ's own proxy.
_STEPS_MS: Final = tuple(minutes * 60_000 for minutes in (1, 3, 5, 10, 30, 60))
# A client that has gone gets its messages back soon, or another one does.
_GIVE_BACK_MS: Final = 1000
_TIMEOUT_MS: Final = 3000
# Maximum number of concurrent renewals per broker group, and of concurrent releases per client.
_MAX_IN_FLIGHT: Final = 64
# Time reserved for each renewal: with many messages, renewals start that much earlier.
_RENEWAL_MS: Final = 1


@dataclass(slots=True)
class _Held:
    """A message that a client handles.

    Attributes:
        receipt: the present one; the client knows only the first.
        received_ms: when the client got the message.
        visible_ms: when the message comes again.
        renewals: how often that was put off.
        lock: held during a renewal, which makes the receipt of before void.
        is_queued: its renewal is waiting or running.
        is_done: the client has finished with it, but the broker has not confirmed that.
    """

    receipt: Receipt
    received_ms: int
    visible_ms: int
    renewals: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    is_queued: bool = False
    is_done: bool = False


class RenewalQueue:
    """Runs the renewals of all clients in order, a few at a time for each broker group.

    Attributes:
        held: the number of messages that all clients are handling.
    """

    def __init__(self) -> None:
        self.held = 0
        self._waiting: defaultdict[str, deque[Callable[[], Awaitable[None]]]] = defaultdict(deque)
        self._workers: defaultdict[str, set[asyncio.Task[None]]] = defaultdict(set)

    def submit(self, broker_name: str, renew: Callable[[], Awaitable[None]]) -> None:
        """Queue a renewal; a broker group without a leader delays only its own."""
        waiting, workers = self._waiting[broker_name], self._workers[broker_name]

        async def work() -> None:
            try:
                while waiting:
                    await waiting.popleft()()
            finally:
                workers.remove(worker)

        waiting.append(renew)
        if len(workers) < _MAX_IN_FLIGHT:
            worker = asyncio.get_running_loop().create_task(work())
            workers.add(worker)


class Renewals:
    """The messages that one client handles, by the text of their first receipt."""

    def __init__(self, calls: LeaderCalls, config: ProxyConfig, queue: RenewalQueue) -> None:
        self._queue = queue
        self._calls = calls
        self._config = config
        self._held: dict[str, _Held] = {}
        self._task: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        return len(self._held)

    def add(self, receipt: Receipt) -> None:
        """Renew a message from now on."""
        now_ms = mono_ms()
        visible_ms = now_ms + receipt.handle.invisible_time
        self._queue.held += receipt.text() not in self._held
        self._held[receipt.text()] = _Held(receipt, now_ms, visible_ms)
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    def _forget(self, key: str) -> None:
        if self._held.pop(key, None):
            self._queue.held -= 1

    @asynccontextmanager
    async def ending(self, receipt: Receipt) -> AsyncIterator[Receipt]:
        """Stop renewing a message, and yield its current receipt for the client's request.

        If the block fails, the receipt is kept until it expires: the client retries with its first.
        """
        key = receipt.text()
        held = self._held.get(key)
        if held is None:
            yield receipt
            return
        held.is_done = True
        async with held.lock:
            yield held.receipt
        self._forget(key)

    async def _run(self) -> None:
        while self._held:
            await asyncio.sleep(self._config.renew_ahead_time_millis / 2 / 1000)
            self._queue_due(mono_ms())
        self._task = None

    def _queue_due(self, now_ms: int) -> None:
        backlog_ms = min(self._queue.held * _RENEWAL_MS, _STEPS_MS[0] // 2)
        due_ms = now_ms + max(self._config.renew_ahead_time_millis, backlog_ms)
        for key, held in list(self._held.items()):
            if held.is_queued or held.visible_ms >= due_ms:
                continue
            if held.is_done:
                if held.visible_ms < now_ms:
                    self._forget(key)
            elif now_ms - held.received_ms > self._config.renew_max_time_millis:
                self._forget(key)
                log.warning("a message is handled for too long and comes again: %s", key)
            else:
                held.is_queued = True
                self._queue.submit(held.receipt.handle.broker_name, partial(self._renew, key, held))

    async def _renew(self, key: str, held: _Held) -> None:
        invisible_ms = _STEPS_MS[min(held.renewals, len(_STEPS_MS) - 1)]
        try:
            if held.is_done:
                return
            async with held.lock:
                held.receipt = await held.receipt.hide(self._calls, invisible_ms, _TIMEOUT_MS)
            held.renewals += 1
            held.visible_ms = mono_ms() + invisible_ms
        except ClientError as e:
            log.info("a message could not be renewed: %s", e)
            if isinstance(e, BrokerRefused) and e.code == ResponseCode.NO_MESSAGE:
                self._forget(key)
        finally:
            held.is_queued = False

    async def close(self) -> None:
        """Give back the messages that are left."""
        left = list(self._held.values())
        self._queue.held -= len(left)
        self._held.clear()
        for held in left:
            held.is_done = True
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        receipts = []
        for held in left:
            async with held.lock:  # a running renewal changes the receipt
                receipts.append(held.receipt)
        await give_back(self._calls, receipts, failed=True)


async def give_back(calls: LeaderCalls, receipts: list[Receipt], *, failed: bool) -> None:
    """Let other consumers get messages that a client will not handle; for `failed` see `hide`.

    After the first request without a response, the rest are left to their invisible time.
    """
    waiting = deque(receipts)

    async def work() -> None:
        try:
            while waiting:
                with suppress(BrokerRefused):  # the message is visible already
                    await waiting.popleft().hide(calls, _GIVE_BACK_MS, _TIMEOUT_MS, failed=failed)
        except ClientError as e:
            log.debug("%d messages were not given back: %s", len(waiting) + 1, e)
            waiting.clear()

    await asyncio.gather(*(work() for _ in range(min(len(waiting), _MAX_IN_FLIGHT))))
