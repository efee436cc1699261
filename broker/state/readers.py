"""Which messages the programs without committed offsets have fetched: `Reader`s and pollers.

Tools and dashboards pull under the same name as a `Reader`. So its run counts only once it has kept
advancing, or has stayed at the queue's end. A look at some messages does neither.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.remoting.names import TOOLS_GROUP

# A run counts after so many pulls that have each advanced, with at most this pause between two.
_ADVANCES, _PAUSE_MS = 8, 10_000
# It also counts once it has asked at the queue's end for so long, with at most this pause.
_STAY_MS, _STAY_PAUSE_MS = 10_000, 180_000
_MAX_RUNS_IN_QUEUE: Final = 8


@dataclass(slots=True, eq=False)
class Run:
    """Pulls that have fetched a queue from the offset `start` to `stop`, without a gap.

    Attributes:
        lost: that of its reader's connection.
        first_end: the end of the queue when it began.
        asked, pulled_ms: the offset and the time of its last pull.
        at_end_ms: when it first asked at the queue's end on that connection.
        counts: it is more than a look.
    """

    group: str
    queue_id: int
    lost: asyncio.Event
    first_end: int
    start: int
    stop: int
    asked: int
    pulled_ms: int
    advances: int = 0
    at_end_ms: int | None = None
    counts: bool = False

    @property
    def follows(self) -> bool:
        """Whether it has gone on after new messages; a tool stops at the end that it has found."""
        return self.counts and self.asked > self.first_end

    def extend(self, lost: asyncio.Event, offsets: range, end: int, now_ms: int) -> None:
        """Add a pull that begins within the last one, or right after it."""
        if self.lost.is_set():
            self.lost, self.at_end_ms = lost, None
        if now_ms - self.pulled_ms > _PAUSE_MS:
            self.advances = 0
        self.advances += offsets.stop > self.stop
        self.asked, self.stop, self.pulled_ms = offsets.start, max(self.stop, offsets.stop), now_ms
        if offsets.start == end:
            self.at_end_ms = now_ms if self.at_end_ms is None else self.at_end_ms
            self.counts |= now_ms - self.at_end_ms >= _STAY_MS
        self.counts |= self.advances >= _ADVANCES


class Readers:
    """The recent runs in each topic."""

    def __init__(self, polls: Callable[[str], bool], now_ms: Callable[[], int] = mono_ms) -> None:
        """`polls` returns whether a program's consumer group has members, all of which poll."""
        self._polls = polls
        self._now_ms = now_ms
        # By topic, and by consumer group and queue id; the oldest first.
        self._runs: dict[str, dict[tuple[str, int], list[Run]]] = {}
        self._swept_ms = self._expected_until_ms = 0

    def expect(self) -> None:
        """Give the readers time to find this node, which has begun to lead."""
        self._expected_until_ms = self._now_ms() + _PAUSE_MS

    @property
    def are_expected(self) -> bool:
        """Whether readers may be running that have not pulled here yet."""
        return self._now_ms() < self._expected_until_ms

    def fetched(
        self, lost: asyncio.Event, group: str, queue: tuple[str, int], offsets: range, end: int
    ) -> None:
        """Record a pull of a queue that ends at `end`; `lost` is that of its connection."""
        now_ms, (topic, queue_id), start = self._now_ms(), queue, offsets.start
        if not 0 <= start <= offsets.stop <= end:
            return
        if now_ms - self._swept_ms > _PAUSE_MS:
            self._sweep()
        runs = self._runs.setdefault(topic, {}).setdefault((group, queue_id), [])
        run = next((r for r in runs if r.asked <= start <= r.stop and not self._is_over(r)), None)
        if run is None:
            for look in (r for r in runs if r.lost is lost and not r.counts):
                look.at_end_ms = None  # repeated looks are no stay
            if len(runs) >= _MAX_RUNS_IN_QUEUE:
                runs.remove(min(runs, key=lambda r: (self.is_running(r), r.pulled_ms)))
            runs.append(run := Run(group, queue_id, lost, end, start, start, start, now_ms))
        run.extend(lost, offsets, end, now_ms)
        run.counts = run.counts or self._polls(group)

    def topics(self) -> list[str]:
        """Return the topics that have runs."""
        self._sweep()
        return list(self._runs)

    def runs(self, topic: str) -> list[Run]:
        """Return the runs in a topic by their `start`, also those that have just ended."""
        found = (run for runs in self._runs.get(topic, {}).values() for run in runs)
        return sorted(found, key=lambda run: run.start)

    def is_waiting(self, run: Run) -> bool:
        """Whether a run's reader is connected, and is a poller or has reached the queue's end."""
        if run.lost.is_set():
            return False
        if run.group != TOOLS_GROUP:
            return self._polls(run.group)
        return run.at_end_ms is not None and self._now_ms() - run.pulled_ms <= _STAY_PAUSE_MS

    def is_running(self, run: Run) -> bool:
        """Whether a run counts, and its reader still reads."""
        is_advancing = run.group == TOOLS_GROUP and self._now_ms() - run.pulled_ms <= _PAUSE_MS
        return run.counts and (is_advancing or self.is_waiting(run))

    def forget(self, topic: str) -> None:
        """Forget the runs in a topic; a new one of its name begins at offset 0."""
        self._runs.pop(topic, None)

    def _is_over(self, run: Run) -> bool:
        return self._now_ms() - run.pulled_ms > _PAUSE_MS and not self.is_waiting(run)

    def _sweep(self) -> None:
        self._swept_ms = self._now_ms()
        for topic, queues in list(self._runs.items()):
            for key, runs in list(queues.items()):
                runs[:] = (run for run in runs if not self._is_over(run))
                if not runs:
                    del queues[key]
            if not queues:
                del self._runs[topic]
