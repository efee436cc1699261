"""The command `ledgermq demo`: sends to a fresh group while its leader is killed."""

import asyncio
import sys
import time
from itertools import count

from ledgermq import ClientError, MessageQueue, Producer, PullConsumer
from ledgermq.base.tasks import cancel_all
from ledgermq.compiled import describe_mode

from .cluster import Cluster
from .errors import TrialError
from .keeper import temporary_cluster

_TOPIC = "Demo"
_SENDERS = 32
_BEFORE_S, _AFTER_S = 4.0, 4.0
_SHOW_S = 0.25


class _Senders:
    """Programs that send numbered messages, each one after the other.

    Attributes:
        confirmed: the numbers that the group has confirmed.
        longest_ms: the longest time without a confirmation since the last `start_watch`.
    """

    def __init__(self) -> None:
        self.confirmed: set[int] = set()
        self.longest_ms = 0
        self._last_s = 0.0
        self._numbers = count()

    def start_watch(self) -> None:
        """Begin to measure the time without a confirmation."""
        self.longest_ms, self._last_s = 0, time.monotonic()

    async def send(self, producer: Producer) -> None:
        """Send until cancelled."""
        for number in self._numbers:
            try:
                await producer.send(_TOPIC, str(number))
            except ClientError:
                continue  # not confirmed
            self.confirmed.add(number)
            now_s = time.monotonic()
            self.longest_ms = max(self.longest_ms, int((now_s - self._last_s) * 1000))
            self._last_s = now_s

    async def show(self) -> None:
        """Print the sends per second until cancelled: as one line that changes, on a terminal."""
        live = sys.stdout.isatty()
        pause_s = _SHOW_S if live else 1.0
        before = len(self.confirmed)
        while True:
            await asyncio.sleep(pause_s)
            rate = int((len(self.confirmed) - before) / pause_s)
            before = len(self.confirmed)
            _print(f"{rate:9,} sends/s", end="\r" if live else "\n")


def run() -> None:
    """Run the drill on a cluster of its own, and remove it.

    Raises:
        TrialError: confirmed messages are missing, or the cluster did not start.
    """
    if (mode := describe_mode()) != "compiled":
        _print(f"This demo runs in {mode}.")
    _print("Starting a name server and three brokers on free ports ...")
    with temporary_cluster() as cluster:
        asyncio.run(_drill(cluster))


async def _drill(cluster: Cluster) -> None:
    address = cluster.settings.name_server
    senders = _Senders()
    async with Producer("demo", address) as producer:
        tasks = [asyncio.create_task(senders.send(producer)) for _ in range(_SENDERS)]
        tasks.append(asyncio.create_task(senders.show()))
        try:
            await asyncio.sleep(_BEFORE_S)
            senders.start_watch()
            killed = await asyncio.to_thread(cluster.kill_leader)
            _print(f"Killed the leader, {killed.node.name}, with kill -9.")
            await asyncio.sleep(_AFTER_S)
            leader = await asyncio.to_thread(cluster.wait_for_leader)
        finally:
            await cancel_all(*tasks)
    name = leader.name if leader else "no node"
    _print(f"Now {name} leads. For {senders.longest_ms} ms no send was acknowledged.")
    confirmed = senders.confirmed
    if lost := confirmed - await _stored(address):
        raise TrialError(f"{len(lost):,} of {len(confirmed):,} acknowledged messages are lost.")
    _print(f"Nothing is lost: all {len(confirmed):,} acknowledged messages are there.")


async def _stored(address: str) -> set[int]:
    """Read the numbers of all messages."""
    async with PullConsumer("demo", _TOPIC, address) as consumer:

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


def _print(text: str, end: str = "\n") -> None:
    """Write a line over the live one."""
    sys.stdout.write(f"{text:<40}{end}" if sys.stdout.isatty() else f"{text}{end}")
    sys.stdout.flush()
