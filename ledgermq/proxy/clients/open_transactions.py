"""Tells the brokers when the gRPC client that has begun a transaction has gone.

Brokers see only mqproxy's connection. They would take the client for a slow sender, and repeat a
check that has rolled back, until it finds the row of the client's next attempt.
"""

from contextlib import suppress
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.last_entries import LastEntries
from ledgermq.client.errors import ClientError
from ledgermq.client.producer.calls import ProducerCalls
from ledgermq.client.result import MessageQueue
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.headers.transaction import ASKED_AGAIN_MS, RENEW_MS, EndTransactionRequest

# The open transactions that are reported if their producer crashes. For an older one, the broker
# repeats a check that has rolled it back.
_MAX_OPEN: Final = 10_000


class OpenTransactions:
    """The transactions that one client has begun, and has not ended through this mqproxy."""

    def __init__(self, upstream: Upstream) -> None:
        """`upstream` outlasts the client."""
        self._upstream = upstream
        # By transaction id: the start on the clock of `mono_ms`, the queue, and the report.
        self._open = LastEntries[str, tuple[int, MessageQueue, EndTransactionRequest]](_MAX_OPEN)

    def add(self, transaction_id: str, queue: MessageQueue, report: EndTransactionRequest) -> None:
        """Record a stored half message."""
        self._forget_old()
        self._open.put(transaction_id, (mono_ms(), queue, report))

    def remove(self, transaction_id: str) -> None:
        """Forget a transaction that has its outcome."""
        self._open.pop(transaction_id, None)

    def clear(self) -> None:
        """Forget all transactions."""
        self._open.clear()

    def _forget_old(self) -> None:
        """After this time, a check's rollback counts without a report."""
        while self._open and next(iter(self._open.values()))[0] < mono_ms() - ASKED_AGAIN_MS:
            self._open.popitem(last=False)

    def report_gone(self) -> None:
        """Leave all transactions to the checks, in the background; a commit still overrules."""
        self._forget_old()
        instance = self._upstream.instance
        while self._open and not instance.transport.closed:
            _, (_, queue, report) = self._open.popitem(last=False)
            instance.spawn("report a transaction", self._report(queue, report))

    async def _report(self, queue: MessageQueue, report: EndTransactionRequest) -> None:
        calls = ProducerCalls(self._upstream.instance)
        with suppress(ClientError):
            await self._upstream.open(RENEW_MS)
        await calls.keep_open(queue, report)
        await calls.repeat_keep_open(queue, report)
