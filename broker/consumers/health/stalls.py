"""What is known about a queue whose head has not moved for long. No I/O.

Clients report different things, so a stall states only facts; `rules.py` draws the conclusions.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, HandlerInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.health import Cause, Kind
from ledgermq.remoting.bodies.stats import MessageQueue

from .facts import MANY_FAILURES, STALL, STUCK, GroupFacts, MemberFacts, Now, Obstacle, QueueFacts

# A Java consumer has handled a queue lately if it did so this long before its last pull.
_LATELY_MS: Final = 10_000
# So many unfinished messages in a row are no coincidence.
_MANY_MESSAGES: Final = 10
_HANGS_OR_FAILS: Final = "the client does not report whether its ordered handler hangs or fails"
# A report of these causes names the clients that hold the queue or its message.
_OF_HOLDERS: Final = frozenset(
    {Kind.BLOCKING_MESSAGE, Kind.RETRIED_MESSAGE, Kind.NOT_COMMITTING, Kind.NOT_FETCHING}
)


class Reader(NamedTuple):
    """A member that pulls a queue, and its report about it."""

    member: MemberFacts
    info: ConsumerRunningInfo
    state: ProcessQueueInfo

    @property
    def is_ordered(self) -> bool:
        """Whether it consumes in order."""
        return self.info.properties.get("PROP_CONSUMEORDERLY") == "true"


class StalledGroup:
    """A consumer group, with its members' reports by queue.

    Attributes:
        moves: it has recently made progress in some queue.
        has_backlog: it makes progress in a queue in which old messages wait.
        only_receives: it keeps popping, and has finished none of many messages.
        busy: the members that read such a queue, or whose handlers all run within their timeout.
        paused: those whose handler has raised `Pause`.
        silent: the members that have not responded.
        unknown: those without a report.
    """

    def __init__(self, facts: GroupFacts, now: Now) -> None:
        self.facts = facts
        self.now = now
        moving = [queue for queue in facts.queues if queue.moves(now)]
        backlogs = {self.key(q) for q in moving if now.age_ms(q.waiting_ms) >= STALL * now.round_ms}
        self.moves, self.has_backlog = bool(moving), bool(backlogs)
        self.only_receives = (
            self.moves
            and all(q.is_stalled(now) and q.finished == q.head for q in facts.queues)
            and sum(q.in_flight for q in facts.queues) >= _MANY_MESSAGES
        )
        self.busy: set[str] = set()
        self.paused = {m.client_id for m in facts.members if m.holdup(Kind.PAUSED_HANDLER)}
        self.silent = [member.client_id for member in facts.members if member.is_silent]
        self.unknown = [member.client_id for member in facts.members if member.info is None]
        self.readers: dict[MessageQueue, list[Reader]] = defaultdict(list)
        self.handlers: dict[tuple[MessageQueue, int], tuple[str, HandlerInfo]] = {}
        for member in facts.members:
            if (info := member.info) is None:
                continue
            running = [handler for handler in info.handlers or () if handler.timeout_ms]
            is_in_time = running and all(h.running_ms <= h.timeout_ms for h in running)
            if is_in_time or not backlogs.isdisjoint(info.mq_table):
                self.busy.add(member.client_id)
            for key, state in info.mq_table.items():
                if not state.droped or state.transaction_msg_count:
                    self.readers[key].append(Reader(member, info, state))
            for handler in info.handlers or ():
                self.handlers[handler.queue, handler.offset] = member.client_id, handler

    def key(self, queue: QueueFacts) -> MessageQueue:
        """Return the name of a queue in the members' reports."""
        broker_name = self.facts.broker_name
        return MessageQueue(broker_name=broker_name, topic=queue.topic, queue_id=queue.queue_id)

    def stalls(self) -> Iterator[list[Stall]]:
        """Yield each stalled queue, once for each of its readers.

        A cause of several queues names the message of its first one. So those come first whose head
        a handler has, and then the oldest.
        """
        stalled = (queue for queue in self.facts.queues if queue.is_stalled(self.now))
        for queue in sorted(
            stalled, key=lambda q: ((self.key(q), q.head) not in self.handlers, q.stored_ms)
        ):
            readers = [] if queue.is_popped else self.readers.get(self.key(queue), [])
            yield [Stall(self, queue, reader) for reader in readers] or [Stall(self, queue, None)]


class Stall:
    """A stalled queue.

    Attributes:
        reader: the member that reports that it pulls the queue.
        in_listener: a Java or Go member reports that its ordered handler has messages of the queue.
        held: the offset of the oldest message that the reader has; None: it has none.
        offset: of the message for which the queue waits.
        handler: the report of the handler that has this message, or will get it again.
    """

    def __init__(self, group: StalledGroup, queue: QueueFacts, reader: Reader | None) -> None:
        self.group = group
        self.queue = queue
        self.reader = reader
        self.obstacle = group.facts.obstacles.get(queue.place, Obstacle())
        self.in_listener = reader is not None and reader.state.transaction_msg_count > 0
        self.held = self._held(reader) if reader else None
        self.offset = queue.head if self.held is None else self.held
        found = group.handlers.get((group.key(queue), self.offset))
        self._client = found[0] if found else ""
        self.handler = found[1] if found else None

    def _held(self, reader: Reader) -> int | None:
        if self.is_ordered_in("CPP"):  # its report omits the messages in the handler
            return self.queue.head if self.queue.fetched > self.queue.head else None
        if self.in_listener:
            return reader.state.transaction_msg_min_offset
        return reader.state.cached_msg_min_offset if reader.state.cached_msg_count else None

    def is_ordered_in(self, language: str) -> bool:
        """Whether its reader consumes in order, with the client of this language."""
        reader = self.reader
        return reader is not None and reader.member.language == language and reader.is_ordered

    @property
    def failures(self) -> int:
        """The failed deliveries of the message, as far as they are known."""
        return max(self.queue.lease_failures or 0, self.handler.failures if self.handler else 0)

    @property
    def runs_long(self) -> bool:
        """Whether a handler has had the message for about as long as the queue is stalled."""
        long_ms = (STALL - 1) * self.group.now.round_ms
        return self.handler is not None and self.handler.running_ms >= long_ms

    @property
    def is_paused(self) -> bool:
        """Whether each member that could take the message has raised `Pause`."""
        takers = [self.reader.member] if self.reader else self.group.facts.members
        return all(member.client_id in self.group.paused for member in takers)

    @property
    def is_within_timeout(self) -> bool:
        """Whether a handler has the message, and has not run for its own timeout yet."""
        return self.handler is not None and self.handler.running_ms < self.handler.timeout_ms

    @property
    def is_in_new_batch(self) -> bool:
        """Whether its batch has started recently; it may have been collected for long."""
        return self.handler is not None and self.handler.batch_size > 1 and not self.runs_long

    @property
    def has_failed_often(self) -> bool:
        """Whether the message is known to be retried again and again."""
        return self.failures >= MANY_FAILURES

    @property
    def may_lack_lock(self) -> bool:
        """Whether an ordered Java member has the message, and may wait for the queue's lock."""
        return self.is_ordered_in("JAVA") and not self.in_listener

    @property
    def has_waited(self) -> bool:
        """Whether the message was old already when its handler got it."""
        now, running_ms = self.group.now, self.handler.running_ms if self.handler else 0
        return now.age_ms(self.queue.stored_ms) - running_ms >= STUCK * now.round_ms

    @property
    def is_overtaken(self) -> bool:
        """Whether later messages of a popped queue are finished."""
        return self.queue.finished > self.queue.head

    @property
    def is_uncommitted(self) -> bool:
        """Whether the program has taken the message, and the group's offset does not pass it."""
        queue, reader = self.queue, self.reader
        if queue.is_uncommitted and queue.fetched > queue.head:
            return self.held is None or self.held > queue.head
        return reader is not None and queue.has_offset and reader.state.commit_offset > queue.head

    @property
    def was_handled_lately(self) -> bool:
        """Whether a Java member has called its handler for the queue in the last seconds."""
        if self.reader is None or self.reader.member.language != "JAVA":
            return False
        state = self.reader.state
        return state.last_consume_timestamp > state.last_pull_timestamp - _LATELY_MS

    @property
    def is_suspended(self) -> bool:
        """Whether an ordered handler of Java or Go has failed, and its queue waits for the retry.

        Go has no pool of threads: it calls the handler at once, except after a failure.
        """
        if self.is_ordered_in("GO"):
            return self.reader is not None and self.reader.state.locked and not self.in_listener
        return self.is_ordered_in("JAVA") and self.was_handled_lately

    @property
    def waits_for_its_turn(self) -> bool:
        """Whether the reader has the message, and is busy with other queues."""
        is_busy = self.reader is not None and self.reader.member.client_id in self.group.busy
        return is_busy and not (self.was_handled_lately or self.in_listener)

    @property
    def has_vanished_lock(self) -> bool:
        """Whether the client that has locked the queue has left, or does not respond."""
        lock, members = self.obstacle.lock, self.group.facts.members
        return bool(lock) and all(m.is_silent for m in members if m.client_id == lock)

    def evidence(self, kind: str) -> Cause:
        """Return a cause of this kind, with all that is known about its place."""
        queue = self.queue
        cause = Cause(kind=kind, blocks=True, topic=queue.topic, queue_ids=[queue.queue_id])
        cause.offset, cause.broker_name = queue.head, self.group.facts.broker_name
        if kind in _OF_HOLDERS:
            cause.clients = self._holders()
            cause.batch_size = self.handler.batch_size if self.handler else 1
        match kind:
            case Kind.VANISHED_LOCK:
                cause.clients = [self.obstacle.lock]
            case Kind.SILENT_MEMBER:
                cause.clients = self.group.silent
            case Kind.RETRIED_MESSAGE:
                cause.offset, cause.failures = self.offset, self.failures
            case Kind.BLOCKING_MESSAGE:
                # Behind a filter the head may be a message that the member has skipped.
                is_guess = self.is_ordered_in("CPP") and queue.topic in self.group.facts.filtered
                cause.offset = -1 if is_guess else self.offset
                cause.detail = _HANGS_OR_FAILS if self._may_fail_unseen() else ""
        return cause

    def _may_fail_unseen(self) -> bool:
        """Whether the client retries a failed message itself, and does not report that."""
        if self.reader is not None:
            return self.is_ordered_in("GO") or self.is_ordered_in("CPP")
        if self.queue.lease_failures is not None:
            own = {m.client_id for m in self.group.facts.members if m.is_own}
            return self._client not in own
        return bool(self.obstacle.lock and not self.handler)

    def _holders(self) -> list[str]:
        if known := self._client or (self.reader and self.reader.member.client_id):
            return [known]
        if self.obstacle.lock:
            return [self.obstacle.lock]
        members = self.group.facts.members
        possible = [m.client_id for m in members] if self.queue.is_popped else self.group.unknown
        return possible if len(possible) == 1 else []
