"""What `Reader`s and pollers release of a topic that no consumer group has read.

Queues are carried without holes, so a run releases its messages only if it joins what is released
already. A gap that nobody has fetched holds all later messages too. It is given up when the topic
is about to be refused, if readers have fetched more of the topic than the gap has.
"""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Self

from ledgermq.broker.engine import Engine
from ledgermq.broker.state.hidden_rows import (
    FETCHED_COUNT_ID,
    FETCHED_TO_IDS,
    GAP_COUNT_ID,
    READ_BEFORE_IDS,
)
from ledgermq.broker.state.readers import Readers, Run
from ledgermq.remoting.names import POP_GROUP

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Progress:
    """What outlasts the restarts of readers and leaders. Offsets are by queue id.

    Attributes:
        passed: the messages before these offsets are released whenever a reader runs.
        highest: the highest offsets that any run has reached.
        fetched: the number of different messages that runs have fetched.
        gap: the number of messages between `passed` and `highest` that they have skipped, or more.
    """

    passed: dict[int, int]
    highest: dict[int, int]
    fetched: int
    gap: int

    @classmethod
    def of(cls, rows: Mapping[int, int]) -> Self:
        passed, highest = (
            {ids.index(row): offset for row, offset in rows.items() if row in ids}
            for ids in (READ_BEFORE_IDS, FETCHED_TO_IDS)
        )
        highest |= {n: max(offset, highest.get(n, 0)) for n, offset in passed.items()}
        fetched = rows.get(FETCHED_COUNT_ID, sum(passed.values()))
        return cls(passed, highest, fetched, rows.get(GAP_COUNT_ID, 0))

    def rows(self) -> dict[int, int]:
        rows = {READ_BEFORE_IDS[n]: offset for n, offset in self.passed.items()}
        rows |= {
            FETCHED_TO_IDS[n]: offset
            for n, offset in self.highest.items()
            if n < len(FETCHED_TO_IDS)
        }
        return rows | {FETCHED_COUNT_ID: self.fetched, GAP_COUNT_ID: self.gap}

    def add(self, runs: list[Run], firsts: Mapping[int, int]) -> None:
        """Add runs that count; adding one again changes nothing."""
        for run in runs:
            highest = max(self.highest.get(run.queue_id, 0), firsts[run.queue_id])
            if run.stop > highest:
                self.gap += max(run.start - highest, 0)
                self.fetched += run.stop - max(run.start, highest)
                self.highest[run.queue_id] = run.stop
        # What a tool has printed, or a poller has peeked at, is held again when it has ended.
        followers = {(run.lost, run.group) for run in runs if run.follows}
        lasting = (run for run in runs if (run.lost, run.group) in followers)
        self.passed = _joined(self.passed, lasting, firsts)
        self.gap = min(self.gap, self.count_from(self.passed, firsts))

    def count_from(self, offsets: Mapping[int, int], firsts: Mapping[int, int]) -> int:
        """Return the number of stored messages between some offsets and `highest`."""
        return sum(
            max(highest - max(offsets.get(n, 0), firsts[n]), 0)
            for n, highest in self.highest.items()
        )


def release_fetched(engine: Engine, readers: Readers, topic: str) -> dict[int, int]:
    """Store the readers' progress in a topic; return the first held offsets, by queue id.

    Await `Catalog.scan` first.
    """
    node, runs = engine.node, readers.runs(topic)
    if not (runs or readers.are_expected):
        return {}
    progress = _Progress.of(node.query_rows(POP_GROUP, topic))
    queue_ids = {*progress.highest, *(run.queue_id for run in runs)}
    firsts = {n: engine.parcels.first_offset((topic, n)) for n in queue_ids}
    progress.add([r for r in runs if r.counts and r.queue_id < len(FETCHED_TO_IDS)], firsts)
    running = list(filter(readers.is_running, runs))
    # A restarted reader cannot prove itself with new messages while its topic is refused.
    is_read = running or readers.are_expected or any(map(readers.is_waiting, runs))
    released = _joined(progress.passed, running, firsts) if is_read else {}
    # A tool that prints a part of a backlog must not give up the rest.
    is_followed = any(run.follows or progress.passed for run in running)
    if is_followed and node.ready and topic in engine.gauge.action.near_limit:
        behind = progress.count_from(released, firsts)
        if behind and (gap := min(progress.gap, behind)) < progress.fetched:
            _report(topic, gap)
            progress.passed, progress.gap = dict(progress.highest), 0
            released = _joined(progress.passed, running, firsts)
    if node.ready and progress.fetched:
        node.commit_offsets(POP_GROUP, topic, progress.rows())
    return released


def _joined(
    offsets: Mapping[int, int], runs: Iterable[Run], firsts: Mapping[int, int]
) -> dict[int, int]:
    """Return the offsets, raised by the runs that continue them or the queues' first messages."""
    found = dict(offsets)
    for run in runs:
        if run.start <= max(found.get(run.queue_id, 0), firsts[run.queue_id]) < run.stop:
            found[run.queue_id] = run.stop
    return found


def _report(topic: str, gap: int) -> None:
    if gap:
        log.warning(
            "retention gives up %d messages of %s that its readers have skipped, because sends"
            " to it would soon be refused. A consumer group would hold them",
            gap,
            topic,
        )
