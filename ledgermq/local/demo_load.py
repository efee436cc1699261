"""The load of the demos: sends numbered messages, and checks that the acknowledged ones exist."""

import asyncio
import statistics
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count

from ledgermq import ClientError, MessageQueue, Producer, PullConsumer
from ledgermq.base.tasks import cancel_all

from .errors import TrialError

_TOPIC = "Demo"
_SENDERS = 32
_SHOW_S = 0.25
_RECOVERY_S = 10.0


class Senders:
    """Tasks that send numbered messages, each one after the other.

    Attributes:
        acknowledged: the numbers that the broker group has acknowledged.
        longest_ms: the longest time without an acknowledgement since the last `start_watch`.
    """

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self.longest_ms = 0
        self._last_s = 0.0
        self._latencies_s: list[float] = []
        self._numbers = count()
        self._error = "none has ended"

    def start_watch(self) -> None:
        """Start to measure the time without an acknowledgement; call it before the fault.

        Raises:
            TrialError: no send has succeeded.
        """
        if not self.acknowledged:
            raise TrialError(f"No send was acknowledged before the fault: {self._error}")
        self.longest_ms, self._last_s = 0, time.monotonic()

    async def median_ms(self, seconds: float) -> float:
        """Return the median latency of the sends that succeed in the next seconds.

        Raises:
            TrialError: no send has succeeded.
        """
        self._latencies_s.clear()
        await asyncio.sleep(seconds)
        if not self._latencies_s:
            raise TrialError(f"No send was acknowledged for {seconds:.0f} s: {self._error}")
        return statistics.median(self._latencies_s) * 1000

    async def await_recovery(self) -> None:
        """Wait until a send that starts after this call is acknowledged.

        Raises:
            TrialError: none is.
        """
        first, end_s = next(self._numbers), time.monotonic() + _RECOVERY_S
        while max(self.acknowledged, default=0) <= first:
            if time.monotonic() > end_s:
                raise TrialError(f"No send was acknowledged after the fault: {self._error}")
            await asyncio.sleep(_SHOW_S)

    async def send(self, producer: Producer) -> None:
        """Send until cancelled."""
        for number in self._numbers:
            start_s = time.monotonic()
            try:
                await producer.send(_TOPIC, str(number))
            except ClientError as e:
                self._error = str(e)
                continue
            self.acknowledged.add(number)
            now_s = time.monotonic()
            self._latencies_s.append(now_s - start_s)
            self.longest_ms = max(self.longest_ms, int((now_s - self._last_s) * 1000))
            self._last_s = now_s

    async def show(self) -> None:
        """Print the sends per second until cancelled: as one line that changes, on a terminal."""
        live = sys.stdout.isatty()
        pause_s = _SHOW_S if live else 1.0
        before = len(self.acknowledged)
        while True:
            await asyncio.sleep(pause_s)
            rate = int((len(self.acknowledged) - before) / pause_s)
            before = len(self.acknowledged)
            tell(f"{rate:9,} sends/s", end="\r" if live else "\n")


@asynccontextmanager
async def checked_load(name_servers: str) -> AsyncIterator[Senders]:
    """Send while the block runs; then read all messages, and print that none is lost.

    Raises:
        TrialError: sends did not resume, or acknowledged messages are missing.
    """
    senders = Senders()
    async with Producer("demo", name_servers) as producer:
        tasks = [asyncio.create_task(senders.send(producer)) for _ in range(_SENDERS)]
        tasks.append(asyncio.create_task(senders.show()))
        try:
            yield senders
            await senders.await_recovery()
        finally:
            await cancel_all(*tasks)
    sent = senders.acknowledged
    if lost := sent - await _stored(name_servers):
        raise TrialError(f"{len(lost):,} of {len(sent):,} acknowledged messages are lost.")
    tell(f"Nothing is lost: all {len(sent):,} acknowledged messages are there.")


async def _stored(name_servers: str) -> set[int]:
    """Read the numbers of all messages."""
    async with PullConsumer("demo", _TOPIC, name_servers) as consumer:

        async def read(queue: MessageQueue) -> set[int]:
            found: set[int] = set()
            offset, end = 0, 1
            while offset < end:
                pulled = await consumer.read(queue, offset)
                found.update(int(message.body) for message in pulled.messages)
                offset, end = pulled.next_offset, pulled.max_offset
            return found

        queues = await consumer.queues(_TOPIC)
        return set().union(*await asyncio.gather(*map(read, queues)))


def tell(text: str, end: str = "\n") -> None:
    """Write a line over the one that `Senders.show` changes."""
    sys.stdout.write(f"{text:<40}{end}" if sys.stdout.isatty() else f"{text}{end}")
    sys.stdout.flush()
