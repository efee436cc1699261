"""Finds the queues that do not move while a group's members are replaced again and again. No I/O.

A member that crashes on a message ends before any other cause is confirmed.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledgermq.remoting.bodies.health import Cause

from .facts import MANY_FAILURES, STUCK, Now, QueueFacts

# A group's deaths are forgotten after so many rounds without another one. Kubernetes waits up to
# 5 min, or 60 rounds, before a restart.
_FORGET: Final = 72


class Deaths(NamedTuple):
    """When the last member of a group has lost its connection without unregistering.

    A member that crashes at its first message lives too briefly for a survey to see it.

    Attributes:
        times_ms: the latest ones, on the monotonic clock.
        topics: those of the last member, which may never have committed an offset.
    """

    times_ms: tuple[int, ...] = ()
    topics: Sequence[str] = ()

    def with_another(self, topics: Sequence[str], now: Now) -> Deaths:
        """Add a death."""
        return Deaths((*self.times_ms, now.ms)[-MANY_FAILURES:], topics)

    @property
    def are_many(self) -> bool:
        """Whether the members die again and again."""
        return len(self.times_ms) >= MANY_FAILURES

    def are_old(self, now: Now) -> bool:
        """Whether they say nothing about the group any more."""
        return bool(self.times_ms) and now.has_passed(_FORGET, self.times_ms[-1])


@dataclass(slots=True)
class Restarts:
    """Counts how often all members of one group have left."""

    # The members at the last count; a restart counts when all of them have left.
    _members: frozenset[str] = frozenset()
    # By topic, queue id and head: the count, and since when that is the head.
    _heads: dict[tuple[str, int, int], tuple[int, int]] = field(default_factory=dict)

    def causes(
        self,
        members: Sequence[str],
        queues: Sequence[QueueFacts],
        now: Now,
        deaths_ms: Sequence[int] = (),
    ) -> list[Cause]:
        """Add a survey, and return the causes, the oldest message first."""
        have_left = bool(self._members) and self._members.isdisjoint(members)
        if have_left or not self._members:
            self._members = frozenset(members)
        before, self._heads = self._heads, {}
        found = []
        for queue in queues:
            key = *queue.place, queue.head
            count, since_ms = before.get(key, (0, now.ms))
            count += have_left
            self._heads[key] = count, since_ms
            count = max(count, sum(ms > since_ms for ms in deaths_ms))
            # The head of a pop may wait for its retry, and blocks nothing.
            is_suspect = count >= MANY_FAILURES and not queue.is_unordered_pop
            if is_suspect and now.has_passed(STUCK, since_ms):
                found.append((queue, count))
        return [
            Cause(
                blocks=True,
                topic=queue.topic,
                queue_ids=[queue.queue_id],
                offset=queue.head,
                detail=f"all members have left at least {count} times",
            )
            for queue, count in sorted(found, key=lambda one: one[0].stored_ms)
        ]
