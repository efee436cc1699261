"""Surveys all consumer groups in rounds while this node leads, and inspects the suspicious ones.

It only reads the broker's state, so a message or a pull causes no work here.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.override import override
from ledgermq.base.tasks import Tasks
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.delivery.popped import PoppedMessages
from ledgermq.broker.log.engine import Engine
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.services import BrokerService
from ledgermq.broker.state import topics
from ledgermq.broker.state.clients import ClientTable, ConsumerGroup
from ledgermq.remoting.bodies.health import GroupReport, State
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import PERM_READ, POP_GROUP, SCHEDULE_GROUP

from .causes import suspicions
from .facts import STUCK, GroupFacts, Now, QueueFacts
from .members import ask_members
from .obstacles import Obstacles
from .pacer import Pacer
from .queues import Queues, Reading
from .restarts import Restarts
from .retries import Retries
from .state import report_of, with_sample
from .track import Track

log = logging.getLogger(__name__)

_OWN_GROUPS: Final = frozenset(
    {SCHEDULE_GROUP, POP_GROUP, *(group.group_name for group in topics.system_groups())}
)
# Maximum number of groups that are inspected at a time.
_MAX_INSPECTIONS: Final = 64
# The pauses between steps. A member's report takes long to decode, so inspections pause longer.
_SURVEY_PAUSE_S: Final = 0.001
_INSPECTION_PAUSE_S: Final = 0.003
# With more groups than this, the quiet ones take turns: a survey visits one of 2, 3 or 4.
_QUIET_GROUPS: Final = 1000
_MAX_STRIDE: Final = 4
# The units of the pacer for a group without its queues, and for the rules about a stalled queue.
_GROUP_UNITS: Final = 12
_RULE_UNITS: Final = 8


class ConsumerWatch(LeaderTask, BrokerService):
    """The state of all consumer groups at this broker.

    Attributes:
        queues: measures their queues.
        pacer: slices the work that visits all groups.
    """

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        clients: ClientTable[Connection],
        popped: PoppedMessages,
        obstacles: Obstacles,
        held_pops: Callable[[str, str, int], int],
    ) -> None:
        """`held_pops` counts the held pops of a group for a topic and queue id; -1: for any."""
        super().__init__()
        self._config = config
        self._engine = engine
        self._clients = clients
        self._obstacles = obstacles
        self._held_pops = held_pops
        self.pacer = Pacer(_SURVEY_PAUSE_S)
        self._inspection_pacer = Pacer(_INSPECTION_PAUSE_S)
        self.queues = Queues(engine, clients, popped, self.pacer)
        self._retries = Retries(engine, self.pacer)
        self._tracks: dict[str, Track] = {}
        self._surveying = asyncio.Lock()
        self._has_surveyed = False
        self._surveys = 0
        # The groups that wait for their inspection: the suspicious ones, and those after them.
        self._urgent: dict[str, None] = {}
        self._routine: dict[str, None] = {}
        self._inspectors = Tasks()

    @override
    def lead(self, ready: bool) -> None:
        super().lead(ready)
        for task in self._inspectors:
            task.cancel()
        self._tracks, self._urgent, self._routine, self._has_surveyed = {}, {}, {}, False
        self._retries = Retries(self._engine, self.pacer)

    def now(self) -> Now:
        """Return the clocks."""
        return Now(mono_ms(), self._engine.wall_ms(), self._config.consumer_stuck_ms // STUCK)

    def _groups(self) -> list[str]:
        """Return all groups; one whose clients are rejected may never have been created."""
        known = self._engine.metadata.groups
        rejected = [name for name in self._obstacles.rejected_groups() if name not in known]
        return [*known, *(name for name in rejected if topics.group_name_problem(name) is None)]

    def is_watched(self, group: str) -> bool:
        """Whether a program uses the group, and keeps its offsets at the broker."""
        return group not in _OWN_GROUPS and self._clients.message_model(group) != "BROADCASTING"

    async def reports(self) -> dict[str, GroupReport]:
        """Return the results of the last survey; a new leader runs its first one.

        Raises:
            PeerError: this node cannot serve yet.
        """
        if not self._has_surveyed:
            async with self._surveying:
                if not self._has_surveyed:
                    await self._survey()
        found = {}
        for group in list(self._tracks):
            await self.pacer.spend(1)
            if track := self._tracks.get(group):
                found[group] = track.report
        return found

    async def report(self, group: str) -> GroupReport | None:
        """Return one group, surveyed now if its members have changed; None if it is not in use."""
        track = self._tracks.get(group)
        if track is None or track.report.members != len(self._clients.consumer_ids(group)):
            if not self._has_surveyed:
                await self.queues.count_pops()
            await self._visit(group)
        return track.report if (track := self._tracks.get(group)) else None

    # --- surveys ------------------------------------------------------------------------------

    @override
    async def _run(self) -> None:
        while True:
            # First the pause: a new leader has more urgent work.
            await asyncio.sleep(self.now().round_ms / 1000)
            try:
                async with self._surveying:
                    await self._survey()
            except PeerError as e:
                log.debug("no survey of the consumer groups: %s", e.remark)
            except Exception:
                log.exception("the survey of the consumer groups failed; their states are outdated")

    async def _survey(self) -> None:
        tracks = self._tracks
        await self.queues.count_pops()
        await self._retries.read_delay_levels()
        deleted = tracks.copy()
        groups = self._groups()
        self._surveys += 1
        stride = min(1 + len(groups) // _QUIET_GROUPS, _MAX_STRIDE)
        for number, group in enumerate(groups, self._surveys):
            track = deleted.pop(group, None)
            if number % stride and track and track.is_quiet:
                await self.pacer.spend(1)
            else:
                await self._visit(group)
        for group in deleted:
            tracks.pop(group, None)
        self._has_surveyed = tracks is self._tracks

    async def _visit(self, group: str) -> None:
        """Measure a group's queues, and replace its report."""
        ids = self._clients.consumer_ids(group)
        members = len(ids)
        await self.pacer.spend(_GROUP_UNITS + members)
        now, tracks = self.now(), self._tracks
        rejection = self._obstacles.rejection(group, now)
        is_used = members or rejection or self._engine.metadata.offsets.get(group)
        if group in _OWN_GROUPS or not is_used:
            tracks.pop(group, None)
            return
        if not self.is_watched(group):
            tracks[group] = Track(report=GroupReport(state=State.UNKNOWN, members=members))
            return
        track = tracks.get(group)
        restarts = track.restarts if track else Restarts()
        if track and bool(track.report.members) != bool(members):
            track = None  # the first member gets the full time, and the last one's causes end
        readings = list(self.queues.readings(group))
        queues = [q for r in readings for q in await self._measure(group, r, track, now)]
        retried = await self._retries.causes(group, queues, now) if members else []
        track = tracks[group] = track or Track(restarts=restarts)
        track.queues = {queue.place: queue for queue in queues}
        track.samples = with_sample(track.samples, queues, now)
        causes, crashes = track.causes() + retried, restarts.causes(ids, queues, now)
        if not any(cause.blocks for cause in causes):
            causes += crashes
        kept_ms = partial(self._obstacles.kept_ms, group)
        report = report_of(members, queues, causes, track.samples, kept_ms, now)
        report.topics = [t for t in self.queues.subscribed(group) if not topics.is_retry(t)]
        await self._add_messages(report, now)
        track.report = report
        known = self._clients.consumer_group(group)
        is_shared = known is not None and len(known.members) > 1
        shape = _shape(known, readings) if known and (is_shared or queues) else 0
        if track.needs_inspection(shape, now, is_shared=is_shared, is_rejected=bool(rejection)):
            self._request_inspection(group, is_urgent=not track.is_quiet)

    async def _measure(
        self, group: str, reading: Reading, track: Track | None, now: Now
    ) -> list[QueueFacts]:
        queues = await self.queues.measure(group, reading)
        for queue in queues:
            await self.pacer.spend(2)
            if queue.is_unordered_pop:
                held = (self._held_pops(group, reading.origin, q) for q in (-1, queue.queue_id))
                queue.is_awaited = any(held)
            # Without a last survey, any message may be old.
            before = track.queues.get(queue.place) if track else queue
            await self.queues.add_times(queue, before, now)
        return queues

    async def _add_messages(self, report: GroupReport, now: Now) -> None:
        for cause in report.causes:
            cause.broker_name = self._config.broker_name
            if cause.offset >= 0:
                found = await self.queues.message((cause.topic, cause.queue_ids[0]), cause.offset)
                cause.message_id, cause.keys = found.message_id, found.keys
                cause.age_ms = now.age_ms(found.stored_ms)

    # --- inspections --------------------------------------------------------------------------

    def _request_inspection(self, group: str, *, is_urgent: bool) -> None:
        (self._urgent if is_urgent else self._routine)[group] = None
        if len(self._inspectors) < _MAX_INSPECTIONS and self._engine.node.ready:
            self._inspectors.start(self._inspect_due())

    async def _inspect_due(self) -> None:
        while due := self._urgent or self._routine:
            group = next(iter(due))
            del due[group]
            await self._inspect(group)

    async def _inspect(self, group: str) -> None:
        now, pacer = self.now(), self._inspection_pacer
        members = await ask_members(self._clients, group, pacer)
        if (track := self._tracks.get(group)) is None:
            return
        queues = list(track.queues.values())
        await pacer.spend(_GROUP_UNITS + len(queues))
        facts = GroupFacts(
            self._config.broker_name,
            queues,
            members,
            await self._obstacles.of(group, [q for q in queues if q.is_stalled(now)], pacer),
            self._shared_queues(group),
            self._obstacles.rejection(group, now),
        )
        found = []
        for suspicion in suspicions(facts, now):
            await pacer.spend(_RULE_UNITS)
            if suspicion is not None:
                found.append(suspicion)
        before = track.causes()
        track.inspected(found, now)
        if [c.kind for c in track.causes()] != [c.kind for c in before]:
            await self._visit(group)

    def _shared_queues(self, group: str) -> list[tuple[str, int]]:
        """Return the queues that push consumers divide; others choose theirs, or pop."""
        known = self._clients.consumer_group(group)
        readings = list(self.queues.readings(group))
        if not known or known.consume_type != "CONSUME_PASSIVELY":
            return []
        if any(reading.is_popped and reading.topic == reading.origin for reading in readings):
            return []
        settings = self._engine.metadata.topics
        readable = (r for r in readings if settings[r.topic].perm & PERM_READ)
        return [(r.topic, queue_id) for r in readable for queue_id in range(r.queues)]


def _shape(group: ConsumerGroup[Connection], readings: list[Reading]) -> int:
    """Return a hash of all that decides how members share the queues."""
    filters = frozenset((s.topic, s.sub_string) for s in group.subscriptions.values())
    return hash((frozenset(group.members), frozenset(readings), filters))
