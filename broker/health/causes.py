"""Finds the possible causes of a consumer group's problems. No I/O.

A rebalance, a failover or a slow handler looks like a problem for a while. So each cause is only a
suspicion, which is reported once it has lasted for its number of rounds.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, HandlerInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.health import Cause, Kind
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.shares import different_subscriptions, wrong_shares

from .facts import (
    CONFIRM,
    MANY_FAILURES,
    STALL,
    STUCK,
    GroupFacts,
    MemberFacts,
    Now,
    Obstacle,
    QueueFacts,
)

# Java and Go consumers need up to 50 s for a new leader or queue: they refresh routes every 30 s,
# and rebalance and lock every 20 s. These rounds last 55 s by default.
_SETTLE: Final = 11
_AFTER_STALL: Final = _SETTLE - STALL
# A Java consumer has handled a queue lately if it did so this long before its last pull.
_LATELY_MS: Final = 10_000


class Suspicion(NamedTuple):
    """A possible cause.

    Attributes:
        rounds: how long it must last.
        head: that of its stalled queue; it ends when the head moves. None: it needs no stall.
    """

    cause: Cause
    rounds: int
    head: int | None = None

    @property
    def key(self) -> object:
        """Equal for two suspicions if the later one continues the earlier one."""
        cause = self.cause
        # The detail of a cut has the offset for which the group waits.
        progress = cause.detail if cause.kind == Kind.CUT else ""
        return cause.kind, cause.topic, *cause.queue_ids, self.head, progress


def suspicions(group: GroupFacts, now: Now) -> Iterator[Suspicion | None]:
    """Yield the suspicions; None for a stalled queue without one, so that callers can pause."""
    stalled = [queue for queue in group.queues if queue.is_stalled(now)]
    if group.rejection and (stalled or not group.members):
        yield Suspicion(Cause(kind=Kind.MISSING_RIGHTS, detail=group.rejection), 0)
    judge = _Judge(group, now)
    # A cause of several queues names the message of its first one.
    for queue in sorted(stalled, key=lambda q: (not judge.is_handled(q), q.stored_ms)):
        yield judge.stalled(queue)
    reports = [(member.client_id, member.info) for member in group.members if member.info]
    yield from (Suspicion(cause, 0) for cause in different_subscriptions(reports))
    if group.shared and reports and len(reports) == len(group.members):
        queues = (_key(group, place) for place in group.shared)
        for cause in wrong_shares(reports, queues):
            yield Suspicion(cause, _SETTLE if cause.kind == Kind.UNREAD_QUEUE else STUCK)


def _key(group: GroupFacts, place: tuple[str, int]) -> MessageQueue:
    return MessageQueue(broker_name=group.broker_name, topic=place[0], queue_id=place[1])


class _Reader(NamedTuple):
    """A member that has a queue."""

    member: MemberFacts
    info: ConsumerRunningInfo
    state: ProcessQueueInfo


class _Judge:
    """Explains the stalled queues of one group."""

    def __init__(self, group: GroupFacts, now: Now) -> None:
        self._group = group
        self._now = now
        self._moves = any(queue.moves(now) for queue in group.queues)
        # The queues in which the group works off a backlog.
        backlogs = {
            _key(group, queue.place)
            for queue in group.queues
            if queue.moves(now) and now.age_ms(queue.waiting_ms) >= STALL * now.round_ms
        }
        self._has_backlog = bool(backlogs)
        self._busy: set[str] = set()
        self._readers: dict[MessageQueue, list[_Reader]] = defaultdict(list)
        self._handlers: dict[tuple[MessageQueue, int], tuple[str, HandlerInfo]] = {}
        for member in group.members:
            if (info := member.info) is None:
                continue
            if not backlogs.isdisjoint(info.mq_table):
                self._busy.add(member.client_id)
            for key, state in info.mq_table.items():
                if not state.droped or state.transaction_msg_count:
                    self._readers[key].append(_Reader(member, info, state))
            for handler in info.handlers or ():
                self._handlers[handler.queue, handler.offset] = member.client_id, handler

    def is_handled(self, queue: QueueFacts) -> bool:
        """Whether a member reports that its program has the queue's head."""
        return (_key(self._group, queue.place), queue.head) in self._handlers

    def stalled(self, queue: QueueFacts) -> Suspicion | None:
        """Return why a queue does not move; None if nothing is wrong with it."""
        group = self._group
        obstacle = group.obstacles.get(queue.place, Obstacle())
        if not group.members:
            # Some clients consume without heartbeats.
            is_explained = self._moves or group.rejection
            return None if is_explained else self._found(queue, Kind.NO_MEMBERS, _AFTER_STALL)
        if obstacle.denial:
            return self._found(queue, Kind.MISSING_RIGHTS, detail=obstacle.denial)
        if obstacle.cut:
            return None if self._moves else self._found(queue, Kind.CUT, detail=obstacle.cut)
        if queue.is_popped:
            return self._popped(queue)
        if readers := self._readers.get(_key(group, queue.place)):
            found = [self._pulled(queue, reader) for reader in readers]
            return found[0] if all(found) else None
        if self.is_handled(queue):  # by a member that waits for it before a hand-over
            return self._handled(queue, queue.head)
        return self._without_reader(queue, obstacle.lock)

    def _found(
        self, queue: QueueFacts, kind: Kind, rounds: int = CONFIRM, **more: Any
    ) -> Suspicion:
        more.setdefault("offset", queue.head)
        cause = Cause(
            kind=kind,
            blocks=True,
            broker_name=self._group.broker_name,
            topic=queue.topic,
            queue_ids=[queue.queue_id],
            **more,
        )
        return Suspicion(cause, rounds, queue.head)

    def _handled(self, queue: QueueFacts, offset: int) -> Suspicion | None:
        """Return the suspicion against a message that a member reports as its handler's."""
        found = self._handlers.get((_key(self._group, queue.place), offset))
        if found is None:
            return None
        client, handler = found
        place: dict[str, Any] = {"clients": [client], "offset": offset}
        if handler.running_ms >= (STALL - 1) * self._now.round_ms:
            return self._found(queue, Kind.BLOCKING_MESSAGE, **place)
        if handler.failures >= MANY_FAILURES:
            return self._found(queue, Kind.RETRIED_MESSAGE, failures=handler.failures, **place)
        return None  # its turn has just come, or it waits for its delay

    def _pulled(self, queue: QueueFacts, reader: _Reader) -> Suspicion | None:
        member, info, state = reader
        clients = [member.client_id]
        if queue.has_offset and state.commit_offset > queue.head:
            return None  # the commit is on its way
        in_listener = state.transaction_msg_count > 0
        if not (state.cached_msg_count or in_listener):
            # A new group may start at the end, and commits only later.
            if not queue.has_offset:
                return None
            return self._found(queue, Kind.NOT_FETCHING, _AFTER_STALL, clients=clients)
        offset = state.transaction_msg_min_offset if in_listener else state.cached_msg_min_offset
        if (_key(self._group, queue.place), offset) in self._handlers:
            return self._handled(queue, offset)
        is_java = member.language == "JAVA"
        is_active = (
            is_java and state.last_consume_timestamp > state.last_pull_timestamp - _LATELY_MS
        )
        kind, rounds = Kind.BLOCKING_MESSAGE, CONFIRM
        if is_java and info.properties.get("PROP_CONSUMEORDERLY") == "true":
            if is_active:
                kind = Kind.RETRIED_MESSAGE
            elif not in_listener:
                rounds = _AFTER_STALL  # it may wait for the queue's lock
        if not (is_active or in_listener) and member.client_id in self._busy:
            return None  # the message waits for its turn in a member that is slow
        return self._found(queue, kind, rounds, clients=clients, offset=offset)

    def _without_reader(self, queue: QueueFacts, lock: str) -> Suspicion | None:
        members = self._group.members
        if lock and all(m.is_silent for m in members if m.client_id == lock):
            return self._found(queue, Kind.VANISHED_LOCK, clients=[lock])
        if silent := [member.client_id for member in members if member.is_silent]:
            return self._found(queue, Kind.SILENT_MEMBER, clients=silent)
        if unknown := [member.client_id for member in members if member.info is None]:
            if self._has_backlog or not queue.has_offset:
                return None
            kind = Kind.BLOCKING_MESSAGE if queue.fetched > queue.head else Kind.NOT_FETCHING
            clients = [lock] if lock else unknown if len(unknown) == 1 else []
            return self._found(queue, kind, _AFTER_STALL, clients=clients)
        return self._found(queue, Kind.UNREAD_QUEUE, _AFTER_STALL)

    def _popped(self, queue: QueueFacts) -> Suspicion | None:
        members = self._group.members
        clients = [members[0].client_id] if len(members) == 1 else []
        if (queue.lease_failures or 0) >= MANY_FAILURES:
            failures = queue.lease_failures
            return self._found(queue, Kind.RETRIED_MESSAGE, failures=failures, clients=clients)
        handled = self._handled(queue, queue.head)
        if not queue.is_unordered_pop:
            if self._has_backlog:
                return None
            return handled or self._found(queue, Kind.BLOCKING_MESSAGE, clients=clients)
        # A pop may take any queue, and an invisible message may wait for its retry.
        if self._moves:
            is_overtaken = queue.lag < queue.end - queue.head
            return handled if is_overtaken else None
        if handled or queue.fetched == queue.end or queue.is_awaited:
            return handled
        if queue.fetched > queue.head:
            return self._found(queue, Kind.BLOCKING_MESSAGE, clients=clients)
        return self._found(queue, Kind.NOT_FETCHING, _AFTER_STALL, clients=clients)
