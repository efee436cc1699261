"""The loop of a sender: it polls for topics with rows, and empties each in a task of its own.

Order and completeness follow from three rules. One statement reads a topic's rows in the order of
their ids, `Batch` keeps the order of each lane, and a row is deleted only after it is stored.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.log_once import LogOnce
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import cancel_all, start_task, wait_up_to
from ledgermq.client.errors import BackgroundFailure, ClientError, NameServerUnreachable, NoLeader

from . import metric
from .batch import Batch
from .lease import Lease
from .row_producer import RowProducer
from .rows import Row
from .sql import store
from .sql.engines import Database, describe

log = get_logger(__name__)

POLL_S: Final = 0.1
RETRY_S: Final = 1.0
MEASURE_MS: Final = 5000
_LAST_POLL_S: Final = 1.0
_STOP_S: Final = 5.0
_LOG_AGAIN_MS: Final = 60_000
_MAX_BATCHES: Final = 32
_MAX_TOPICS: Final = 1000
_MAX_ERROR_CHARS: Final = 1000


class Pump:
    """Moves rows to the brokers, and outlasts every error.

    Attributes:
        sent: the number of rows that were stored and deleted.
        problem: the last error, as a text.
    """

    def __init__(self, database: Database, new_producer: Callable[[], RowProducer]) -> None:
        self._database, self._new_producer = database, new_producer
        self._producer, self._lease = new_producer(), Lease(database)
        self._stopping = asyncio.Event()
        self._topics: dict[str, asyncio.Task[None]] = {}
        self._after = ""
        self._batches = asyncio.Semaphore(_MAX_BATCHES)
        # The rows of each topic since the last takeover or error; see `_send_batch`.
        self._certain, self._term = Counter[str](), 0
        self._measure_ms = 0
        self._once = LogOnce(log, _LOG_AGAIN_MS)
        self.sent, self.problem = 0, ""

    async def run(self) -> None:
        """Work until `stop`."""
        while not self._stopping.is_set():
            try:
                pause_s = await self._poll()
            except Exception as e:  # noqa: BLE001 (SQLAlchemy does not wrap all errors of drivers)
                self._report(e)
                pause_s = RETRY_S
            await wait_up_to(pause_s, self._stopping.wait())

    async def stop(self, running: asyncio.Task[None]) -> None:
        """End the task of `run`; give the batches some time, so that their rows are deleted."""
        self._stopping.set()
        try:
            # A cancelled statement may still take the lease, and its driver logs a traceback.
            await asyncio.wait([running], timeout=_LAST_POLL_S)
            await cancel_all(running)
            if self._topics:
                await asyncio.wait(self._topics.values(), timeout=_STOP_S)
        finally:
            await cancel_all(running, *self._topics.values())
            await self._producer.close()
        for step in self._lease.release, self._database.close:
            with suppress(Exception):  # the lease and the connections also end by themselves
                await wait_up_to(RETRY_S, step())

    async def is_drained(self) -> bool:
        """Return whether no row is due, and `sent` is complete."""
        if not self._is_idle():
            return False
        due_ms = (await self._database.call(store.read_state)).due_ms
        return self._is_idle() and (due_ms is None or due_ms > wall_ms())

    def _is_idle(self) -> bool:
        return all(task.done() for task in self._topics.values())

    async def _poll(self) -> float:
        """Start a task for each topic that needs one; return the time until the next poll."""
        if mono_ms() >= self._measure_ms:
            state = await self._database.call(store.read_state)
            metric.report("sender", id(self), state.age_s(wall_ms()), valid_ms=6 * MEASURE_MS)
            self._measure_ms = mono_ms() + MEASURE_MS
        # A sender without a name server must leave the lease to the others.
        await self._start_producer()
        if not await self._lease.hold():
            return RETRY_S
        if self._term != self._lease.term:
            self._term = self._lease.term
            self._certain.clear()
        topics, self._after = await self._database.call(store.find_topics, self._after)
        self._topics = {topic: task for topic, task in self._topics.items() if not task.done()}
        for topic in topics:
            if topic not in self._topics and len(self._topics) < _MAX_TOPICS:
                self._topics[topic] = start_task(self._empty(topic))
        return POLL_S

    async def _start_producer(self) -> None:
        await self._producer.start()
        try:
            self._producer.check()
        except BackgroundFailure:
            failed, self._producer = self._producer, self._new_producer()
            await failed.close()
            raise

    def _may_send(self) -> bool:
        return self._lease.is_held() and not self._stopping.is_set()

    async def _empty(self, topic: str) -> None:
        """Send a topic's batches. A refusal can take a whole timeout, so no other topic waits."""
        try:
            has_more, rows, read_s = True, list[Row](), 0.0
            while has_more and self._may_send():
                async with self._batches:
                    begin_ms = mono_ms()
                    rows, has_more = await self._database.call(store.read_batch, topic)
                    read_s = (mono_ms() - begin_ms) / 1000
                    if rows:
                        await self._send_batch(topic, rows)
            if not rows and read_s > POLL_S:  # it has passed many rows that are held
                await wait_up_to(read_s, self._stopping.wait())
        except Exception as e:  # noqa: BLE001 (as in `run`)
            self._certain.pop(topic, None)
            self._report(e)
            await wait_up_to(RETRY_S, self._stopping.wait())

    async def _send_batch(self, topic: str, rows: list[Row]) -> None:
        # An interrupted sender has left at most one batch stored but not deleted. The search for
        # such copies costs a broker several times the CPU time of a send.
        may_be_stored = self._certain[topic] < store.BATCH_ROWS
        batch = Batch(
            self._producer, topic, rows, may_be_stored=may_be_stored, may_send=self._may_send
        )
        await batch.send()
        texts = {error: _text(error) for error in {error for _, error in batch.failed}}
        failed = [(row, texts[error]) for row, error in batch.failed]
        await self._database.call(store.settle, batch.sent, failed)
        self.sent += len(batch.sent)
        if len(self._certain) >= _MAX_TOPICS and topic not in self._certain:
            self._certain.clear()
        self._certain[topic] += len(batch.sent)
        if failed:
            row, self.problem = failed[0]
            text = "%d outbox messages of topic %s have failed, and are sent again later; %s: %s"
            self._once.warning(text, len(failed), topic, row.msg_id, self.problem, key=topic)
        if not batch.sent and any(isinstance(e, NoLeader | NameServerUnreachable) for e in texts):
            self._lease.offer()  # another machine may reach the brokers

    def _report(self, error: Exception) -> None:
        if isinstance(error, ClientError):
            self.problem = str(error)
        else:
            self.problem = (
                f"{describe(error)}. Check that the database runs, and that your migrations have"
                " created the outbox's tables"
            )
        self._once.warning(
            "the outbox sender keeps trying: %s", self.problem, key=type(error).__name__
        )


def _text(error: ClientError) -> str:
    """Return an error as a text that a column of any encoding can store."""
    text = f"{type(error).__name__}: {error}".replace("\0", " ")[:_MAX_ERROR_CHARS]
    return text.encode("ascii", "backslashreplace").decode()
