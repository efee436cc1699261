"""The phases of a run: form a group, work with faults, recover, check the final state."""

import gc
import logging
import time
import traceback
from collections.abc import Coroutine
from dataclasses import dataclass, field
from typing import Any

from ledgermq.dledger.ids import Standing
from tests.sim.invariants import ViolationError, require
from tests.sim.world import MS, S

from . import clones
from .carrying import Carrying
from .full_disk_rule import FullDiskRule
from .group import Group, Logs
from .lone_faults import LoneFaults
from .member import Member
from .nemesis import Nemesis
from .operator import Operator
from .reincarnation import Reincarnation
from .replacer import Replacer
from .restorer import Restorer
from .run_settings import RunSettings, settings_of
from .takeover import WAYS, Takeover
from .traffic import Traffic
from .user_admin import UserAdmin
from .work import TOPICS, Work

FORM_US = 10 * S
# Faults end with the 44th: more seeds find more than longer runs.
TROUBLE_US = 40 * S
ENOUGH_FAULTS = 44
_LOOK_US = 250 * MS
SLOW_SYNC_US = 10 * S
# Only one clock at a time is wrong by more than this; messages must not get its time.
DAY_MS = 86_400_000
# A leader must be ready within so many election timeouts; the longest one of the group counts.
LEADER_TIMEOUTS = 3
# The time in which the nodes replace stalled connections: first those for votes, then for entries.
STALL_US = 9 * S
CONVERGE_US = 12 * S
WORK_US = 3 * S
# The longest delay, and the work of a new leader.
DELIVER_US = 5 * S
READ_US = 20 * S
# After a gap the archive waits for the next snapshot.
ARCHIVE_US = 25 * S
# Attempts to read everything; each may find another damaged entry of a node.
_REPAIRS = 5


@dataclass
class Outcome:
    """Result of a run.

    Attributes:
        cpu_s: CPU time of the run.
        looks: number of operations with and without a ready leader.
        violation: name of the broken rule, "" if all rules held.
        text: description of the failure with the latest events.
    """

    seed: int
    settings: RunSettings
    events: int = 0
    simulated_us: int = 0
    cpu_s: float = 0.0
    faults: dict[str, int] = field(default_factory=dict)
    operations: dict[str, int] = field(default_factory=dict)
    looks: dict[str, int] = field(default_factory=dict)
    marks: dict[str, int] = field(default_factory=dict)
    acknowledged: int = 0
    committed: int = 0
    read: int = 0
    elected: int = 0
    fingerprint: int = 0
    violation: str = ""
    text: str = ""


def run_seed(
    seed: int, *, trouble_us: int = TROUBLE_US, enough_faults: int = ENOUGH_FAULTS
) -> Outcome:
    """Run one seed; the outcome names a broken rule.

    Args:
        seed: random seed of the run.
        trouble_us: maximum duration of the phase with faults.
        enough_faults: number of faults that ends this phase earlier.
    """
    settings = settings_of(seed)
    outcome = Outcome(seed, settings)
    began_s = time.process_time()
    # A run keeps most of its objects until its end, so collections would be in vain.
    gc.disable()
    group = Group(seed, settings)
    logs = Logs(group)
    logger = logging.getLogger("ledgermq")
    level, propagate = logger.level, logger.propagate
    logger.setLevel(logging.WARNING)
    logger.propagate = False
    logger.addHandler(logs)
    try:
        Run(group).whole(trouble_us, enough_faults)
    except Exception as e:  # noqa: BLE001 - any error is reported with its seed
        outcome.violation = e.name if isinstance(e, ViolationError) else type(e).__name__
        outcome.text = report(group, e)
    finally:
        logger.removeHandler(logs)
        logger.setLevel(level)
        logger.propagate = propagate
        _fill(outcome, group)
        group.close()
        gc.enable()
    outcome.cpu_s = time.process_time() - began_s
    return outcome


def run_and_leave(seed: int) -> Outcome:
    """Call `run_seed` in a process that ends soon, without collecting garbage.

    A run leaves about 7 MB behind. Collecting them would take a quarter of the time.
    """
    outcome = run_seed(seed)
    gc.freeze()
    return outcome


def report(group: Group, error: BaseException) -> str:
    """Describe a failure: seed, rule, latest events, and the command that repeats the run."""
    lines = [
        f"seed={group.seed:#x} event={group.world.events} at {group.world.now_us / S:.3f} s:"
        f" {error}",
        f"settings: {group.settings}",
        *group.story.lines(),
    ]
    cause = error if not isinstance(error, ViolationError) else error.__cause__
    if cause is not None:
        lines.append("".join(traceback.format_exception(cause)))
    lines.append(f"{type(error).__name__}: {error}")
    lines.append(f"again: make sim SEED={group.seed:#x}")
    return "\n".join(lines)


def _fill(outcome: Outcome, group: Group) -> None:
    outcome.events = group.world.events
    outcome.simulated_us = group.world.now_us
    outcome.faults = dict(group.faults)
    outcome.operations = dict(group.operations)
    outcome.looks = dict(group.looks)
    outcome.marks = {mark.name: n for mark, n in group.marks.items()}
    outcome.acknowledged = group.promises.acknowledged
    outcome.committed = group.truth.end + 1
    outcome.read = group.promises.read
    outcome.elected = group.elected()
    outcome.fingerprint = group.world.fingerprint


class Run:
    """The phases of a run."""

    def __init__(self, group: Group) -> None:
        self.group = group
        self.work = Work(group)
        self.nemesis = Nemesis(group)
        self.operator = Operator(group)
        self.replacer = Replacer(group)
        restores = group.settings.replaces and not (group.archive or group.settings.clients)
        self.reincarnation = Reincarnation(group) if restores else None
        self.user_admin = UserAdmin(group)
        self.restorer = Restorer(group, group.archive) if group.archive else None
        self.full_disk_rule = FullDiskRule(group)
        self.lone_faults = LoneFaults(group) if group.settings.lone_faults else None
        clients = Carrying if group.settings.carries else Traffic
        self.traffic = clients(group) if group.settings.clients else None

    def whole(self, trouble_us: int, enough_faults: int) -> None:
        """Run all phases."""
        if self.group.settings.early:
            self.nemesis.start()
            self.start()
        else:
            self.form()
            if self.traffic is not None:
                self.traffic.start()
                # Only the broker's retention removes files then.
                self.work.leave_out("retain", "send_delayed")
            self.nemesis.start()
        self.work.start()
        self.operator.start()
        self.replacer.start()
        if self.reincarnation:
            self.reincarnation.start()
        self.user_admin.start()
        self.group.expiry.start()
        if archive := self.group.archive:
            archive.start()
        if self.restorer:
            self.restorer.start()
        self.suffer(trouble_us, enough_faults)
        if archive:
            archive.heal()
        self.nemesis.stop()
        self.operator.stop()
        self.replacer.stop()
        self.user_admin.stop()
        self.group.expiry.stop()
        self.work.leave_out("transfer", "terminate")
        self.recover()
        if self.lone_faults:
            self.lone_faults.fill_disk_of_leader()
            self.recover()
        self.work.stop()
        if self.traffic is not None:
            self.traffic.finish()
        self.group.keep_files()
        self.deliver()
        self.converge()
        if self.lone_faults:
            self.lone_faults.damage_entry()
            self.converge()
        self.new_work()
        self.converge()
        self.user_admin.check_end()
        self.group.expiry.check()
        self.read_everything()
        self.restore()

    def restore(self) -> None:
        """Check the archive and its restore, a restored backup, a replaced majority, or clones."""
        if self.reincarnation:
            self.reincarnation.run(is_early=self.group.seed % 16 < 8)
        elif self.group.seed % 4 == 1 and not (self.group.archive or self.group.rules.void):
            Takeover(self.group).run(WAYS[self.group.seed // 4 % len(WAYS)])
        elif self.group.seed % 8 == 6 and not (self.group.archive or self.group.rules.void):
            clones.Clones(self.group).run(clones.WAYS[self.group.seed // 8 % len(clones.WAYS)])
        if archive := self.group.archive:
            self._await(
                archive.is_complete, ARCHIVE_US, "archive_catches_up", "entries are missing"
            )
            archive.check_end()
        if restorer := self.restorer:
            restorer.finish()
            self._await(lambda: restorer.is_done, ARCHIVE_US, "restores_end", "it still runs")

    def suffer(self, trouble_us: int, enough_faults: int) -> None:
        """Run clients and faults until there were enough faults."""
        group = self.group
        end_us = group.world.now_us + trouble_us
        while group.faults.total() < enough_faults and group.world.now_us < end_us:
            group.world.run(min(_LOOK_US, end_us - group.world.now_us))
            self.full_disk_rule.check()
            group.expiry.check()
            if group.archive:
                group.archive.check_pieces()

    def start(self) -> None:
        """Start all nodes."""
        for member in self.group.all:
            member.start()

    def form(self) -> None:
        """Start all nodes with empty stores and wait until they form a group."""
        if self.group.settings.grows:
            self.operator.grow(lambda done: self._await(done, FORM_US, "group_grows", "too few"))
        self.start()
        self._await(
            lambda: self.group.leader() is not None and all(m.whole for m in self.group.all),
            FORM_US,
            "group_forms",
            "no group of members",
        )

    def _await(self, predicate: Any, limit_us: int, name: str, what: str) -> None:
        done = self.group.world.run_until(predicate, limit_us)
        require(done, name, f"{what} after {limit_us // MS} ms: {self._state()}")

    def _state(self) -> str:
        return "; ".join(_state(m) for m in self.group.all)

    def _syncs_are_through(self) -> bool:
        replicas = [m.replica for m in self.group.all if m.alive and m.replica is not None]
        flushers = [r.log._flusher for r in replicas]
        return not any(f._is_syncing or f._is_marking for f in flushers)

    def recover(self) -> None:
        """Check that there is a leader soon after all repairs.

        The time limit begins again whenever a node starts or stops, because the majority may depend
        on it: a node may find earlier damage and stop, or still be stopping after a SIGTERM. Syncs
        that began on a slow disk may end first.
        """
        world, leader = self.group.world, self.group.leader
        world.run_until(self._syncs_are_through, SLOW_SYNC_US)
        last_us = world.now_us + CONVERGE_US
        while world.now_us < last_us:
            running = self._running()
            timeout_ms = max(1000, *(m.config.election_timeout_min_ms for m in self.group.all))
            world.run_until(
                lambda before=running: leader() is not None or self._running() != before,
                LEADER_TIMEOUTS * timeout_ms * MS + STALL_US * bool(self.group.faults["stall"]),
            )
            if leader() is not None:
                return
            if self._running() != running:
                continue
            if self.operator.free_needed_disk():
                last_us = world.now_us + CONVERGE_US
            elif not self._awaits_stopping_node():
                break
        raise ViolationError("leader_soon", f"no leader: {self._state()}")

    def _awaits_stopping_node(self) -> bool:
        """Return whether a node is still stopping and the others are not a majority."""
        stay = [m for m in self.group.all if m.running and m.whole and not m.stopping]
        ending = any(m.alive and m.stopping for m in self.group.all)
        return ending and 2 * len(stay) <= len(self.group.all)

    def _running(self) -> list[bool]:
        return [m.running for m in self.group.all]

    def deliver(self) -> None:
        """Wait until all delayed messages have come, whatever happened to the clocks."""
        late = self.group.promises.late
        self._await(lambda: not late(), DELIVER_US, "delays_end", "delayed messages have not come")

    def converge(self) -> None:
        """Wait until all nodes have the same log and state, and check the state."""
        self._await(self.converged, CONVERGE_US, "convergence", "not equal")
        for member in self.group.all:
            self.group.check_views(member)
            replica = member.replica
            assert replica is not None
            require(
                replica.metadata.fingerprint() == self.group.truth.metadata.fingerprint(),
                "equal_metadata",
                f"{member.name} differs at the end",
            )
            ahead_ms = replica.dispatcher.last_store_ms - member.machine.right_ms
            require(
                ahead_ms < 2 * DAY_MS,
                "times_are_right",
                f"messages are stored {ahead_ms} ms ahead of the time",
            )

    def converged(self) -> bool:
        """Return whether all nodes run, are members, and have applied the whole committed log."""
        truth, group = self.group.truth, self.group
        if group.leader() is None or group.is_replacing:
            return False
        return all(_is_at(m, truth.end) for m in group.all)

    def new_work(self) -> None:
        """Check that the group accepts new messages; create a topic if there is none.

        A node may find earlier damage meanwhile, and stop. The group then has to recover first.
        """
        leader = self.group.leader()
        assert leader is not None
        before = self.group.promises.acknowledged
        wanted = 3

        def work() -> bool:
            member = self.group.leader()
            acknowledged = self.group.promises.acknowledged - before
            if acknowledged >= wanted or member is None or member.replica is None:
                return acknowledged >= wanted
            known = [t for t in TOPICS if t in member.replica.metadata.topics]
            if not known:
                self.work.put_topic()
            elif member.replica.node.pending_count == 0:
                self.work.send_one(member, known[0], 0)
            return False

        rotten = [m for m in self.group.all if m.rotten]
        self.group.world.run_until(lambda: work() or not all(m.running for m in rotten), WORK_US)
        if not work():
            require(not all(m.running for m in rotten), "new_work", f"no ack: {self._state()}")
            self.converge()
            self._await(work, WORK_US, "new_work", "no message was acknowledged")

    def read_everything(self) -> None:
        """Read all messages at every node.

        A node that finds earlier damage stops and is repaired; then everything is read again.
        """
        for _ in range(_REPAIRS):
            readers = [Reading(m, self._read_all(m)) for m in self.group.all]
            self._await(
                lambda readers=readers: all(r.ended for r in readers),
                READ_US,
                "reads_work",
                "reads do not end",
            )
            failed = [r for r in readers if not r.succeeded]
            if not failed:
                return
            unhurt = [r.member.name for r in failed if not r.was_hurt]
            require(not unhurt, "reads_work", f"{unhurt} cannot be read")
            self.converge()
        raise ViolationError("repairs_work", "a node finds damage again and again")

    async def _read_all(self, member: Member) -> bool:
        """Read all queues of a node; return False if a read failed."""
        replica = member.replica
        assert replica is not None
        for topic in TOPICS:
            created = replica.metadata.creation_index(topic)
            if created is None:
                continue
            for queue_id in self.group.truth.queues_of(topic, created):
                if not await self._read_queue(member, topic, queue_id):
                    return False
        return True

    async def _read_queue(self, member: Member, topic: str, queue_id: int) -> bool:
        replica = member.replica
        assert replica is not None
        config = replica.metadata.topics[topic]
        if queue_id >= max(config.read_queue_nums, config.write_queue_nums):
            return True  # the topic has fewer queues now
        at = replica.reader.min_offset(topic, queue_id)
        while at < replica.reader.max_offset(topic, queue_id):
            following = await self.work.read_at(member, topic, queue_id, at)
            if following <= at:
                return False
            at = following
        return True


class Reading:
    """A task that reads all messages at one node."""

    def __init__(self, member: Member, coroutine: Coroutine[Any, Any, bool]) -> None:
        self.member = member
        self.was_hurt = bool(member.hurt) or member.hidden_damage
        self._process = member.process
        self._task = member.process.spawn(coroutine)

    @property
    def ended(self) -> bool:
        """Whether the task is done or its process has ended."""
        return self._task.done() or not self._process.alive

    @property
    def succeeded(self) -> bool:
        """Whether everything was read."""
        return self._process.alive and self._task.done() and self._task.result()


def _is_at(member: Member, end: int) -> bool:
    w = member.witness
    return (
        member.running
        and member.standing is Standing.MEMBER
        and w.held.end == w.claim == w.commit == w.applied == end
    )


def _state(member: Member) -> str:
    w = member.witness
    up = "up" if member.running else "down"
    return (
        f"{member.name} {up} {member.standing.name} end {w.held.end} durable {w.claim} commit"
        f" {w.commit} applied {w.applied} {member.hurt}"
    )
