"""Turns the backlog of a consumer group into the facts of a survey: ages, history and counts."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import astuple

from ledgermq.base import budget
from ledgermq.broker.delivery.pop.keys.leases import KeyLeases
from ledgermq.broker.engine import Engine
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.remoting.bodies.health import Cause
from ledgermq.remoting.connection import Connection

from .backlog import Backlogs, Reading
from .facts import MANY_FAILURES, STALL, Backlog, Now, QueueFacts
from .messages import read_message, read_store_time
from .outcomes import Outcomes, Totals

Place = tuple[str, int]
# A cause names at most so many keys.
_MAX_KEYS: Final = 5


class Survey(NamedTuple):
    """What one visit has measured.

    Attributes:
        lag: the number of unfinished messages, without those of `dropped`.
        queues: those in which a message is unfinished.
        unsubscribed: those in which all waiting keys are names without a subscriber.
        dropped: the unfinished messages of each topic that the members have dropped.
    """

    lag: int
    queues: list[QueueFacts]
    unsubscribed: list[Backlog]
    dropped: Counter[str]


class Queues:
    """Measures the queues of consumer groups.

    Attributes:
        backlogs: has their unfinished messages.
    """

    def __init__(
        self,
        engine: Engine,
        clients: ClientTable[Connection],
        backlogs: Backlogs,
        held_pops: Callable[[str, str, int], int],
    ) -> None:
        """`held_pops` counts the held pops of a group for a topic and queue id; -1: for any."""
        self._reader = engine.reader
        self._delivered = engine.stats.group_gets
        self._clients = clients
        self.backlogs = backlogs
        self._held_pops = held_pops

    async def fingerprint(self, group: str, readings: Sequence[Reading]) -> int:
        """Return a hash of all that `survey` reads of a group without a backlog; it costs less."""
        dead = self._reader.message_count(topics.dlq_topic(group))
        delivered = [self._delivered.total(f"{reading.topic}@{group}") for reading in readings]
        return hash((await self.backlogs.fingerprint(group, readings), dead, *delivered))

    async def survey(
        self,
        group: str,
        readings: Sequence[Reading],
        before: Mapping[Place, QueueFacts] | None,
        outcomes: Outcomes,
        now: Now,
    ) -> Survey:
        """Measure a group, and add its totals to `outcomes`.

        Args:
            before: the queues of its last survey; None: there was none, so any message may be old.
        """
        measured = {r: await self.backlogs.of_topic(group, r) for r in readings}
        dropped = Counter[str]()
        for reading in (r for r in readings if r.is_dropped):
            dropped[reading.origin] += sum(queue.lag for queue in measured.pop(reading))
        filtered = self.backlogs.filtered(group)
        totals = await self._totals(group, measured, filtered, outcomes.totals)
        if outcomes.totals is None and (start := await self._start_of(group, totals, now)):
            outcomes.add(start, now)
        outcomes.add(totals, now)
        members = self._clients.consumer_group(group)
        polls = members is not None and members.consume_type == "CONSUME_ACTIVELY"
        is_uncommitted = polls and outcomes.is_uncommitted(now)
        lag, queues, unsubscribed = 0, [], []
        for reading, backlog in ((r, b) for r, found in measured.items() for b in found):
            await budget.pause()
            if not backlog.lag:
                continue
            lag += backlog.lag
            if backlog.passed and backlog.head == backlog.fetched:  # the head skips such names
                unsubscribed.append(backlog)
            queue = QueueFacts(*astuple(backlog))
            queue.is_uncommitted = is_uncommitted
            may_skip = queue.topic in filtered or not queue.has_offset
            if polls and may_skip and not (is_uncommitted or queue.is_popped):
                # Such a program commits only what it gets: not the messages that its filter skips,
                # nor those before its start.
                queue.head, queue.in_flight = queue.fetched, 0
            if queue.is_unordered_pop:
                held = (self._held_pops(group, reading.origin, q) for q in (-1, queue.queue_id))
                queue.is_awaited = any(held)
            if queue.head < queue.end:
                earlier = queue if before is None else before.get(queue.place)
                await self._add_times(queue, earlier, now)
                queues.append(queue)
        return Survey(lag, queues, unsubscribed, +dropped)

    async def _start_of(self, group: str, totals: Totals, now: Now) -> Totals | None:
        """Return the totals before a group's recent dead letters; None if it has none.

        A new group may have given up its whole backlog before its first survey.
        """
        first = max(totals.dead - totals.delivered, 0)
        if first == totals.dead:
            return None
        stored_ms = await read_store_time(self._reader, topics.dlq_topic(group), 0, first)
        return Totals(0, dead=first) if stored_ms > now.wall_ms - STALL * now.round_ms else None

    async def _totals(
        self,
        group: str,
        measured: Mapping[Reading, list[Backlog]],
        filtered: frozenset[str],
        before: Totals | None,
    ) -> Totals:
        origins = frozenset(r.topic for r in measured if not topics.is_retry(r.topic))
        # The retries that a new leader finds in the log are no new failures.
        totals = Totals(hash((origins, filtered, self.backlogs.delayed.earlier)))
        totals.dead = self._reader.max_offset(topics.dlq_topic(group), 0)
        for reading, queues in measured.items():
            delivered = self._delivered.total(f"{reading.topic}@{group}")
            totals.delivered += delivered
            totals.committed += sum(q.head for q in queues if q.has_offset)
            # A pop is finished or copied to its retry topic in one step. A pull is committed later.
            handled = delivered if reading.topic in filtered else sum(q.fetched for q in queues)
            handled -= sum(q.in_flight + q.passed for q in queues if q.is_popped)
            totals.uncommitted += sum(q.in_flight for q in queues if not q.is_popped)
            if reading.topic in origins:
                totals.first += handled
            else:
                totals.again += handled
                totals.retries += sum(q.end + q.delayed for q in queues)
        if before is not None and totals.retries > before.retries:
            totals.is_given_back = not await self._has_failure(measured)
        return totals

    async def _has_failure(self, measured: Mapping[Reading, list[Backlog]]) -> bool:
        """Whether the newest retries are failures; consumers also give back unhandled messages."""
        retries = [q for r, queues in measured.items() if topics.is_retry(r.topic) for q in queues]
        if any(queue.delayed for queue in retries):
            return True
        for queue in (q for q in retries if q.end):
            if (await read_message(self._reader, *queue.place, queue.end - 1)).failures:
                return True
        return False

    async def _add_times(self, queue: QueueFacts, before: QueueFacts | None, now: Now) -> None:
        """Continue the history of a queue, and read the store times that have changed.

        Args:
            before: the queue at the last survey; None if it had no lag then. Messages that have
                arrived since then are not read, so a group that keeps up causes no reads.
        """
        queue.head_since_ms = now.ms
        if before is None:
            return
        if queue.head == before.head:
            queue.head_since_ms, queue.stored_ms = before.head_since_ms, before.stored_ms
        has_moved = queue.head != before.head or queue.finished != before.finished
        has_moved |= queue.is_unordered_pop and queue.fetched != before.fetched
        queue.moved_ms = now.ms if has_moved else before.moved_ms
        if not queue.stored_ms and queue.head < before.end:
            queue.stored_ms = await read_store_time(self._reader, *queue.place, queue.head)
        if not queue.is_unordered_pop or (queue.fetched == queue.head and not queue.is_awaited):
            queue.waiting_ms = queue.stored_ms
        elif queue.fetched < before.end and not queue.is_awaited:
            queue.waiting_ms = await read_store_time(self._reader, *queue.place, queue.fetched)

    async def stuck_keys(self, keys: KeyLeases, group: str, cause: Cause, now: Now) -> list[str]:
        """Return the keys with the oldest messages in the queues of a cause, if these are old."""
        rows = {
            (queue_id, row.first): key
            for queue_id in cause.queue_ids[:_MAX_KEYS]
            for key, row in islice(keys.oldest(GroupQueue(group, cause.topic, queue_id)), _MAX_KEYS)
        }
        ages = [
            (now.age_ms(await read_store_time(self._reader, cause.topic, *at)), key)
            for at, key in rows.items()
        ]
        old = sorted((one for one in ages if one[0] >= STALL * now.round_ms), reverse=True)
        return [key for _, key in old[:_MAX_KEYS]]

    async def often_failed(
        self, group: str, queues: Iterable[QueueFacts], now: Now
    ) -> Cause | None:
        """Return a message with many failures: the head of a retry queue, or a delayed retry."""
        places = [(*queue.place, queue.head) for queue in queues if topics.is_retry(queue.topic)]
        delayed = self.backlogs.delayed.often_failed(topics.retry_topic(group))
        for place in [*places, delayed] if delayed else places:
            found = await read_message(self._reader, *place)
            if found.failures >= MANY_FAILURES:
                cause = Cause(topic=found.origin, failures=found.failures)
                found.add_to(cause, now)
                return cause
        return None
