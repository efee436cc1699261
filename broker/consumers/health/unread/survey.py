"""Adds up the held messages for the policy, and names the groups whose holds refuse sends.

The offsets are in memory, and each queue is measured once for all its groups. No message is read,
apart from the sample of `waiting.py`.
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.backlog import Backlogs
from ledgermq.broker.delivery.delay_rules import WaitingQueue
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.engine import Engine
from ledgermq.broker.interfaces import not_leader
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.exemptions import is_held
from ledgermq.broker.retention.parcels.format import RECORD_OVERHEAD
from ledgermq.broker.retention.room.holds import (
    Hold,
    Scope,
    Strength,
    Unread,
    Waiting,
    WayOut,
    advice_text,
    held_bytes,
    held_text,
    way_out_of_unclaimed,
)
from ledgermq.broker.retention.room.policy import Measurements
from ledgermq.broker.state.offset_keys import GroupQueue
from ledgermq.process.metrics import Sample
from ledgermq.remoting.bodies.health import Cause, Holder

from .holders import Holders, Part
from .queue_sizes import QueueSizes
from .waiting import survey_waiting

_QUEUES_AT_ONCE: Final = 16
# A request measures for so long, and the next one continues there if it comes soon enough.
_MEASURE_S, _LIST_S, _MEASURED_KEPT_MS = 1.0, 2.0, 60_000
# A copy and its note are larger than the original, so only few of them fit into the working room.
_FILE_BYTES_PER_OVERDUE: Final = 4096
# The offset from which messages outlast their files, where that does not depend on their age.
_FIRM_FROM: Final = {Strength.AGAIN: 1 << 62, Strength.KEPT: 0}

WaitingQueues = Callable[[], Awaitable[Iterable[WaitingQueue]]]


class _Span(NamedTuple):
    """The messages of a queue from an offset on; `pos` is that of the oldest record or parcel.

    See `Unread` for `growth`.
    """

    pos: float = math.inf
    size: int = 0
    number: int = 0
    growth: int = 0


class HoldSurvey:
    """Runs at a leader, a master or a slave."""

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        popped: PoppedMessages,
        backlogs: Backlogs,
        holders: Holders,
    ) -> None:
        self._config = config
        self._engine = engine
        self._reader = engine.reader
        self._popped = popped
        self._backlogs = backlogs
        self._holders = holders
        self._sizes = QueueSizes()
        # Requests have their own results, so that they do not evict those of the surveys.
        self._asked_sizes, self._asked_ms = QueueSizes(), mono_ms()

    async def run(self, scope: Scope, waiting_queues: WaitingQueues) -> Unread:
        """Return the held messages; see `EngineEvents.find_unread`.

        Raises:
            PeerError: this leader does not know the popped or the delayed messages.
        """
        self._sizes.begin_survey()
        if not self._config.is_slave:
            await self._popped.ready()
        interruptions = self._popped.interruptions
        by_queue = await self._all_parts()
        # A slave keeps only what its master has.
        unkept_pos = max(scope.unkept_pos, self._engine.node.masters_begin_pos)
        unread = await self._add_up(by_queue, scope._replace(unkept_pos=unkept_pos), self._sizes)
        unread = await self._with_unheld_pops(unread)
        overdue = await self._overdue(unread, by_queue)
        queues = () if self._config.is_slave else await waiting_queues()
        room = scope.room - sum(unread.sizes.values())
        waiting = await survey_waiting(self._config, self._engine, self._sizes, queues, room)
        if self._popped.interruptions != interruptions:
            raise not_leader()
        return unread._replace(waiting=waiting, overdue=overdue)

    async def _all_parts(self) -> dict[QueueKey, list[Part]]:
        await self._backlogs.prepare()
        await self._engine.parcels.catalog.scan()
        by_queue = defaultdict[QueueKey, list[Part]](list)
        for group in self._backlogs.groups():
            await budget.pause()
            for reading in self._holders.readings(group):
                for part in await self._holders.parts(group, reading):
                    by_queue[part.key].append(part)
        for part in await self._holders.unclaimed():
            by_queue[part.key].append(part)
        return by_queue

    async def _with_unheld_pops(self, unread: Unread) -> Unread:
        """Add `Unread.unheld_bytes`, by the mean size of a queue's messages, and `unheld`."""
        size, carried = 0.0, dict[QueueKey, int]()
        for queue in filter(partial(is_held, self._engine.node), self._popped.invisible_queues()):
            key, found = queue[1:], self._popped.unfinished(queue)
            if found is not None and found.first < unread.firsts.get(key, math.inf):
                span = await self._span(key, found.first, Scope(), self._sizes)
                if found.first < self._reader.queue(*key).min_offset:
                    carried[key] = min(found.first, carried.get(key, found.first))
                size += span.size * (found.number / (span.number or 1) if key not in carried else 1)
            await budget.pause()
        return unread._replace(unheld_bytes=int(size), unheld=carried)

    async def _overdue(
        self, unread: Unread, by_queue: dict[QueueKey, list[Part]]
    ) -> dict[QueueKey, int]:
        """Return `Unread.overdue`.

        It omits the messages that a second group holds too, because a parcel must take those.
        """
        most, found = self._config.mapped_file_size_commit_log // _FILE_BYTES_PER_OVERDUE, {}
        popped = dict.fromkeys(queue[1:] for queue in self._popped.invisible_queues())
        for key in (key for key in popped if key in unread.firsts):
            await budget.pause()
            first = unread.firsts[key]
            own, *others = sorted(by_queue[key], key=lambda part: part.first)
            stop = self._popped.after_overdue(GroupQueue(own.group, *key), most)
            if (stop := min([stop, first + most, *(part.first for part in others)])) > first:
                found[key], most = stop, most - (stop - first)
        return found

    async def _add_up(
        self, by_queue: dict[QueueKey, list[Part]], scope: Scope, known: QueueSizes
    ) -> Unread:
        spans = defaultdict[tuple[str, Strength], list[tuple[_Span, _Span]]](list)
        lags = defaultdict[tuple[str, Strength], Counter[str]](Counter)
        ways_out = defaultdict[tuple[str, Strength], dict[str, WayOut]](dict)
        sizes, firsts, helpers = Counter[str](), dict[QueueKey, int](), set[str]()
        growth = 0
        for number, (key, parts) in enumerate(by_queue.items()):
            if not number % _QUEUES_AT_ONCE:
                await budget.pause()
            topic, end, lowest = key[0], self._reader.max_offset(*key), dict[Strength, int]()
            for _, first, strength, group, way_out in parts:
                lowest[strength] = min(first, lowest.get(strength, first))
                if way_out:
                    lags[topic, strength][group] += end - first
                    ways_out[topic, strength][group] = way_out
            young, longest = await self._first_young(key, scope, known), _Span()
            # Holders with equal offsets must get equal numbers, although sends go on meanwhile.
            measured: dict[int, _Span] = {}
            for strength, first in lowest.items():
                start = max(first, _FIRM_FROM.get(strength, young))
                for offset in {first, start} - measured.keys():
                    measured[offset] = await self._span(key, offset, scope, known)
                whole, firm = measured[first], measured[start]
                if whole.number:
                    spans[topic, strength].append((whole, firm))
                if firm.number:
                    firsts[key] = min(start, firsts.get(key, start))
                    longest = firm if firm.size > longest.size else longest
                if firm.pos < scope.oldest_pos:
                    following = await self._first_behind(key, scope.oldest_pos, known)
                    helpers.update(part.group for part in parts if part.first < following)
            sizes[topic] += longest.size
            growth += longest.growth
        holds = await budget.gather(
            Hold(
                *name,
                pos=min(whole.pos for whole, _ in some),
                young_pos=min(firm.pos for _, firm in some),
                number=sum(whole.number for whole, _ in some),
                groups=lags[name],
                ways_out=ways_out[name],
            )
            for name, some in spans.items()
        )
        return Unread(holds, +sizes, firsts, Waiting(), scope.unkept_pos, helpers, growth=growth)

    async def _first_young(self, key: QueueKey, scope: Scope, sizes: QueueSizes) -> int:
        parcels = self._engine.parcels
        has_pieces = parcels.catalog.pieces(key)
        if has_pieces and (first := await parcels.first_since(key, scope.old_ms + 1)) is not None:
            return first
        if not (has_pieces or scope.young_pos):
            return 0
        return await sizes.offset_from(self._reader.queue(*key), scope.young_pos)

    async def _first_behind(self, key: QueueKey, pos: int, sizes: QueueSizes) -> int:
        """Return the offset after the last message of a queue that is stored before a position."""
        queue = self._reader.queue(*key)
        if (offset := await sizes.offset_from(queue, pos)) > queue.min_offset:
            return offset
        return max((p.stop for p in self._engine.parcels.carried(key) if p.pos < pos), default=0)

    async def _span(self, key: QueueKey, first: int, scope: Scope, sizes: QueueSizes) -> _Span:
        queue, pos, size, number = self._reader.queue(*key), math.inf, 0, 0
        if first < queue.min_offset:
            from_pos = self._engine.node.masters_begin_pos
            for piece in (p for p in self._engine.parcels.carried(key, first) if p.pos >= from_pos):
                pos, number = min(pos, piece.parcel.pos), number + piece.stop - piece.start
                size += piece.size
            first = queue.min_offset
        if scope.unkept_pos:
            first = max(first, await sizes.offset_from(queue, scope.unkept_pos))
        if (count := queue.max_offset - first) <= 0:
            return _Span(pos, size, number)
        local_pos, local_size = await sizes.measure(queue, first)
        header_bytes = self._engine.node.records.header_bytes
        growth = count * max(RECORD_OVERHEAD - header_bytes, 0)
        size += local_size + count * header_bytes + growth
        return _Span(min(pos, local_pos), size, number + count, growth)

    # --- reports ------------------------------------------------------------------------------

    def _sizes_for_request(self) -> QueueSizes:
        if mono_ms() - self._asked_ms > _MEASURED_KEPT_MS:
            self._asked_ms = mono_ms()
            self._asked_sizes.begin_survey()
        return self._asked_sizes

    async def list_holders(
        self, waiting_queues: WaitingQueues
    ) -> tuple[list[Holder], Measurements]:
        """Return all holders without their headroom, and the measurements that give it.

        Raises:
            PeerError: see `run`.
            TimeoutError: the next call continues the measurement.
        """
        await self._popped.ready()
        (m, scope), sizes = self._engine.retention_outlook(), self._sizes_for_request()
        by_queue, queues = await self._all_parts(), await waiting_queues()
        found, cluster = dict[tuple[str, str], Holder](), self._config.broker_cluster_name
        async with asyncio.timeout(_LIST_S):
            unread = await self._add_up(by_queue, scope, sizes)
            room = scope.room - sum(unread.sizes.values())
            waiting = await survey_waiting(self._config, self._engine, sizes, queues, room)
        for key, parts in by_queue.items():
            topic, spans = key[0], dict[int, _Span]()
            # The first part of a group includes its second one.
            for _, first, strength, group, way_out in {p.group: p for p in parts[::-1]}.values():
                span = spans[first] = spans.get(first) or await self._span(key, first, scope, sizes)
                if (group, topic) not in found:
                    command = (way_out or way_out_of_unclaimed(topic, cluster)).command
                    found[group, topic] = Holder(group=group, topic=topic, command=command)
                row = found[group, topic]
                row.messages, row.size = row.messages + span.number, row.size + span.size
                row.is_kept = strength is Strength.KEPT
                await budget.pause()
        rows = [row for row in found.values() if row.messages]
        return rows, m._replace(unread=unread._replace(waiting=waiting))

    async def bytes_of(self, group: str) -> int | None:
        """Return the size of the local messages that a group holds; None if it is not known yet."""
        sizes = self._sizes_for_request()
        with suppress(TimeoutError, PeerError):
            await self._backlogs.prepare()
            await self._engine.parcels.catalog.scan()
            total, firsts = 0, dict[QueueKey, int]()
            for reading in self._holders.readings(group):
                for part in await self._holders.parts(group, reading):
                    firsts.setdefault(part.key, part.first)
            async with asyncio.timeout(_MEASURE_S):
                for key, first in firsts.items():
                    total += (await self._span(key, first, Scope(), sizes)).size
                    await budget.pause()
            return total
        return None

    def causes(self, group: str) -> list[Cause]:
        """Return a cause for each topic in which a group's hold refuses sends, or will soon."""
        gauge, found = self._engine.gauge, []
        for hold in (one for one in gauge.action.warnings if _is_named(one, group)):
            way_out, held = (
                hold.ways_out[group],
                held_text(gauge.action.unread, hold, hold.groups[group]),
            )
            detail = f"it holds {held} on {self._config.broker_name}, whose leader's disk is"
            detail += f" {gauge.use.ratio:.0%} full"
            detail += "; sends are refused" * (hold.topic in gauge.closed)
            cause = Cause(topic=hold.topic, detail=detail)
            if way_out.key is not None:  # only a user who may read the topic gets this field
                cause.stuck_keys = [way_out.key]
            elif way_out.reason:
                cause.detail += f"; {way_out.reason}"
                cause.repair = advice_text(way_out.remedy, [way_out.command])
            found.append(cause)
        return found

    def samples(self) -> list[Sample]:
        """Return the bytes of those holds, for Prometheus."""
        gauge = self._engine.gauge
        return [
            (
                {"consumer_group": group, "topic": hold.topic},
                held_bytes(gauge.action.unread, hold, number),
            )
            for hold in gauge.action.warnings
            for group, number in hold.groups.items()
            if _is_named(hold, group)
        ]


def _is_named(hold: Hold, group: str) -> bool:
    """A group that keeps up is no cause beside one that is far behind."""
    return hold.groups.get(group, 0) > hold.number / 4
