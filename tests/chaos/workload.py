"""The clients of a run; they record all operations and answers in the history."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine
from contextlib import suppress
from random import Random
from typing import Any

from ledgermq import Consumer, MessageExt, NameServerUnreachable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.offset import (
    OffsetResponse,
    QueryConsumerOffsetRequest,
    QueueOffsetRequest,
    UpdateConsumerOffsetRequest,
)
from ledgermq.remoting.message import decode_records, parse_offset_msg_id
from ledgermq.tooling.report.record import RunRecord
from tests.support.requests import topic_request

from .caller import Caller, pull_request, send_request
from .deferred import DECIDED, LATER, Deferred
from .history import (
    Commit,
    History,
    MaxSeen,
    Outcome,
    ProgressSeen,
    Queue,
    RecordSeen,
    Send,
    TopicMade,
)

TOPIC, QUEUES = "Chaos", 4
READERS, BOOKS = "readers", "books"
BATCH = 32
IN_FLIGHT = 24
_now = time.monotonic_ns


class Workload:
    """Producers, readers and watchers of one run; each continues until it is cancelled.

    Attributes:
        deferred: the producers of delayed messages and transactions.

    Args:
        addresses: broker name -> address for clients.
        name_servers: addresses of the name servers for clients.
        pause_s: time between two sends of a producer.
    """

    def __init__(
        self,
        history: History,
        record: RunRecord,
        addresses: dict[str, str],
        name_servers: str,
        rng: Random,
        pause_s: float,
    ) -> None:
        self.history = history
        self.record = record
        self._names = {int(a.rpartition(":")[2]): name for name, a in addresses.items()}
        self._addresses = addresses
        self._name_servers = name_servers
        self._rng = rng
        self._pause_s = pause_s
        self._caller = Caller(name_servers)
        self.deferred = Deferred(history, self._caller, name_servers, rng, pause_s)
        self._ends: dict[Queue, int] = defaultdict(int)
        self._committed = 0

    def jobs(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Return the jobs that run at the same time, by name."""
        return {
            "sync": lambda: self._one_by_one("sync", lambda n: n % QUEUES),
            "sync-2": lambda: self._one_by_one("sync-2", lambda n: n % QUEUES),
            # All messages of one key are sent to one queue, one after the other.
            "key": lambda: self._one_by_one("key", lambda _n: 1),
            "async": self._many_at_once,
            "oneway": self._without_answers,
            "batch": self._batches,
            "topics": self._make_topics,
            "watch": self._watch,
            "books": self._keep_books,
            **self.deferred.jobs(),
        }

    async def close(self) -> None:
        """Close the connections."""
        await self._caller.close()

    # --- producers ------------------------------------------------------------------------------

    async def _one_by_one(self, producer: str, queue_of: Callable[[int], int]) -> None:
        number = 0
        while True:
            number += 1
            queue = Queue(TOPIC, queue_of(number))
            await self._send(producer, queue, [f"{producer} {number}"])
            await asyncio.sleep(self._pause_s)

    async def _many_at_once(self) -> None:
        free = asyncio.Semaphore(IN_FLIGHT)
        number = 0
        async with asyncio.TaskGroup() as tasks:

            async def one(value: str, queue: Queue) -> None:
                try:
                    await self._send("async", queue, [value])
                finally:
                    free.release()

            while True:
                await free.acquire()
                number += 1
                tasks.create_task(one(f"async {number}", Queue(TOPIC, number % QUEUES)))
                await asyncio.sleep(self._pause_s / 4)

    async def _batches(self) -> None:
        number = 0
        while True:
            values = [f"batch {number + i}" for i in range(BATCH)]
            number += BATCH
            await self._send("batch", Queue(TOPIC, self._rng.randrange(QUEUES)), values)
            await asyncio.sleep(self._pause_s)

    async def _without_answers(self) -> None:
        number = 0
        while True:
            number += 1
            queue, value = Queue(TOPIC, number % QUEUES), f"oneway {number}"
            leader = await self._caller.leader()
            self._sent("oneway", queue, [value], _now(), Outcome.UNKNOWN)
            if not await self._caller.tell(leader, send_request(queue, [value])):
                self._caller.doubt(leader)
            await asyncio.sleep(self._pause_s * 4)

    async def _send(self, producer: str, queue: Queue, values: list[str]) -> None:
        leader = await self._caller.leader()
        command, begun_ns = send_request(queue, values), _now()
        try:
            outcome, header = await self._caller.send(leader, command)
        except asyncio.CancelledError:
            self._sent(producer, queue, values, begun_ns, Outcome.UNKNOWN)
            raise
        if header is None:
            self._sent(producer, queue, values, begun_ns, outcome)
            return
        # Record the requested queue, where the checker expects the message.
        self._sent(producer, queue, values, begun_ns, Outcome.OK, header.queue_offset)
        # A message id contains the leader's address.
        port = parse_offset_msg_id(header.msg_id.partition(",")[0]).port
        self.record.note_leader(self._names[port], _now())

    def _sent(
        self,
        producer: str,
        queue: Queue,
        values: list[str],
        begun_ns: int,
        outcome: Outcome,
        offset: int = -1,
    ) -> None:
        ended_ns = _now()
        self.record.note_send(begun_ns, ended_ns, is_acknowledged=outcome is Outcome.OK)
        for i, value in enumerate(values):
            at = offset + i if outcome is Outcome.OK else -1
            self.history.sends.append(Send(producer, value, queue, begun_ns, ended_ns, outcome, at))
        if outcome is Outcome.OK:
            self._ends[queue] = max(self._ends[queue], offset + len(values))
            self.record.answers_ns += [ended_ns] * len(values)

    # --- operators ------------------------------------------------------------------------------

    async def make_topic(self, topic: str, queues: int) -> bool:
        """Try once to create a topic; return whether it certainly exists."""
        leader = await self._caller.leader()
        answer = await self._caller.ask(leader, topic_request(topic, queues))
        is_made = isinstance(answer, RemotingCommand) and answer.code == ResponseCode.SUCCESS
        if not is_made:
            self._caller.doubt(leader)
        outcome = Outcome.OK if is_made else Outcome.UNKNOWN
        self.history.topics_made.append(TopicMade(topic, queues, outcome))
        return is_made

    async def _make_topics(self) -> None:
        number = 0
        while True:
            number += 1
            await self.make_topic(f"Made{number}", self._rng.randint(1, 16))
            await asyncio.sleep(self._pause_s * 20)

    # --- watchers -------------------------------------------------------------------------------

    async def _watch(self) -> None:
        """Read ends of queues and single messages from random brokers."""
        while True:
            name = self._rng.choice(list(self._addresses))
            queue = Queue(TOPIC, self._rng.randrange(QUEUES))
            # A follower asks the leader for the end, but returns messages itself.
            await self._see_end(name, queue)
            # Also request offsets behind the end: uncommitted messages must not be returned.
            await self._see_record(name, queue, self._rng.randrange(self._ends[queue] + IN_FLIGHT))
            await asyncio.sleep(self._pause_s)

    async def _see_end(self, name: str, queue: Queue) -> None:
        header, begun_ns = QueueOffsetRequest(topic=queue.topic, queue_id=queue.queue_id), _now()
        command = request(RequestCode.GET_MAX_OFFSET, header.to_ext())
        answer = await self._caller.ask(self._addresses[name], command, 1000)
        if isinstance(answer, RemotingCommand) and answer.code == ResponseCode.SUCCESS:
            end = OffsetResponse.of(answer).offset
            self.history.max_seen.append(MaxSeen(name, True, queue, begun_ns, _now(), end))

    async def _see_record(self, name: str, queue: Queue, offset: int) -> None:
        begun_ns = _now()
        answer = await self._caller.ask(self._addresses[name], pull_request(queue, offset, 1), 1000)
        if isinstance(answer, RemotingCommand) and answer.code == ResponseCode.SUCCESS:
            for message in decode_records(answer.body):
                self._saw(name, message, begun_ns)

    def _saw(self, who: str, message: MessageExt, begun_ns: int) -> None:
        queue, at = Queue(message.topic, message.queue_id), message.queue_offset
        value = message.body.decode()
        seen = RecordSeen(who, queue, begun_ns, _now(), time.time_ns(), at, value)
        self.history.records_seen.append(seen)

    async def _keep_books(self) -> None:
        """Commit and query the offset of a consumer group continuously."""
        queue = Queue(TOPIC, 0)
        while True:
            self._committed += 1
            await self._commit(queue, self._committed)
            await self._see_progress(self._rng.choice(list(self._addresses)), queue)
            await asyncio.sleep(self._pause_s)

    async def _commit(self, queue: Queue, offset: int) -> None:
        header = UpdateConsumerOffsetRequest(
            consumer_group=BOOKS, topic=queue.topic, queue_id=queue.queue_id, commit_offset=offset
        )
        leader, begun_ns = await self._caller.leader(), _now()
        command = request(RequestCode.UPDATE_CONSUMER_OFFSET, header.to_ext())
        answer = await self._caller.ask(leader, command, 1000)
        is_ok = isinstance(answer, RemotingCommand) and answer.code == ResponseCode.SUCCESS
        if not is_ok:
            self._caller.doubt(leader)
        outcome = Outcome.OK if is_ok else Outcome.UNKNOWN
        self.history.commits.append(Commit(BOOKS, queue, begun_ns, _now(), outcome, offset))

    async def _see_progress(self, name: str, queue: Queue) -> None:
        header = QueryConsumerOffsetRequest(
            consumer_group=BOOKS, topic=queue.topic, queue_id=queue.queue_id
        )
        command, begun_ns = request(RequestCode.QUERY_CONSUMER_OFFSET, header.to_ext()), _now()
        answer = await self._caller.ask(self._addresses[name], command, 1000)
        if isinstance(answer, RemotingCommand) and answer.code == ResponseCode.SUCCESS:
            at = OffsetResponse.of(answer).offset
            self.history.progress_seen.append(ProgressSeen(BOOKS, queue, begun_ns, _now(), at))

    # --- consumers ------------------------------------------------------------------------------

    async def read(self, member: str) -> None:
        """Run a member of the readers' group with our own client."""
        seen = self.history.delivered.setdefault(READERS, defaultdict(set))

        def handle(message: MessageExt) -> None:
            seen[Queue(message.topic, message.queue_id)].add(message.queue_offset)
            self.record.read += 1
            self._saw(member, message, _now())

        topics = dict.fromkeys((TOPIC, LATER, DECIDED), "*")
        async with Consumer(READERS, topics, self._name_servers, start="earliest") as consumer:
            await consumer.run(handle)

    async def come_and_go(self) -> None:
        """Let a member join and leave repeatedly, so that queues are redistributed."""
        number = 0
        while True:
            number += 1
            await asyncio.sleep(self._rng.uniform(1, 4))
            # Joining fails without a name server; try again later.
            with suppress(TimeoutError, NameServerUnreachable):
                async with asyncio.timeout(self._rng.uniform(2, 6)):
                    await self.read(f"guest {number}")
