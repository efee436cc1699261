"""The simulated shell around a real core; it executes effects as `effects.py` requires."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from ledgermq.base.replaced_stores import StoreAt, replacement_of
from ledgermq.dledger.ids import NONE, UNBOUND, Binding, Greeting, NodeId, RaftConfig, Standing
from ledgermq.dledger.member_list import replaced_stores, standing_after_loss
from ledgermq.dledger.raft.core import RaftCore
from ledgermq.dledger.raft.effects import (
    AcceptEntries,
    AppendNoop,
    BindStores,
    Commit,
    Effect,
    Fetch,
    PersistHardState,
    ReceiveSnapshot,
    RenewGreeting,
    Role,
    RoleChanged,
    Send,
    SendPush,
    SendSnapshot,
    TransferEnded,
    TransferWanted,
)
from ledgermq.dledger.raft.events import (
    AcceptFailed,
    Appended,
    BeginMoved,
    Bootstrap,
    CannotServe,
    Durable,
    Event,
    Fetched,
    Greeted,
    GroupChanged,
    ListKnown,
    Received,
    SnapshotInstalled,
    Tick,
    TransferRequested,
)
from ledgermq.dledger.raft.log_view import LogView
from ledgermq.dledger.raft.messages import InstallSnapshot, InstallSnapshotReply, Push

from .store import ENTRY_SIZE_BYTES, Entry, Group, Store, Sync, log_runs, runs_of

if TYPE_CHECKING:
    from .harness import Cluster

STALL_MS = 300
RETRY_MS = 1000
# Number of parts in which a snapshot is sent.
SNAPSHOT_PARTS = 3


class Machine(NamedTuple):
    """The disk of a machine that does not run; the fields are those of `SimNode`."""

    store: Store
    store_id: str
    applied: int
    lists: list[tuple[int, Group]]
    bindings: list[Binding]
    stored: list[tuple[int, int]]
    knows_list: bool
    originals: tuple[str, ...] = ()


class SimNode:
    """One member: its store, and the core of its process.

    Invariant: `core` is None exactly while no process runs.
    """

    def __init__(self, cluster: Cluster, config: RaftConfig, store: Store, rng: Random) -> None:
        self.name = config.self_id
        self.config = config
        self.store = store
        self.core: RaftCore | None = None
        # Number of the process. Actions scheduled by earlier processes do nothing.
        self.life = 0
        # Effects to execute before a crash; None: no crash is planned.
        self.effects_left: int | None = None
        self.disk_held = False
        self.disk_full = False
        self.paused_since_ms: int | None = None
        # Highest index covered by a snapshot of this member; survives crashes.
        self.applied = -1
        # Lists of members on the disk, with the indexes of their entries. The first is committed.
        self.lists = [(NONE, Group(config.voters))]
        self.store_id = cluster.new_store_id()
        self.originals: tuple[str, ...] = ()
        # The stores that entries of the log bind, like `lists`.
        self.bindings = [UNBOUND]
        # The last greeting under each id that this process has got.
        self._greetings: dict[NodeId, Greeting] = {}
        # Term and index of the lists in the store, which keeps them when the log loses its end.
        self._stored: list[tuple[int, int]] = []
        # Whether the store has a list, of the log or of a leader's greeting.
        self._knows_list = False
        # Whether it has ever lost a store that was not empty.
        self.was_harmed = False
        # The nodes whose last greeting had a list from their log.
        self.listed_peers: set[NodeId] = set()
        self._cluster = cluster
        self._rng = rng
        self._syncing = False
        self._busy = False
        self._queue: deque[tuple[Event, tuple[Entry, ...]]] = deque()
        # Effects of the current step; those after a `PersistHardState` wait for the disk.
        self._owed: deque[Effect] = deque()
        self._persisting = False
        self._backlog: list[tuple[Event, tuple[Entry, ...]]] = []
        self._fetched: dict[int, tuple[Entry, ...]] = {}
        # Received parts of a snapshot.
        self._snapshot_parts: dict[int, Entry] = {}
        self._first_piece: InstallSnapshot | None = None

    # --- process --------------------------------------------------------------------------------

    @property
    def settled(self) -> bool:
        """Whether the core's view of the log must match the store at present."""
        return not self._queue and not self._persisting

    @property
    def running(self) -> bool:
        """Whether the process is alive, not paused, and not waiting for the disk."""
        return self.core is not None and self.paused_since_ms is None and not self._persisting

    def start(self) -> None:
        """Start a process with the state on the disk."""
        assert self.core is None, f"{self.name} runs already"
        self.life += 1
        store = self.store
        if store.standing is Standing.LOST:
            last = (store.term_at(store.last_index), store.last_index)
            store.save_hard_state(store.term, store.vote, standing_after_loss(last, self._stored))
        self.core = RaftCore(
            self.config,
            self._rng,
            self._cluster.now_ms,
            term=self.store.term,
            vote=self.store.vote,
            log=LogView(log_runs(self.store), self.store.base_index, self.store.base_term),
            commit=self.applied,
            standing=self.store.standing,
            store=self.store_id,
            originals=self.originals,
            can_bind=self._cluster.binds,
        )
        self._greetings.clear()
        self._report_list()
        if not self._is_followed():
            self.handle(self._group_changed())

    def crash(self, kept: int) -> None:
        """Kill the process; only `kept` unsynced entries survive."""
        self.core = None
        self.effects_left = None
        self.paused_since_ms = None
        self._syncing = self._busy = self._persisting = False
        self._queue.clear()
        self._owed.clear()
        self._backlog.clear()
        self._fetched.clear()
        self._first_piece = None
        self.store.crash(kept)
        self._follow_lists()

    def wipe(self) -> None:
        """Replace the disk by an empty one while no process runs."""
        assert self.core is None, f"{self.name} runs"
        self._cluster.invariants.on_forget(self)
        self.was_harmed |= self.store.standing is not Standing.EMPTY
        self.store.wipe()
        self.lists = [(NONE, Group(self.config.voters))]
        self._stored, self._knows_list = [], False
        self.store_id, self.bindings = self._cluster.new_store_id(), [UNBOUND]
        self.applied, self.originals = -1, ()

    def move(self) -> None:
        """Replace the store by a copy while no process runs."""
        self.lose_tail(self.store.last_index + 1)
        self.originals = (self.store_id, *self.originals)
        self.store_id = self._cluster.new_store_id()

    def copy(self) -> Machine:
        """Return a copy of the disk."""
        lists = self.lists, self.bindings, self._stored, self._knows_list, self.originals
        return deepcopy(Machine(self.store, self.store_id, self.applied, *lists))

    def swap(self, other: Machine) -> Machine:
        """Give id and address to another machine while no process runs; return the present one."""
        assert self.core is None, f"{self.name} runs"
        present = self.copy()
        self._cluster.invariants.on_forget(self)
        self.store, self.store_id, self.applied, *lists = deepcopy(other)
        self.lists, self.bindings, self._stored, self._knows_list, self.originals = lists
        self._cluster.invariants.on_return(self)
        return present

    def restore(self, backup: Machine, voters: tuple[NodeId, ...]) -> None:
        """Do what `restoreStore` does, with these voters in the configuration."""
        self.swap(backup._replace(store_id=self._cluster.new_store_id(), applied=-1, originals=()))
        self.store.save_hard_state(self.store.term, None, Standing.LOST)
        self.configure(voters)

    def damage(self, first: int) -> None:
        """Damage the entries from `first` on while no process runs."""
        assert self.core is None, f"{self.name} runs"
        self._cluster.invariants.on_forget(self)
        self.was_harmed = True
        self.store.damage(first)
        self._follow_lists()
        self.applied = min(self.applied, first - 1)

    def lose_tail(self, first: int) -> None:
        """Lose the entries from `first` on, as in a loss of power without fsync."""
        standing = self.store.standing
        self.damage(first)
        after = standing if standing.may_lack_everything else Standing.LOST
        self.store.save_hard_state(self.store.term, self.store.vote, after)

    def configure(self, voters: tuple[NodeId, ...]) -> None:
        """Write other members into the configuration; a log with a list ignores them."""
        self.config = replace(self.config, voters=voters)
        if self.lists[0][0] == NONE:
            self.lists[0] = (NONE, Group(voters))
            if self.core is not None and self.core.group != self.group:
                self._cluster.crash(self.name)
                self._cluster.start(self.name)

    def bootstrap(self) -> None:
        """Allow a bootstrap; a node without a vote takes its members from its configuration."""
        if self.name not in self.group.voters:
            self.lists.append((self.store.last_index, Group(self.config.voters)))
            self.handle(self._group_changed())
        self.handle(Bootstrap())

    def greet(self, peer: NodeId, greeting: Greeting | None) -> None:
        """Report a greeting, if it is news."""
        if greeting is not None and self._greetings.get(peer) != greeting:
            self._greetings[peer] = greeting
            self.handle(Greeted(peer, greeting))

    def store_of(self, peer: NodeId) -> str:
        """Return the store that has last greeted under an id."""
        return self._greetings.get(peer, Greeting()).store

    def pause(self) -> None:
        """Pause the process; arriving events wait."""
        if self.running:
            self.paused_since_ms = self._cluster.now_ms

    def resume(self) -> None:
        """Continue a paused process: handle the waiting events first, then the deadlines."""
        if self.core is None or self.paused_since_ms is None:
            return
        stalled = self._cluster.now_ms - self.paused_since_ms > STALL_MS
        self.paused_since_ms = None
        backlog, self._backlog = self._backlog, []
        for event, entries in backlog:
            self.handle(event, entries)
        self.handle(Tick(stalled=stalled))

    def next_tick_ms(self) -> int | None:
        """Return the time of the core's next tick, or None if it cannot run now."""
        if self.core is None or self.paused_since_ms is not None or self._busy:
            return None
        return self.core.deadline_ms

    # --- work -----------------------------------------------------------------------------------

    def propose(self, count: int) -> int:
        """Append entries as the real shell does; return how many were accepted."""
        core = self.core
        if not self.running or core is None or core.role is not Role.LEADER or core.transferring:
            return 0
        if self.disk_full:
            self.handle(CannotServe())
            return 0
        entries = tuple(self._cluster.new_entry(core.term) for _ in range(count))
        self.store.append(entries)
        token = 0
        if self._cluster.conditions.pushes_without_fetch:
            token = -1 - self.store.last_index
            self._fetched[token] = entries
        self.handle(Appended(count, token, count * ENTRY_SIZE_BYTES))
        self._sync()
        return count

    # --- members --------------------------------------------------------------------------------

    @property
    def group(self) -> Group:
        """The newest list in the log."""
        return self.lists[-1][1]

    def change_group(self, group: Group) -> None:
        """Leader: append a list of members."""
        self._append_list(group, {})

    def _bind(self, effect: BindStores) -> None:
        core, known = self.core, self.bindings[-1].stores
        leads = core is not None and core.role is Role.LEADER and core.term == effect.term
        if not leads or self.disk_full:
            return
        running = {peer: self.store_of(peer) for peer in self._greetings if core.bootstraps}
        replaced = replaced_stores(known, {**known, **effect.stores, **running}, gives_up=False)
        if replaced or not effect.stores.items() <= known.items():
            at = core.term, self.store.last_index + 1
            self._cluster.replaced += [StoreAt(store, *at) for store in replaced]
            self._append_list(self.group if self.lists[-1][0] != NONE else None, effect.stores)

    def reports_as_replaced(self, other: Machine) -> bool:
        """Return whether this process would fence a machine that greets it."""
        if self.core is None:
            return False
        committed = [
            found
            for found in self._cluster.replaced
            if found.log_index <= self.core.commit and self.core.log.holds(found[2], found.term)
        ]
        own = StoreAt(other.store_id, other.bindings[-1].term, other.bindings[-1].index)
        return replacement_of(own, committed) is not None

    def _append_list(self, group: Group | None, stores: Mapping[NodeId, str]) -> None:
        assert self.core is not None
        entry = replace(self._cluster.new_entry(self.core.term), group=group)
        if self._cluster.binds:
            voters, learners = group or self.group
            bound = {**self.bindings[-1].stores, **stores}
            kept = {name: bound[name] for name in (*voters, *learners) if name in bound}
            entry = replace(entry, binding=Binding(entry.term, self.store.last_index + 1, kept))
        self._append([entry])
        self.handle(Appended(1, group=self._group_changed()))
        self._sync()

    def _append(self, entries: Sequence[Entry]) -> None:
        for index, entry in enumerate(entries, self.store.last_index + 1):
            if entry.binding.index > self.bindings[-1].index:
                self.bindings.append(entry.binding)
            if entry.group is not None:
                self._stored = [*(at for at in self._stored if at[1] < index), (entry.term, index)]
                self._store_list()
                if index > self.lists[-1][0]:
                    self.lists.append((index, entry.group))
        self.store.append(entries)

    def _store_leaders_list(self, leader: NodeId) -> None:
        if self.store.standing is Standing.EMPTY and leader in self.listed_peers:
            self._store_list()

    def _store_list(self) -> None:
        if not self._knows_list:
            self._knows_list = True
            self._report_list()

    def _report_list(self) -> None:
        if self._knows_list and self.store.standing is Standing.EMPTY:
            self.handle(ListKnown())

    def _follow_lists(self) -> None:
        """Drop the lists that were cut off; have the core count with the newest one."""
        while len(self.lists) > 1 and self.lists[-1][0] > self.store.last_index:
            self.lists.pop()
        while len(self.bindings) > 1 and self.bindings[-1].index > self.store.last_index:
            self.bindings.pop()
        if self._queue and isinstance(self._queue[0][0], GroupChanged):
            self._queue.popleft()  # from before the last cut
        if self.core is not None and not self._is_followed():
            self._queue.appendleft((self._group_changed(), ()))

    def _is_followed(self) -> bool:
        assert self.core is not None
        listed = self.core._s.config.list_index, self.core.group
        return listed == self.lists[-1] and self.core._s.binding == self._group_changed().binding

    def _group_changed(self) -> GroupChanged:
        index, group = self.lists[-1]
        binding = self.bindings[-1]
        stores = {n: s for n, s in binding.stores.items() if n in (*group.voters, *group.learners)}
        return GroupChanged(*group, index, replace(binding, stores=stores))

    def compact(self, index: int) -> None:
        """Remove the entries before `index`, which must all be applied."""
        if self.running and index > self.store.base_index + 1:
            self.store.move_begin(index)
            self.handle(BeginMoved(index))

    def handle(self, event: Event, entries: tuple[Entry, ...] = ()) -> None:
        """Pass an event to the core and execute its effects; events are handled one by one."""
        if self.core is None:
            return
        if self.paused_since_ms is not None:
            self._backlog.append((event, entries))
            return
        self._queue.append((event, entries))
        if not self._busy:
            self._work()

    def _work(self) -> None:
        """Handle waiting events until a step must wait for the disk."""
        self._busy = True
        while self._queue and not self._persisting and self.core is not None:
            event, entries = self._queue.popleft()
            self._cluster.record(self.name, event)
            self._owed.extend(self.core.step(self._cluster.now_ms, event))
            self._carry_out(event, entries)
        self._busy = self._persisting

    def _carry_out(self, event: Event, entries: tuple[Entry, ...]) -> None:
        persist_ms = self._cluster.conditions.persist_ms
        while self._owed:
            if self.effects_left is not None:
                if self.effects_left == 0:
                    self._cluster.crash(self.name)
                    return
                self.effects_left -= 1
            effect = self._owed.popleft()
            self._cluster.record(self.name, effect)
            self._run(effect, event, entries)
            if isinstance(effect, PersistHardState) and persist_ms[1]:
                self._persisting = True
                self._later(persist_ms, lambda: self._go_on(event, entries))
                return
        self._cluster.after_step(self)

    def _go_on(self, event: Event, entries: tuple[Entry, ...]) -> None:
        """Execute the rest of a step once term and vote are on the disk."""
        if self.paused_since_ms is not None:
            self._later((1, 1), lambda: self._go_on(event, entries))
            return
        self._persisting = False
        self._carry_out(event, entries)
        if not self._persisting:
            self._work()

    def _run(self, effect: Effect, event: Event, entries: tuple[Entry, ...]) -> None:
        cluster = self._cluster
        match effect:
            case PersistHardState():
                self._persist(effect)
            case Send():
                cluster.invariants.on_send(self, effect.message)
                cluster.network.send(self.name, effect.peer, effect.message, cluster.now_ms)
            case Fetch():
                self._later(cluster.conditions.fetch_ms, lambda: self._fetch(effect))
            case SendPush():
                self._push(effect)
            case AcceptEntries():
                self._accept(effect, event, entries)
            case AppendNoop():
                self._append_noop(effect)
            case Commit():
                cluster.invariants.on_commit(self, effect.index)
            case RoleChanged():
                cluster.invariants.on_role(self, effect)
            case SendSnapshot() | ReceiveSnapshot():
                self._run_snapshot(effect, entries)
            case _:
                self._run_rare(effect)

    def _run_rare(self, effect: Effect) -> None:
        if isinstance(effect, TransferWanted):
            self.handle(TransferRequested(effect.target))
        elif isinstance(effect, BindStores):
            self._bind(effect)
        else:
            # Each packet has its sender's present greeting.
            assert isinstance(effect, TransferEnded | RenewGreeting)

    def _push(self, effect: SendPush) -> None:
        body = self._fetched[effect.token] if effect.token else ()
        now_ms = self._cluster.now_ms
        self._cluster.network.push(self.name, effect.peer, effect.push, body, now_ms)

    def _persist(self, effect: PersistHardState) -> None:
        admitted = effect.standing is Standing.MEMBER is not self.store.standing
        self.store.save_hard_state(effect.term, effect.vote, effect.standing)
        if admitted:
            self._cluster.invariants.on_admitted(self)

    def _accept(self, effect: AcceptEntries, event: Event, entries: tuple[Entry, ...]) -> None:
        assert isinstance(event, Received)
        assert isinstance(event.message, Push)
        if effect.truncate_from is not None:
            self._cluster.invariants.on_truncate(self, effect.truncate_from)
            self.store.truncate(effect.truncate_from)
            self._follow_lists()
        assert effect.first == self.store.last_index + 1, f"{self.name}: a gap in the log"
        if self.disk_full:
            self._queue.appendleft((AcceptFailed(effect.first), ()))
            self._cluster.network.hang_up_later(event.message.sender, self.name)
            return
        self._store_leaders_list(event.message.sender)
        self._append(entries[effect.first - event.message.prev_index - 1 :])
        self._follow_lists()
        self._sync()

    def _append_noop(self, effect: AppendNoop) -> None:
        core = self.core
        if core is None or core.role is not Role.LEADER or core.term != effect.term:
            return
        if self.disk_full or not self.running:
            self.handle(CannotServe())
            self._later((RETRY_MS, RETRY_MS), lambda: self._append_noop(effect))
            return
        self.store.append([self._cluster.new_entry(effect.term)])
        self.handle(Appended(1))
        self._sync()

    def _fetch(self, effect: Fetch) -> None:
        if effect.first <= self.store.base_index:
            return  # removed meanwhile; the core was informed
        entries = self.store.read(effect.first, effect.max_bytes)
        entries = entries[: effect.last - effect.first + 1]
        if entries:
            self._fetched[effect.token] = entries
            size = len(entries) * ENTRY_SIZE_BYTES
            self.handle(Fetched(effect.peer, effect.token, runs_of(entries), size))

    # --- snapshots ------------------------------------------------------------------------------

    def _run_snapshot(
        self, effect: SendSnapshot | ReceiveSnapshot, entries: tuple[Entry, ...]
    ) -> None:
        if isinstance(effect, SendSnapshot):
            self._send_snapshot(effect)
        else:
            self._take_snapshot(effect.message, entries)

    def _send_snapshot(self, effect: SendSnapshot) -> None:
        """Send a snapshot; it consists of the digest of the log, sent as an entry."""
        core, store, network = self.core, self.store, self._cluster.network
        assert core is not None
        # Not before its own snapshot, whose list of members is the oldest that it has.
        index = max(min(core.commit, store.durable), store.base_index, self.lists[0][0])
        index = max(index, self.bindings[0].index)
        binding = [found for found in self.bindings if found.index <= index][-1]
        at, group = [found for found in self.lists if found[0] <= index][-1]
        body = (Entry(store.term_at(index), store.chain_at(index), group, at, binding),)
        base = (store.base_index, store.base_term, 0, store.base_chain)
        for part in range(SNAPSHOT_PARTS):
            place = (index, body[0].term, SNAPSHOT_PARTS, part)
            message = InstallSnapshot(self.name, core.term, effect.session, *base, *place)
            network.push(self.name, effect.peer, message, body, self._cluster.now_ms)

    def _take_snapshot(self, m: InstallSnapshot, body: tuple[Entry, ...]) -> None:
        key = (m.term, m.session, m.base_index, m.snapshot_index)
        piece = self._first_piece
        if piece is None or key != (
            piece.term,
            piece.session,
            piece.base_index,
            piece.snapshot_index,
        ):
            self._first_piece, self._snapshot_parts = m, {}
        self._snapshot_parts[m.offset] = body[0]
        received = len(self._snapshot_parts)
        reply = InstallSnapshotReply(self.name, m.term, m.session, received)
        self._cluster.network.send(self.name, m.sender, reply, self._cluster.now_ms)
        if received == m.total_bytes:
            # The snapshot is synced in a thread.
            self._later(self._cluster.conditions.sync_ms, lambda: self._install(m, body[0]))

    def _install(self, m: InstallSnapshot, state: Entry) -> None:
        assert self.core is not None
        if not self.running or self.disk_held:
            self._later((1, 1), lambda: self._install(m, state))
            return
        self._store_leaders_list(m.sender)
        if self.core is not None and self.core.wants_snapshot(m):
            self._cluster.invariants.on_snapshot_installed(self, m, state.value)
            self.store.reset(m.base_index, m.base_term, m.base_chain)
            assert state.group is not None
            listed = state.group if state.group_index != NONE else Group(self.config.voters)
            self.lists, self.bindings = [(state.group_index, listed)], [state.binding]
            self._follow_lists()
            self.applied = m.base_index
            self.handle(SnapshotInstalled(m.session, m.base_index, m.base_term))

    # --- disk -----------------------------------------------------------------------------------

    def hold_disk(self, *, held: bool) -> None:
        """Hold back syncs, or continue them; while held, nothing becomes durable."""
        self.disk_held = held
        self._sync()

    def _sync(self) -> None:
        """Start a sync unless one runs; entries written meanwhile are part of the next one."""
        if self._syncing or self.disk_held or self.store.durable == self.store.last_index:
            return
        self._syncing = True
        sync = self.store.begin_sync()
        self._later(self._cluster.conditions.sync_ms, lambda: self._synced(sync))

    def _synced(self, sync: Sync) -> None:
        self._syncing = False
        if self.store.end_sync(sync):
            self.handle(Durable(sync.index))
        self._sync()

    def _later(self, span: tuple[int, int], action: Callable[[], None]) -> None:
        """Do it after a time in this span, unless the process ends."""
        life = self.life

        def run() -> None:
            if self.life == life and self.core is not None:
                action()

        self._cluster.schedule(self._cluster.network.pick(span), run)


def names(count: int) -> tuple[NodeId, ...]:
    """Return the ids n0, n1, …"""
    return tuple(NodeId(f"n{i}") for i in range(count))
