"""The locks of orderly consumers: one client at a time holds a queue of a group. No I/O."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from ledgermq.remoting.bodies.stats import MessageQueue

# A lock that is not renewed expires after this time.
LOCK_LIVE_MS: Final = 60_000
# A lock is released this long after its client has been found missing from the group.
GONE_MS: Final = 5000
# Java and Go consumers find a new leader within 30 s, and renew their locks every 20 s. A leader
# knows all locks after this time.
RELOCK_MS: Final = 55_000
# ledgermq's ordered consumers renew their locks every second. A new leader gives them so long.
RECLAIM_MS: Final = 5000
# With more locks than this, expired ones are removed before a new one is granted.
SWEEP_AT: Final = 100_000


@dataclass(slots=True)
class _Lock:
    """One lock object, shared by all queues that a client locked in one request."""

    client_id: str
    renewed_ms: int
    is_ordered: bool
    missing_since_ms: int | None = None


class OrderLocks:
    """The client that holds each queue of a group."""

    def __init__(self) -> None:
        self._locks: dict[tuple[str, MessageQueue], _Lock] = {}
        self._leads_ms = 0
        self._earlier_groups: frozenset[str] = frozenset()

    def take_over(self, groups: Iterable[str], now_ms: int) -> None:
        """Start to lead; these consumer groups exist, so an earlier leader may have their locks."""
        self._earlier_groups, self._leads_ms = frozenset(groups), now_ms

    def awaits_holders(self, group: str, now_ms: int) -> bool:
        """Whether a consumer group's members still have time to renew an earlier leader's locks.

        The list of members cannot shorten this: a holder may not have connected to this node yet.
        """
        return now_ms - self._leads_ms < RECLAIM_MS and group in self._earlier_groups

    def lock(
        self,
        group: str,
        client_id: str,
        queues: Iterable[MessageQueue],
        now_ms: int,
        members: Collection[str] = (),
        *,
        ordered: bool = True,
    ) -> list[MessageQueue]:
        """Lock queues or renew their locks; returns those that the client holds now.

        Args:
            group: the consumer group.
            client_id: the client that asks.
            queues: the queues.
            now_ms: the time.
            members: ids of the group's connected clients; empty if they are not known.
            ordered: whether the client processes messages in order.
        """
        if len(self._locks) > SWEEP_AT:
            self._sweep(now_ms)
        held, own = [], _Lock(client_id, now_ms, ordered)
        for queue in queues:
            key = group, queue
            lock = self._locks.get(key)
            if lock and lock.client_id != client_id and _is_held(lock, now_ms, members):
                continue
            self._locks[key] = own
            held.append(queue)
        return held

    def unlock(self, group: str, client_id: str, queues: Iterable[MessageQueue]) -> None:
        """Release the locks that the client holds on these queues."""
        for queue in queues:
            lock = self._locks.get((group, queue))
            if lock and lock.client_id == client_id:
                del self._locks[group, queue]

    def holder(self, group: str, queue: MessageQueue) -> str:
        """Return the client that has locked a queue last, even if the lock has expired; or ""."""
        lock = self._locks.get((group, queue))
        return lock.client_id if lock else ""

    def ordered_holder(
        self, group: str, queue: MessageQueue, now_ms: int, members: Collection[str]
    ) -> str:
        """Return the client that holds an ordered lock of a queue now, or "".

        This removes a lock that has ended. For the arguments see `lock`.
        """
        lock = self._locks.get((group, queue))
        if lock is not None and _is_held(lock, now_ms, members):
            return lock.client_id if lock.is_ordered else ""
        self._locks.pop((group, queue), None)
        return ""

    def groups(self, topic: str) -> dict[str, bool]:
        """Return the consumer groups with locks on a topic, and whether each is ordered."""
        found: dict[str, bool] = {}
        for (group, queue), lock in self._locks.items():
            if queue.topic == topic:
                found[group] = found.get(group, False) or lock.is_ordered
        return found

    def drop_expired(self, group: str, topic: str, now_ms: int) -> None:
        """Remove a consumer group's expired locks on a topic, which `groups` would still count."""
        for key in [k for k in self._locks if k[0] == group and k[1].topic == topic]:
            if _is_expired(self._locks[key], now_ms):
                del self._locks[key]

    def clear(self) -> None:
        """Release all locks; call it when this node stops leading."""
        self._locks.clear()

    def _sweep(self, now_ms: int) -> None:
        expired = [key for key, lock in self._locks.items() if _is_expired(lock, now_ms)]
        for key in expired:
            del self._locks[key]


def _is_held(lock: _Lock, now_ms: int, members: Collection[str]) -> bool:
    if _is_expired(lock, now_ms):
        return False
    if not members or lock.client_id in members:
        lock.missing_since_ms = None
        return True
    # Its connection may only be broken for a moment.
    if lock.missing_since_ms is None:
        lock.missing_since_ms = now_ms
    return now_ms - lock.missing_since_ms < GONE_MS


def _is_expired(lock: _Lock, now_ms: int) -> bool:
    return now_ms - lock.renewed_ms > LOCK_LIVE_MS
