"""A simulated group with all its checks and counters."""

import logging
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from itertools import cycle, pairwise
from random import Random
from typing import TYPE_CHECKING
from unittest.mock import patch

from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.group import keeper
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.layout.store import LayoutStore
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.queues import queue_table
from ledgermq.broker.retention.cleaning import age_clock
from ledgermq.broker.state.parts.base import Change, ChangeKind
from ledgermq.dledger.errors import FencedError
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.raft import effects as fx
from ledgermq.dledger.raft import events as ev
from ledgermq.dledger.raft.effects import Role
from tests.sim.invariants import ViolationError
from tests.sim.world import World

from . import archive, retrier
from .broker import HOUR_MS, simulated_globals
from .confirmations import Confirmations
from .deliveries import Deliveries
from .expiry import REAL_FILE_TIME, Expiry
from .holds import Holds
from .intruder import CHECKS_USERS
from .knowledge import Written
from .limits import drawn_limits
from .marks import Mark, Marks
from .member import Member, make_config
from .observe import Observer
from .promises import Promises
from .rules import Rules
from .run_settings import RunSettings, has_holds, has_retries
from .story import Story
from .tearing import count_dropped_appends
from .truth import Incarnation, Truth

if TYPE_CHECKING:
    from ledgermq.dledger.raft.core import RaftCore

# The defaults in real time.
_NO_AGEING = REAL_FILE_TIME | {"unread_reserved_days": 14 * 3_600_000 // HOUR_MS}


class Group:
    """Members, rules and counters of one run.

    Attributes:
        faults: number of injected faults, by kind.
        operations: number of operations, by kind.
        not_reopened: the bodies of the transactions that a full disk has kept from reopening.
    """

    def __init__(self, seed: int, settings: RunSettings) -> None:
        self.seed = seed
        self.settings = settings
        self.world = World(seed)
        self._patches = patches = ExitStack()
        # The product's values are too large for short runs with few queues.
        patches.enter_context(patch.object(keeper, "_SNAPSHOT_S", settings.snapshot_s))
        patches.enter_context(patch.object(queue_table, "_SOME_QUEUES", settings.some_queues))
        if settings.clients:
            patches.enter_context(simulated_globals(self))
        for limit in drawn_limits(seed, settings):
            patches.enter_context(patch.object(*limit))
        count_dropped_appends(self, patches)
        # A separate random source: operations must not depend on the numbers that the world draws.
        self.rng = Random(seed ^ 0x6E656D65736973)
        self.story = Story()
        self.marks: Marks = Marks()
        self.faults: Counter[str] = Counter()
        self.operations: Counter[str] = Counter()
        self.not_reopened: set[bytes] = set()
        self.looks: Counter[str] = Counter()
        # Is called before a removal and after a parcel, with the chance that the leader crashes.
        self.on_carrying: Callable[[float], None] = lambda _chance: None
        self.truth = Truth(self._on_topic, self._on_parcel)
        self.archive = archive.SimArchive(self, patches) if settings.archive else None
        # The stores of the nodes at which a layout was changed.
        self.layouts: dict[BrokerNode, LayoutStore] = {}
        self.expiry = Expiry(self, patches)
        self.members = self._make_members()
        witnesses = [m.witness for m in self.members.values()]
        self.rules = Rules(witnesses, self.truth, self._on_disk)
        self.promises = Promises(self.truth)
        self.deliveries = Deliveries(self)
        self.holds = Holds(self)
        self.confirmations = Confirmations(self)
        # Whether other programs fill all disks so far that files are removed at any age.
        self.is_crowded = False
        # Whether a machine is being replaced, and whether the members have stopped for good.
        self.is_replacing = self.is_over = False
        self.observer = Observer(self)

    def _make_members(self) -> dict[NodeId, Member]:
        c = self.settings
        machines = [self.world.machine(f"n{i}") for i in range(c.nodes)]
        hosts = {m.name: m.host for m in machines}
        more = {
            "flush_disk_type": "SYNC_FLUSH" if c.sync_flush else "ASYNC_FLUSH",
            "mapped_file_size_commit_log": c.segment_bytes,
            "mapped_file_size_consume_queue": c.queue_bytes,
            "preferred_leader_id": ("n0",) if c.preferred else (),
            "max_pending_send_bytes": 8 << 20,
            "clean_file_forcibly_enable": c.clean_forcibly,
            **({} if c.carries or has_holds(self.seed) else {"unread_reserved_days": 0}),
            **(CHECKS_USERS if c.signed else {}),
            **(retrier.CONFIG if has_retries(self.seed) else {}),
            **(archive.CONFIG if c.archive else {}),
            **(REAL_FILE_TIME if c.expiry and not c.clients else {}),
            **(_NO_AGEING if c.carries else {}),
        }
        for machine in machines:
            machine.disk.miss_chance = c.miss_chance
        return {
            NodeId(m.name): Member(self, m, self._config(m.name, hosts, more), files)
            for m, files in zip(machines, cycle(c.disk_files), strict=False)
        }

    def _config(self, name: str, hosts: dict[str, str], more: dict[str, object]) -> BrokerConfig:
        config = make_config(name, hosts, **more)
        # With clients, the log has a small disk of its own.
        folder = config.dledger_data_dir if self.settings.clients else None
        return replace(config, store_path_dledger_commit_log=folder)

    def add(self, member: Member) -> Member:
        """Watch a new machine too."""
        self.members[member.name] = member
        self.rules.witnesses[member.name] = member.witness
        return member

    def looked(self, *, led: bool) -> None:
        """Count whether there was a leader when a client looked for it."""
        self.looks["led" if led else "leaderless"] += 1

    # --- questions ----------------------------------------------------------------------------

    @property
    def all(self) -> list[Member]:
        """All members but the former ones, oldest first."""
        return [m for m in self.members.values() if not m.is_former]

    @property
    def formers(self) -> list[Member]:
        """The machines that were replaced."""
        return [m for m in self.members.values() if m.is_former]

    @property
    def quorum(self) -> int:
        """Number of members that form a majority."""
        return self.settings.nodes // 2 + 1

    def leader(self) -> Member | None:
        """Return the ready leader of the highest term."""
        ready = [m for m in self.members.values() if m.ready]
        return max(ready, key=lambda m: m.witness.hard_state[0], default=None)

    def ends_file(self, index: int) -> bool:
        """Return whether a committed entry starts a log file after entry `index`."""
        following = self.truth.entries[index + 1 : index + 2]
        return any(written.pos % self.settings.segment_bytes == 0 for written in following)

    def _on_disk(self, name: NodeId, written: Written) -> bool:
        """Return whether this entry is certain to survive a power loss of the member."""
        member = self.members[name]
        if not self.settings.sync_flush or written.index in member.rotten:
            return True
        path, offset = member.place_of(written.pos)
        found = member.machine.disk.durable_read(path, offset, len(written.data))
        if found is None:
            # Either retention has removed the file, or its name was not synced.
            return member.machine.disk.names.find(path) is None
        return found == written.data

    # --- the end ------------------------------------------------------------------------------

    def fail(self, error: BaseException) -> None:
        """End the run with this error."""
        self.world.fail(error)

    def tell(self, who: str, what: str) -> None:
        """Add a text to the event log."""
        self.story.add(self.world.now_us, who, what)

    def close(self) -> None:
        """End all processes."""
        self.world.close()
        self._patches.close()

    # --- events of members --------------------------------------------------------------------

    def before_step(self, name: NodeId, core: RaftCore, event: ev.Event) -> None:
        self.observer.before_step(name, core, event)
        if type(event) is ev.TransferRequested and not core.transferring:
            self._handing_over(self.members[name])

    def after_step(
        self, name: NodeId, core: RaftCore, event: ev.Event, effects: tuple[fx.Effect, ...]
    ) -> None:
        story, now_us = self.story, self.world.now_us
        story.add(now_us, name, event)
        for effect in effects:
            story.add(now_us, name, effect)
            if type(effect) is fx.RoleChanged and effect.role is fx.Role.LEADER:
                self._check_leases(name, effect.term)
        self.observer.after_step(name, core, event, effects)

    def _check_leases(self, name: NodeId, term: int) -> None:
        """No earlier leader has a lease when a member is elected with the votes of a majority.

        A leader counts as dead if another machine has taken its address (docs/adr/0006).
        """
        if self.members[name].replica.log.core.bootstraps or self.is_replacing:
            return
        for other in (one for one in self.all if self.world.net.reaches(one.machine)):
            log = other.replica.log if other.alive and other.replica else None
            if log and log.is_leader and log.core.term < term and log.has_lease():
                raise ViolationError("lease_is_exclusive", f"{other.name} has one in term {term}")

    def sync_ended(self, name: NodeId, *, in_vain: bool) -> None:
        if in_vain:
            self.marks[Mark.SYNC_AFTER_CUT] += 1

    def removes(self, name: NodeId, index: int) -> None:
        if not self.settings.clients:
            # All messages of such a run are younger than `fileReservedTime`.
            raise ViolationError("young_messages_stay", f"{name} removes all below {index}")
        self.deliveries.removes(self.members[name], index)
        self.holds.removes(self.members[name], index)
        self.on_carrying(0.05 * bool(self.marks[Mark.CARRIED]))

    def skipped(self, member: Member, topic: Incarnation, queue_id: int, offsets: range) -> None:
        """A read at a node has passed over these offsets."""
        self.promises.skipped(member, topic, queue_id, offsets)
        for place in self.truth.queue(*topic, queue_id)[offsets.start : offsets.stop]:
            self.deliveries.skipped(member, place)
        if offsets:
            self.holds.skipped(member.name, topic[0], queue_id, offsets.stop)

    def on_ready(self, member: Member, ready: bool) -> None:
        """A member became the ready leader, or no longer is."""
        self.tell(member.name, "ready to lead" if ready else "no longer ready")
        if ready and not self.settings.may_void:
            self.checked(lambda: self.promises.leads(member))

    def opened(self, member: Member) -> None:
        """A replica has restored its state and is about to join the group."""
        replica = member.replica
        assert replica is not None
        self.checked(lambda: self.promises.opened(member, replica))

    def applied(self, member: Member, index: int, arrivals: Arrivals) -> None:
        """A member has applied up to `index`."""
        self.checked(lambda: self.promises.applied(member, index, arrivals))

    def changed(self, member: Member, change: Change) -> None:
        """A member's metadata changed."""
        replica = member.replica
        if replica is not None and not self.rules.void:
            self.checked(lambda: self.truth.check_metadata(member.name, replica.metadata))

    def checked(self, check: Callable[[], None]) -> None:
        """Run a check; a violation ends the run even if the product catches it."""
        try:
            check()
        except ViolationError as e:
            self.fail(e)
            raise

    def stopped(self, member: Member, reason: Exception) -> None:
        """A node stopped itself or could not start: an error unless it was damaged or replaced."""
        if isinstance(reason, ViolationError):
            return
        self.tell(member.name, f"stops by itself: {reason}")
        self.operations["stops by themselves"] += 1
        is_excused = member.disk_faults or member.hurt or member.hidden_damage
        # The operator may have given the flag to another node too, while this one was cut off.
        is_excused = is_excused or (
            self.operations["bootstraps"] > 1 and "longer log" in str(reason)
        )
        if not (member.is_former if isinstance(reason, FencedError) else is_excused):
            error = ViolationError("unexpected_stop", f"{member.name} stops: {reason}")
            error.__cause__ = reason
            self.fail(error)

    def read_failed(self, member: Member, error: Exception) -> None:
        """A read failed; this is an error unless the disk was damaged."""
        if not member.disk_faults and not member.hurt and not member.hidden_damage:
            self.fail(ViolationError("reads_work", f"{member.name}: {error}"))

    def check_views(self, member: Member) -> None:
        """Compare the queues of a node with the committed log."""
        replica = member.replica
        if replica is not None and not self.rules.void:
            self.checked(lambda: member.call(self.promises.check_queues, member, replica))

    def admitted(self, name: NodeId, before: Standing) -> None:
        """A node was admitted as a member again."""
        member = self.members[name]
        if member.hurt:
            self.marks[Mark.AMNESIAC_ADMITTED] += 1
        self.tell(name, f"is a member again, was {before.name}; {member.hurt or 'unhurt'}")
        if not self.has_rotten_entry(member):
            member.hurt = ""
        member.lost_power = False

    def has_rotten_entry(self, member: Member) -> bool:
        """A node may be admitted for another reason before it has read an old, damaged entry."""
        for written in filter(None, map(member.witness.held.at, member.rotten)):
            path, offset = member.place_of(written.pos)
            file = member.machine.disk.names.find(path)
            if file is not None and file.cache.read(offset, len(written.data)) != written.data:
                return True
        return False

    def has_unread_damage(self, member: Member) -> bool:
        """Return whether a start may find a damaged entry or snapshot, and cost the node's vote."""
        find = member.machine.disk.names.find
        has_snapshot = any(find(path) is not None for path in member.rotten_snapshots)
        return has_snapshot or self.has_rotten_entry(member)

    def flushing(self, member: Member) -> None:
        """A stopping leader is about to append its consumer offsets to the log."""
        self.promises.flushing(member, max(self.rules.leaders))

    def flushed(self, member: Member) -> None:
        """Check that the log has the consumer offsets, unless the disk is full."""
        if member.machine.disk.room is None:
            self.checked(lambda: self.promises.flushed(member))

    # --- processes ----------------------------------------------------------------------------

    def _handing_over(self, member: Member) -> None:
        if member.ready and member.machine.disk.room is None and not self.rules.void:
            self.promises.handing_over(member)

    def keep_files(self) -> None:
        """Let no more log files or messages expire, so that all nodes reach the same state."""
        self._patches.enter_context(patch.object(age_clock, "_HOUR_MS", 3_600_000))

    def start_later(self, member: Member, span_us: tuple[int, int]) -> None:
        """Start a node after a random time from this span."""
        self.world.schedule(self.rng.randint(*span_us), member.start)

    def _on_topic(self, kind: ChangeKind, name: str, written: Written) -> None:
        self.observer.on_topic(kind, name, written)

    def _on_parcel(self, is_repeated: bool) -> None:
        self.marks[Mark.CARRIED] += 1
        self.marks[Mark.CARRIED_AGAIN] += is_repeated
        self.on_carrying(0.01)

    def elected(self) -> int:
        """Return how often the leader changed."""
        names = [name for _, name in self.rules.elections]
        return sum(1 for before, after in pairwise(names) if before != after)

    def roles(self) -> dict[NodeId, Role]:
        """Return the role of each running member."""
        return {
            m.name: m.replica.log.core.role
            for m in self.members.values()
            if m.running and m.replica is not None
        }


class Logs(logging.Handler):
    """Adds the product's warnings and errors to the event log; a logged bug ends the run."""

    def __init__(self, group: Group) -> None:
        super().__init__(logging.WARNING)
        self._group = group

    def emit(self, record: logging.LogRecord) -> None:
        """Add one line."""
        self._group.tell("log", record.getMessage())
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, Exception) and not isinstance(error, LedgerMQError | OSError):
            self._group.fail(error)
