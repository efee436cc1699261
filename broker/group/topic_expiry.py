"""Expires the messages of topics with `reserve.time`: the leader raises first offsets of queues.

All topics share the log files, so the disk space is freed only when retention removes a file.
Messages that a consumer has popped and not acknowledged, and those that `keep.unread.for` keeps, do
not expire; neither do later messages of their queue.
"""

import logging
from collections.abc import Mapping
from typing import Final

from ledgermq.base import budget
from ledgermq.base.errors import PeerError
from ledgermq.broker.engine import NeededOffsets
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.cleaning.age_clock import AgeClock
from ledgermq.broker.retention.parcels.history import Parcels
from ledgermq.dledger.store import entry
from ledgermq.remoting.bodies.registration import RESERVE_TIME
from ledgermq.remoting.message.record import peek_record

from .node import Node

log = logging.getLogger(__name__)

# A round searches every queue of these topics, so it runs less often than the check of old files.
_CHECKS_PER_ROUND: Final = 6
_NAMED_TOPICS: Final = 100


class TopicExpirer:
    """Decides which messages expire; the ready leader runs `check` every few seconds."""

    def __init__(
        self,
        node: Node,
        reader: MessageReader,
        parcels: Parcels,
        clock: AgeClock,
        needed: NeededOffsets,
    ) -> None:
        """`needed`: see `EngineEvents.needed_offsets`."""
        self._node = node
        self._metadata = node.metadata
        self._reader = reader
        self._parcels = parcels
        self._clock = clock
        self._needed = needed
        self._checks = 0
        # Some topics whose `reserve.time` had no effect at the first check; no more can follow.
        self._ignored: list[str] | None = None

    @property
    def ignored(self) -> list[str]:
        """Some topics whose `reserve.time` has no effect; only a leader knows them."""
        topics, expiry = self._metadata.topics, self._metadata.expiry
        return [n for n in self._ignored or () if n in topics and expiry.ignores(topics[n])]

    def run_soon(self) -> None:
        """Let the next check run a round."""
        self._checks = 0

    async def check(self) -> None:
        """Run a round if one is due.

        Raises:
            StorageError: the log or a queue cannot be read.
        """
        if self._ignored is None:
            self._ignored = await self._find_ignored()
        is_due, self._checks = not self._checks, (self._checks + 1) % _CHECKS_PER_ROUND
        if is_due and self._metadata.expiry.topics:
            try:
                await self._round()
            except PeerError as e:
                log.info("messages expire by %s in a later round: %s", RESERVE_TIME, e.remark)

    async def _find_ignored(self) -> list[str]:
        names: list[str] = []
        for topic in list(self._metadata.topics.values()):
            if self._metadata.expiry.ignores(topic):
                names.append(topic.topic_name)
            await budget.pause()
        if names:
            log.warning(
                "%d topics have a %s from a Java broker or an older release, which has no effect:"
                " %s. To apply it, set it again: mqadmin updateTopic -a +%s=HOURS",
                len(names),
                RESERVE_TIME,
                ", ".join(names[:_NAMED_TOPICS]),
                RESERVE_TIME,
            )
        return names[:_NAMED_TOPICS]

    async def _round(self) -> None:
        term = self._node.log.core.term
        timed = {name: t for name, t in self._metadata.expiry.topics.items() if t.hours}
        needed = await self._needed(timed)
        await self._parcels.catalog.scan()
        # Hours -> the latest store time that has expired, and the log position after it.
        limits: dict[int, tuple[int, int]] = {}
        for name, topic in timed.items():
            if topic.hours not in limits:
                expired_ms = self._clock.expired_ms(topic.hours)
                limits[topic.hours] = expired_ms, await self._pos_after(expired_ms)
            raised = await self._raised_offsets(name, *limits[topic.hours], needed)
            if self._node.log.core.term != term:
                return  # another leader may have changed what is needed
            await self._node.expire(name, topic.settings_index, raised)

    async def _pos_after(self, store_ms: int) -> int:
        """Return the log position after the last entry that was stored at `store_ms` or before."""
        log_server = self._node.log
        low, high, pos = log_server.begin.index, self._node.dispatcher.applied, 0
        while low <= high:
            middle = (low + high) // 2
            data = await log_server.read_entry(middle)
            if data is None:  # its file was removed a moment ago
                low = middle + 1
            elif peek_record(data, entry.HEADER_BYTES).store_timestamp_ms <= store_ms:
                low, pos = middle + 1, entry.decode(data).pos + len(data)
            else:
                high = middle - 1
        return pos

    async def _raised_offsets(
        self, topic: str, expired_ms: int, pos: int, needed: Mapping[QueueKey, int]
    ) -> dict[int, int]:
        """Return the new first offset of each queue with expired messages before `pos`."""
        raised: dict[int, int] = {}
        for queue_id, queue in self._node.dispatcher.queues.of_topic(topic):
            await budget.pause()
            offset = await queue.first_offset_from(pos)
            offset = min(offset, needed.get((topic, queue_id), offset))
            if (
                offset <= queue.min_offset
                and self._parcels.first_offset((topic, queue_id)) < offset
            ):
                carried = await self._reader.offset_by_time(
                    topic, queue_id, expired_ms + 1, upper=False
                )
                offset = min(offset, carried)
            if offset > self._parcels.first_offset((topic, queue_id)):
                # Read the last expired message: a damaged unit must not expire young ones.
                store_ms = await self._reader.store_time_at(topic, queue_id, offset - 1)
                if store_ms is not None and store_ms <= expired_ms:
                    raised[queue_id] = offset
        return raised
