"""Retries one-way requests that found a queue full; their senders cannot learn of a rejection."""

import asyncio
from collections import deque
from collections.abc import Callable

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import shortened
from ledgermq.base.logger import get_logger

from .command import RemotingCommand
from .response_codes import ResponseCode

log = get_logger(__name__)

_RETRY_S = 0.005
# The queues of a working server drain or time out within seconds.
GIVE_UP_MS = 30_000
_LOG_INTERVAL_MS = 60_000
_LOGGED_CHARS = 300


class RejectedOneways:
    """The one-way requests of a connection that were rejected with SYSTEM_BUSY.

    That code means that nothing was carried out. The connection serves no later request until the
    retry, so TCP slows the sender down.

    Attributes:
        remote: address of the other side.
        waiting: the requests to retry, in order.
    """

    def __init__(self) -> None:
        self.remote = "?"
        self.waiting: list[RemotingCommand] = []
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False
        # Opaque -> time of the first rejection, oldest first.
        self._first_ms: dict[int, int] = {}
        self._failed = 0
        self._log_after_ms = 0

    def add(
        self,
        command: RemotingCommand,
        rejection: RemotingCommand,
        run: Callable[[RemotingCommand], None],
        on_change: Callable[[], None],
    ) -> None:
        """Retry a request if a queue was full; log any other rejection.

        Args:
            command: the request.
            rejection: its response.
            run: runs the handler of a request again.
            on_change: called when `waiting` may have become empty or non-empty.
        """
        now_ms = mono_ms()
        if rejection.code != ResponseCode.SYSTEM_BUSY or self._is_stopped:
            self._log(command, rejection)
        elif now_ms - self._first_ms.setdefault(command.opaque, now_ms) >= GIVE_UP_MS:
            del self._first_ms[command.opaque]
            self._log(command, rejection)
        else:
            self.waiting.append(command)
            if self._timer is None:
                loop = asyncio.get_running_loop()
                self._timer = loop.call_later(_RETRY_S, self._retry, run, on_change)
                on_change()

    def stop(self) -> None:
        """Drop the waiting requests, and retry no later ones."""
        self._is_stopped = True
        self.waiting.clear()

    def _retry(self, run: Callable[[RemotingCommand], None], on_change: Callable[[], None]) -> None:
        self._timer = None
        oldest_ms = mono_ms() - 2 * GIVE_UP_MS
        while self._first_ms and self._first_ms[opaque := next(iter(self._first_ms))] < oldest_ms:
            del self._first_ms[opaque]
        due, self.waiting = deque(self.waiting), []
        while due and not self.waiting:
            run(due.popleft())
        self.waiting += due
        on_change()

    def _log(self, command: RemotingCommand, rejection: RemotingCommand) -> None:
        self._failed += 1
        if mono_ms() >= self._log_after_ms:
            self._log_after_ms = mono_ms() + _LOG_INTERVAL_MS
            log.info(
                "one-way request %d from %s failed with code %d (%d so far on this connection): %s",
                command.code,
                self.remote,
                rejection.code,
                self._failed,
                shortened(rejection.remark or "", _LOGGED_CHARS),
            )
