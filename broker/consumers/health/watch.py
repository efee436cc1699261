"""Surveys all consumer groups in rounds while this node leads, and inspects the suspicious ones.

It only reads the broker's state, so a message or a pull causes no work here.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, assert_never, override

from msgspec.structs import replace

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.tasks import Tasks
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.unread.holders import Holders
from ledgermq.broker.consumers.health.unread.removed_messages import RemovedMessages
from ledgermq.broker.consumers.health.unread.survey import HoldSurvey
from ledgermq.broker.delivery.pop.popped import PoppedMessages
from ledgermq.broker.engine import Engine
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.broker.services import BrokerService
from ledgermq.broker.state import topics
from ledgermq.broker.state.attributes import max_wait_ms
from ledgermq.broker.state.clients import ClientTable, ConsumerGroup
from ledgermq.broker.state.group_events import (
    Departure,
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)
from ledgermq.remoting.bodies.group import MUTED, SubscriptionGroupConfig
from ledgermq.remoting.bodies.health import GroupReport, Kind, State
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import PERM_READ, is_broker_group

from . import rules
from .backlog import Reading
from .crashes import crashing_message
from .facts import STUCK, GroupFacts, Now
from .members import ask_members
from .messages import read_message
from .obstacles import Obstacles
from .progress import Progress, with_sample
from .queues import Queues, Survey
from .restarts import Deaths
from .stalls import StalledGroup
from .track import Track

log = logging.getLogger(__name__)

# Maximum number of groups that are inspected at a time.
_MAX_INSPECTIONS: Final = 64
# With more groups than this, each survey visits only every second, third or fourth quiet group.
_QUIET_GROUPS: Final = 1000
_MAX_STRIDE: Final = 4


class ConsumerWatch(LeaderTask, BrokerService):
    """The state of all consumer groups at this broker.

    Attributes:
        backlogs: measures what they have not finished.
        holders, holds: say who holds which unread messages, and add them up.
        removed: counts what they lose to retention.
    """

    def __init__(
        self,
        config: BrokerConfig,
        engine: Engine,
        clients: ClientTable[Connection],
        popped: PoppedMessages,
        queues: Queues,
        obstacles: Obstacles,
    ) -> None:
        super().__init__()
        self._config = config
        self._engine = engine
        self._clients = clients
        self._popped = popped
        self._queues = queues
        self.backlogs = queues.backlogs
        self.holders = Holders(config, engine, clients, queues.backlogs, popped.keys)
        self.holds = HoldSurvey(config, engine, popped, queues.backlogs, self.holders)
        self.removed = RemovedMessages(config, engine, clients, queues.backlogs, self.holders)
        self._obstacles = obstacles
        self._tracks: dict[str, Track] = {}
        self._surveying = asyncio.Lock()
        self._has_surveyed = False
        self._surveys = 0
        # The groups that wait for their inspection: the suspicious ones, and those after them.
        self._urgent: dict[str, None] = {}
        self._routine: dict[str, None] = {}
        self._inspectors = Tasks()
        self._turn = asyncio.Lock()
        self._deaths: dict[str, Deaths] = {}
        self._outdated: set[str] = set()

    def apply(self, event: GroupEvent) -> None:
        """Count the deaths of a group's last member, and serve no report that a change outdates."""
        match event:
            case MemberLeft(group, member, how):
                is_last = self._clients.consumer_group(group) is None
                if is_last and how is Departure.DISCONNECTED and not member.broadcasts:
                    self._vanished(group, member.topics)
                self._review_skips([group])
            case MemberJoined(group):
                self._review_skips([group])
            case OffsetsReset(offsets):
                self._review_skips({group for group, _, _ in offsets})
            case GroupDeleted(group):
                self._tracks.pop(group, None)
                self._deaths.pop(group, None)
            case LeadershipChanged():
                pass  # as a service, it gets `lead` and outlasts the coordinator in a stop
            case TopicChanged() | TopicDeleted():
                pass  # the next survey sees these
            case _:
                assert_never(event)

    def outdate(self, group: str) -> None:
        """Survey a group again before its next report is served."""
        if group in self._tracks:
            self._outdated.add(group)

    def _review_skips(self, groups: Iterable[str]) -> None:
        """An operator who follows an outdated report would replay the messages again."""
        for group in groups:
            if track := self._tracks.get(group):
                reported = {c.topic for c in track.report.causes if c.kind == Kind.SKIPPED_MESSAGES}
                if reported and reported != {c.topic for c in self._obstacles.skipped(group)}:
                    self.outdate(group)

    def _vanished(self, group: str, subscribed: Sequence[str]) -> None:
        if self._engine.node.ready and group in self._engine.metadata.groups:
            before = self._deaths.get(group, Deaths())
            self._deaths[group] = before.with_another(subscribed, self.now())

    @override
    def lead(self, ready: bool) -> None:
        super().lead(ready)
        for task in self._inspectors:
            task.cancel()
        self._tracks, self._urgent, self._routine, self._has_surveyed = {}, {}, {}, False
        self._deaths.clear()
        self._outdated.clear()
        self.backlogs.delayed.lead(ready)

    def now(self) -> Now:
        """Return the clocks."""
        return Now(mono_ms(), self._engine.wall_ms(), self._config.consumer_stuck_ms // STUCK)

    def _groups(self) -> list[str]:
        """Return all groups; one whose clients are rejected may never have been created."""
        known = self._engine.metadata.groups
        rejected = [name for name in self._obstacles.rejected_groups() if name not in known]
        return [*known, *(name for name in rejected if topics.group_name_problem(name) is None)]

    def known_store_time(self, group: str, place: tuple[str, int], offset: int) -> int:
        """Return the store time of a message if the last survey has read it; else 0."""
        track = self._tracks.get(group)
        queue = track.queues.get(place) if track else None
        return queue.stored_ms if queue is not None and queue.head == offset else 0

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
            await budget.pause()
            if group in self._outdated:
                await self._visit(group)
            if track := self._tracks.get(group):
                found[group] = track.report
        return found

    async def report(self, group: str) -> GroupReport | None:
        """Return one group, surveyed now if its members have changed; None if it is not in use."""
        track = self._tracks.get(group)
        if (
            track is None
            or group in self._outdated
            or track.report.members != len(self._clients.consumer_ids(group))
        ):
            if not self._has_surveyed:
                await self._prepare()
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
                await self.backlogs.delayed.forget_delivered()
                await self.backlogs.delayed.read_next_part()
            except PeerError as e:
                log.debug("no survey of the consumer groups: %s", e.remark)
            except Exception:
                log.exception("the survey of the consumer groups failed; their states are outdated")

    async def _prepare(self) -> None:
        await self._popped.ready()  # without the popped messages, a stuck group would look healthy
        await self.backlogs.prepare()

    async def _survey(self) -> None:
        tracks = self._tracks
        await self._prepare()
        deleted, interruptions = tracks.copy(), self._popped.interruptions
        groups = self._groups()
        self._surveys += 1
        stride = min(1 + len(groups) // _QUIET_GROUPS, _MAX_STRIDE)
        for number, group in enumerate(groups, self._surveys):
            await budget.current().give_way()
            if self._popped.interruptions != interruptions:  # a write has failed since `_prepare`
                await self._popped.ready()
                interruptions = self._popped.interruptions
            track = deleted.pop(group, None)
            if not (number % stride and track and track.is_quiet):
                await self._visit(group)
        for group in deleted:
            tracks.pop(group, None)
        for group in list(self._deaths):
            await budget.pause()
            is_old = self._deaths.get(group, Deaths()).are_old(self.now())
            if is_old or group not in self._engine.metadata.groups:
                self._deaths.pop(group, None)
        self._has_surveyed = tracks is self._tracks

    async def _visit(self, group: str) -> None:
        """Replace a group's report, unless the group is idle and nothing has changed."""
        track, fingerprint = self._tracks.get(group), None
        self._outdated.discard(group)
        if (
            track
            and track.is_idle
            and not (self._obstacles.has_rejected(group) or group in self._deaths)
        ):
            version = self._engine.metadata.group_version
            fingerprint = hash((version, await self._queues.fingerprint(group, track.readings)))
            if fingerprint == track.fingerprint:
                return
        await self._measure(group, fingerprint)

    async def _measure(self, group: str, fingerprint: int | None) -> None:
        ids, now, tracks = self._clients.consumer_ids(group), self.now(), self._tracks
        rejection = self._obstacles.rejection(group, now)
        readings = list(self.backlogs.readings(group))
        deaths = self._deaths.get(group, Deaths())
        if deaths.are_many and not ids:
            unknown = sorted(set(deaths.topics).difference(r.topic for r in readings))
            readings += filter(None, (self.backlogs.reading(group, name) for name in unknown))
        if is_broker_group(group) or not (
            ids or rejection or readings or any(self.removed.causes(group))
        ):
            tracks.pop(group, None)
            return
        settings = self._engine.metadata.groups.get(group) or SubscriptionGroupConfig()
        if self._clients.message_model(group) == "BROADCASTING":
            report = GroupReport(state=State.UNKNOWN, members=len(ids))
            tracks[group] = Track(report=report, fingerprint=fingerprint)
            return
        last = track = tracks.get(group)
        if track is None or bool(track.report.members) != bool(ids):
            # The first member gets the full time, and the last one's causes end.
            track = Track(restarts=last.restarts, outcomes=last.outcomes) if last else Track()
        before = track.queues if track is last else None
        survey = await self._queues.survey(group, readings, before, track.outcomes, now)
        limit_ms, is_muted = max_wait_ms(settings), settings.attributes.get(MUTED) == "true"
        track.readings = readings
        track.measured(survey.queues, limit_ms, now)
        progress = await self._progress(group, track, ids, survey, limit_ms, now)
        report = await self._report(group, track, progress, is_muted=is_muted)
        report.topics = [t for t in self.backlogs.subscribed(group) if not topics.is_retry(t)]
        report.absent_topics = [t for t in report.topics if t not in self._engine.metadata.topics]
        tracks[group], track.report = track, report
        track.fingerprint = fingerprint
        known = self._clients.consumer_group(group)
        is_shared = known is not None and len(known.members) > 1
        shape = _shape(known, readings) if known and (is_shared or survey.queues) else 0
        if not is_muted and track.needs_inspection(
            shape, now, is_shared=is_shared, is_rejected=bool(rejection)
        ):
            self._request_inspection(group, is_urgent=not track.is_quiet)

    async def _progress(
        self, group: str, track: Track, ids: list[str], survey: Survey, limit_ms: int, now: Now
    ) -> Progress:
        queues, late = list(track.queues.values()), track.late()
        track.samples = with_sample(track.samples, late, now)
        deaths = self._deaths.get(group, Deaths())
        is_running = bool(ids) or deaths.are_many
        retried = await self._queues.often_failed(group, queues, now) if is_running else None
        crashing = await crashing_message(self._engine.reader, self._popped, group, queues, now)
        if retried and not (ids or crashing):  # a crash of such a consumer counts as a failure
            crashing = replace(retried, blocks=True)
        if retried and crashing and retried.message_id == crashing.message_id:
            retried = None
        blocking = {cause.kind for cause in track.causes() if cause.blocks}
        settings = self._engine.metadata.groups.get(group)
        is_ordered = settings is not None and settings.consume_message_orderly
        return Progress(
            now,
            len(ids),
            survey.lag,
            queues,
            late,
            track.samples,
            kept_ms=partial(self._obstacles.kept_ms, group),
            max_wait_ms=limit_ms,
            is_blocked=bool(blocking - {Kind.NO_MEMBERS} if deaths.are_many else blocking),
            failures=track.outcomes.failures(has_backlog=survey.lag > 0),
            retried=retried,
            rejected_pulls=self._obstacles.rejected_pulls(group),
            crashes=track.restarts.causes(ids, late, now, deaths.times_ms),
            crashing=crashing,
            skipped=self._obstacles.skipped(group),
            upgrades=self._clients.upgrades(group) if is_ordered else None,
            lacking=self._clients.lacking(group),
            removed=list(self.removed.causes(group)),
            threatened=await self.removed.threat(group, track.readings, queues),
            holding=self.holds.causes(group),
            unsubscribed=survey.unsubscribed,
            dropped=survey.dropped,
        )

    async def _report(
        self, group: str, track: Track, progress: Progress, *, is_muted: bool
    ) -> GroupReport:
        if is_muted:
            return replace(progress.report([]), state=State.MUTED, left_ms=0)
        track.surveyed.replace(rules.of_group(rules.OF_PROGRESS, progress), progress.now)
        report = progress.report(track.causes() + [one.cause for one in track.surveyed.confirmed])
        for cause in report.causes:
            cause.broker_name = self._config.broker_name
            if cause.offset >= 0:
                place = cause.topic, cause.queue_ids[0], cause.offset
                (await read_message(self._engine.reader, *place)).add_to(cause, progress.now)
            of_keys = cause.kind in {Kind.BLOCKING_MESSAGE, Kind.RETRIED_MESSAGE, Kind.CRASH_LOOP}
            if of_keys and cause.batch_size == 1:
                keys = self._popped.keys
                cause.stuck_keys = await self._queues.stuck_keys(keys, group, cause, progress.now)
        return report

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
        now = self.now()
        members = await ask_members(self._clients, group, self._turn)
        async with self._turn:
            await budget.pause()
        if (track := self._tracks.get(group)) is None:
            return
        queues, readings = list(track.judged.values()), list(self.backlogs.readings(group))
        origins = [r for r in readings if not (topics.is_retry(r.topic) or r.is_dropped)]
        pops = any(one.is_popped for one in origins) or any(queue.is_popped for queue in queues)
        stalled = [queue for queue in queues if queue.is_stalled(now)]
        facts = GroupFacts(
            self._config.broker_name,
            queues,
            members,
            await self._obstacles.of(group, stalled, [member.client_id for member in members]),
            [] if pops else self._shared_queues(group, origins),
            self._obstacles.rejection(group, now),
            pops,
            self.backlogs.filtered(group),
        )
        subject, found = StalledGroup(facts, now), []
        for stall in subject.stalls():
            found.append(rules.of_stall(stall))
            await budget.pause()
        found += rules.of_group(rules.OF_MEMBERS, subject)
        before = [one.cause.kind for one in track.inspected.confirmed]
        track.inspected.replace(filter(None, found), now)
        track.lacks_reports = any(member.may_report_later for member in members)
        if [one.cause.kind for one in track.inspected.confirmed] != before:
            await self._measure(group, None)

    def _shared_queues(self, group: str, readings: list[Reading]) -> list[tuple[str, int]]:
        """Return the queues that push consumers divide; other consumers choose theirs."""
        known, settings = self._clients.consumer_group(group), self._engine.metadata.topics
        if not known or known.consume_type != "CONSUME_PASSIVELY":
            return []
        readable = (
            r for r in readings if r.topic in settings and settings[r.topic].perm & PERM_READ
        )
        return [(r.topic, queue_id) for r in readable for queue_id in range(r.readable)]


def _shape(group: ConsumerGroup[Connection], readings: list[Reading]) -> int:
    """Return a hash of all that decides how members share the queues."""
    filters = frozenset((s.topic, s.sub_string) for s in group.subscriptions.values())
    return hash((frozenset(group.members), frozenset(readings), filters))
