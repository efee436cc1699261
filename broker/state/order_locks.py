"""The locks of orderly consumers: one client at a time holds a queue of a group.

Grants and releases of ordered locks are stored. Renewals are not: a new leader starts the time of
each lock again.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final

from ledgermq.base.budget import sweep
from ledgermq.base.errors import PeerError
from ledgermq.remoting.bodies.stats import MessageQueue

from .lock_rows import LockRows, holder_of
from .topics import find_group, group_name_problem

# A lock that is not renewed expires after this time.
LOCK_LIVE_MS: Final = 60_000
# A lock is released this long after its client has been found missing from the group.
GONE_MS: Final = 5000
# Java and Go consumers go on for so long after a renewal, even without a connection. C++ consumers
# test their lock only once in 60 s of work, so it lasts `LOCK_LIVE_MS`, as at Java's broker.
TRUSTED_MS: Final = 30_000
# Java and Go consumers find a new leader within 30 s, and renew their locks every 20 s. A leader
# knows all locks after this time, even if the previous one has not stored them.
RELOCK_MS: Final = 55_000
# How long a leader without stored locks waits for ledgermq's consumers, which renew every second.
RECLAIM_MS: Final = 5000
# Clients send a heartbeat so often. Until then, a new leader does not miss an inherited holder.
REJOIN_MS: Final = 30_000
# An expired lock still names its holder in reports until this time after its renewal.
_REPORTED_MS: Final = 600_000


@dataclass(slots=True)
class _Lock:
    """The lock of one queue.

    Attributes:
        client_id: "" until this leader has seen the holder.
        kept_until_ms: until then it lasts even if its holder is missing.
        is_long: that time is longer than `TRUSTED_MS`, also at the next leader.
    """

    holder: int
    renewed_ms: int
    is_ordered: bool = True
    client_id: str = ""
    kept_until_ms: int = 0
    missing_since_ms: int | None = None
    awaits_commit: bool = False
    is_long: bool = False

    def name(self, members: Iterable[str]) -> str:
        if not self.client_id:
            self.client_id = next((m for m in members if holder_of(m) == self.holder), "")
        return self.client_id or "a client of the previous leader"


class OrderLocks:
    """The client that holds each queue of a group."""

    def __init__(self, rows: LockRows) -> None:
        self._rows = rows
        # By consumer group and topic, then by queue id. Stored locks are added at the first use.
        self._locks: dict[tuple[str, str], dict[int, _Lock]] = {}
        self._leads = self._has_inherited_all = self._is_loaded = False
        self._leads_ms = 0
        self._earlier_groups: frozenset[str] = frozenset()

    def take_over(self, groups: Iterable[str], now_ms: int, *, is_full: bool = False) -> None:
        """Start to lead; these consumer groups exist, so an earlier leader may have their locks.

        If the disk `is_full`, that leader may have granted some from memory.
        """
        self._earlier_groups, self._leads_ms = frozenset(groups), now_ms
        self._locks, self._leads, self._is_loaded = {}, True, False
        if self._rows.is_used:
            self._has_inherited_all = self._rows.take_over() and not is_full
            self._rows.put_term(is_complete=self._has_inherited_all)
        else:
            self._has_inherited_all = all(find_group({}, name) for name in self._earlier_groups)

    def step_down(self) -> None:
        """Forget all locks, which another leader may change."""
        self._locks, self._leads = {}, False

    def knows_all(self, now_ms: int) -> bool:
        """Whether this node leads, and no client relies on an ordered lock that it lacks."""
        return self._leads and (self._has_inherited_all or now_ms - self._leads_ms >= RELOCK_MS)

    def awaits_holders(self, group: str, now_ms: int) -> bool:
        """Whether a consumer group's members still have time to renew an earlier leader's locks.

        The list of members cannot shorten this: a holder may not have connected to this node yet.
        """
        is_early = now_ms - self._leads_ms < RECLAIM_MS and not self._has_inherited_all
        return is_early and group in self._earlier_groups

    def lock(
        self,
        group: str,
        client_id: str,
        queues: Iterable[MessageQueue],
        now_ms: int,
        members: Collection[str] = (),
        *,
        ordered: bool = True,
        trusted_ms: int = 0,
    ) -> list[MessageQueue]:
        """Lock queues or renew their locks; returns those that the client holds now.

        Args:
            group: the consumer group.
            client_id: the client that asks.
            queues: the queues.
            now_ms: the time.
            members: ids of the group's connected clients; empty if they are not known.
            ordered: whether the client processes messages in order.
            trusted_ms: how long it goes on without a connection.
        """
        held, me = [], holder_of(client_id)
        stored = me if ordered and group_name_problem(group) is None else 0
        for queue in queues:
            locks, queue_id = self._of(group, queue.topic), queue.queue_id
            lock = locks.get(queue_id)
            if lock and lock.holder != me and _is_held(lock, now_ms, members):
                continue
            is_changed = (ordered or bool(lock and lock.is_ordered)) and self._put(
                group, queue.topic, queue_id, stored
            )
            if is_changed or lock is None or lock.holder != me:
                lock = locks[queue_id] = _Lock(me, now_ms, awaits_commit=is_changed and ordered)
            lock.client_id, lock.is_ordered = client_id, ordered
            lock.renewed_ms, lock.missing_since_ms = now_ms, None
            lock.is_long = ordered and trusted_ms > TRUSTED_MS
            if lock.is_long and stored and self._leads:
                self._rows.put_long(group, queue.topic, are_long=True)
            if trusted_ms:
                lock.kept_until_ms = now_ms + trusted_ms
            elif client_id in members:
                lock.kept_until_ms = 0
            held.append(queue)
        return held

    def uncommitted(self, group: str, queues: Iterable[MessageQueue]) -> dict[MessageQueue, _Lock]:
        """Return the locks that need a `commit` before their client may learn of them."""
        return {q: lock for q in queues if (lock := self._find(group, q)) and lock.awaits_commit}

    async def commit(
        self,
        group: str,
        queues: Iterable[MessageQueue],
        now_ms: int,
        lacks_room: Callable[[PeerError], bool],
    ) -> None:
        """Wait until the grants of these queues are stored, or the disk `lacks_room` for them."""
        if grants := self.uncommitted(group, queues):
            self._rows.put_term(is_complete=self.knows_all(now_ms))
            try:
                await self._rows.commit(group, [(q.topic, q.queue_id) for q in grants])
            except PeerError as e:
                if not lacks_room(e):
                    raise
            for lock in grants.values():
                lock.awaits_commit = False

    def unlock(self, group: str, client_id: str, queues: Iterable[MessageQueue]) -> None:
        """Release the locks that the client holds on these queues."""
        for queue in queues:
            if self.holder(group, queue, [client_id]) == client_id:
                self._release(group, queue)

    def holder(self, group: str, queue: MessageQueue, members: Iterable[str] = ()) -> str:
        """Return the client that has locked a queue last, even if the lock has expired; or "".

        The holder of an inherited lock is looked for among the `members`.
        """
        lock = self._find(group, queue)
        return lock.name(members) if lock else ""

    def ordered_holder(
        self, group: str, queue: MessageQueue, now_ms: int, members: Collection[str]
    ) -> str:
        """Return the client that holds an ordered lock of a queue now, or "".

        This removes a lock that has ended. For the arguments see `lock`.
        """
        lock = self._find(group, queue)
        if lock is not None and _is_held(lock, now_ms, members):
            return lock.name(members) if lock.is_ordered else ""
        self._release(group, queue)
        return ""

    def is_ordered(self, group: str, topic: str, now_ms: int) -> bool | None:
        """Whether a consumer group has an ordered lock on a topic; None: it has no lock."""
        locks = self._of(group, topic).values()
        return max((one.is_ordered for one in locks if not _is_expired(one, now_ms)), default=None)

    def groups(self, topic: str) -> set[str]:
        """Return the consumer groups that may have locks on a topic."""
        return {group for group, name in (*self._locks, *self._rows.places()) if name == topic}

    def set_missing(
        self,
        group: str,
        topic: str,
        client_id: str,
        since_ms: int | None,
        *,
        has_ended: bool = False,
    ) -> bool:
        """Record since when a client is missing, or its return; return whether it has locks."""
        if not (self._locks.get((group, topic)) or (since_ms and self._rows.holders(group, topic))):
            return False
        me = holder_of(client_id)
        own = {n: lock for n, lock in self._of(group, topic).items() if lock.holder == me}
        for queue_id, lock in own.items():
            lock.missing_since_ms = since_ms
            if has_ended:
                lock.kept_until_ms = 0
                self._put(group, topic, queue_id, 0)
        return bool(own)

    def store_ends(self, group: str, topic: str, now_ms: int, members: Collection[str]) -> bool:
        """Store the end of ended locks, which a new leader would revive.

        Returns:
            Whether further locks will end unless their holders return.
        """
        will_end = are_long = False
        for queue_id, lock in self._of(group, topic).items():
            is_unclaimed = lock.name(members) != lock.client_id and now_ms >= lock.kept_until_ms
            if is_unclaimed or not _is_held(lock, now_ms, members):
                self._put(group, topic, queue_id, 0)
            else:
                will_end |= lock.missing_since_ms is not None
                are_long |= lock.is_long
        if self._leads and not are_long:
            self._rows.put_long(group, topic, are_long=False)
        return will_end

    def expire(self, now_ms: int, members_of: Callable[[str], Collection[str]]) -> None:
        """Call `store_ends` for all locks, and forget those that have long expired."""

        def visit(place: tuple[str, str]) -> None:
            if locks := self._of(*place):
                self.store_ends(*place, now_ms, set(members_of(place[0])))
            for queue_id in [
                n for n, one in locks.items() if now_ms - one.renewed_ms > _REPORTED_MS
            ]:
                del locks[queue_id]
            if not locks:
                del self._locks[place]

        places = list(self._locks)
        if self._leads and self._rows.is_used:
            self._rows.put_term(is_complete=self.knows_all(now_ms))
            if not self._is_loaded and now_ms - self._leads_ms > REJOIN_MS:
                places, self._is_loaded = places + self._rows.places(), True
        sweep(places, visit)

    def _of(self, group: str, topic: str) -> dict[int, _Lock]:
        if (locks := self._locks.get((group, topic))) is None:
            stored, ms = self._rows.holders(group, topic) if self._leads else {}, self._leads_ms
            is_long = self._rows.are_long(group, topic)
            kept_ms = ms + (LOCK_LIVE_MS if is_long else REJOIN_MS)
            locks = {
                n: _Lock(one, ms, kept_until_ms=kept_ms, is_long=is_long)
                for n, one in stored.items()
            }
            self._locks[group, topic] = locks
        return locks

    def _find(self, group: str, queue: MessageQueue) -> _Lock | None:
        return self._of(group, queue.topic).get(queue.queue_id)

    def _put(self, group: str, topic: str, queue_id: int, holder: int) -> bool:
        return self._leads and self._rows.put(group, topic, queue_id, holder)

    def _release(self, group: str, queue: MessageQueue) -> None:
        if self._of(group, queue.topic).pop(queue.queue_id, None):
            self._put(group, queue.topic, queue.queue_id, 0)


def _is_held(lock: _Lock, now_ms: int, members: Collection[str]) -> bool:
    if _is_expired(lock, now_ms):
        return False
    if lock.name(members) in members or not (members or lock.missing_since_ms):
        lock.missing_since_ms = None
        return True
    # Its connection may only be broken for a moment.
    if lock.missing_since_ms is None:
        lock.missing_since_ms = now_ms
    return now_ms - lock.missing_since_ms < GONE_MS or now_ms < lock.kept_until_ms


def _is_expired(lock: _Lock, now_ms: int) -> bool:
    return now_ms - lock.renewed_ms > LOCK_LIVE_MS
