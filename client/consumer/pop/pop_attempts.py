"""Withdraws a pop whose caller was cancelled, so that no message waits for a lease."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import wait_up_to
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import LANGUAGE, RemotingCommand, request
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.pop import CancelPopRequest, PopMessageRequest

# A broker ignores the cancellation of a pop that is still searching, so it is repeated.
_REPEAT_S = 0.05


class PopAttempts:
    """The attempts of one pop; its methods are the callbacks of `LeaderCalls.ask`.

    Args:
        releases: returns the requests that release the messages of a response.

    Attributes:
        address, asked_ms: where and when the last attempt was sent.
    """

    def __init__(
        self,
        header: PopMessageRequest,
        timeout_ms: int,
        releases: Callable[[RemotingCommand], Iterable[RemotingCommand]],
    ) -> None:
        self.address = ""
        self.asked_ms = 0
        self._header = header
        self._timeout_ms = timeout_ms
        self._releases = releases
        self._opaque = 0
        self._releasing = 0
        self._released = asyncio.Event()

    def on_attempt(self, address: str, opaque: int) -> None:
        """Record an attempt."""
        self.address, self._opaque, self.asked_ms = address, opaque, mono_ms()

    def on_late(self, connection: Connection, reply: RemotingCommand) -> None:
        """Release the messages of a response that no caller awaits, even after a close."""
        releases = list(self._releases(reply))
        self._releasing = len(releases)
        for release in releases:
            connection.call(release, self._timeout_ms, self._on_released)
        if not releases:
            self._released.set()

    def _on_released(self, _outcome: object) -> None:
        self._releasing -= 1
        if not self._releasing:
            self._released.set()

    async def withdraw(self, connection: Connection) -> None:
        """Ask the broker to end the pop, and wait until its messages are released."""
        cancel = CancelPopRequest(
            consumer_group=self._header.consumer_group,
            topic=self._header.topic,
            queue_id=self._header.queue_id,
            lmq_cancels=self._opaque,
        )
        with suppress(LedgerMQError, TimeoutError):  # the leases expire instead
            async with asyncio.timeout(self._timeout_ms / 1000):
                while connection.awaits(self._opaque):
                    command = request(RequestCode.POLLING_INFO, cancel.to_ext())
                    reply = await connection.request(command, self._timeout_ms)
                    await wait_up_to(_REPEAT_S, self._released.wait())
                    if reply.language != LANGUAGE:  # Java's brokers hold the pop to its end
                        break
                if self._releasing:
                    await self._released.wait()
