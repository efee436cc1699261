"""A cluster of real Raft cores on simulated time, network and disks, in one thread.

Nothing here reads a clock or the global random generator, so a seed always gives the same run.
Scenarios execute commands one by one; in random runs `Nemesis` injects the faults.
"""

import heapq
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from ledgermq.base.replaced_stores import StoreAt
from ledgermq.dledger.ids import NONE, Greeting, NodeId, RaftConfig, Standing
from ledgermq.dledger.member_list import is_no_majority
from ledgermq.dledger.raft.effects import Effect, Role
from ledgermq.dledger.raft.events import Event, LinkDown, LinkUp, PeerDied, Received, Tick

from .describe import Lost, describe
from .invariants import Invariants
from .network import Conditions, Network, Packet
from .node import Machine, SimNode, names
from .store import Entry, Group, SimStore, Store

HISTORY = 60
# All packets have arrived or are lost this long after the last process ended.
_DRAIN_MS = 5000
Record = tuple[int, NodeId, "Event | Effect | Lost"]


class Cluster:
    """Members, links and a clock.

    Args:
        size: number of members, n0, n1, ….
        rng: random source for network, disks and jitter.
        conditions: delays and losses of network and disks.
        jitter: returns the random source of one member's core; by default drawn from `rng`.
        make_store: creates a member's disk.
        binds: stores have ids, and leaders bind them, as in a broker.
        config: fields of `RaftConfig` that differ from the default.
    """

    def __init__(
        self,
        size: int,
        rng: Random,
        conditions: Conditions | None = None,
        *,
        jitter: Callable[[int], Random] | None = None,
        make_store: Callable[[NodeId], Store] = lambda _: SimStore(),
        binds: bool = False,
        **config: Any,
    ) -> None:
        self.binds = binds
        self._store_count = 0
        # The stores that any list has replaced, committed or not.
        self.replaced: list[StoreAt] = []
        self.now_ms = 0
        # Core steps so far.
        self.steps = 0
        self.conditions = conditions or Conditions()
        self.history: deque[Record] = deque(maxlen=HISTORY)
        self.on_record: Callable[[Record], None] = self.history.append
        self.invariants = Invariants(self)
        self.network = Network(self, self.conditions, rng)
        # Chance that a member saves a snapshot after a step; its next process starts from there.
        self.snapshot_chance = 0.0
        self._rng = rng
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._event_count = 0
        self._entry_count = 0
        voters = names(size)
        base = RaftConfig(voters[0], voters)
        self._jitter = jitter or (lambda _: Random(rng.getrandbits(64)))
        self.nodes = {
            name: SimNode(
                self, replace(base, self_id=name, **config), make_store(name), self._jitter(rank)
            )
            for rank, name in enumerate(voters)
        }

    # --- time -----------------------------------------------------------------------------------

    def schedule(self, delay_ms: int, action: Callable[[], None]) -> None:
        """Run `action` after `delay_ms`; actions of one moment run in the order given."""
        self._event_count += 1
        heapq.heappush(self._events, (self.now_ms + delay_ms, self._event_count, action))

    def run_due(self) -> None:
        """Run the actions due by now, but no deadlines."""
        while self._events and self._events[0][0] <= self.now_ms:
            heapq.heappop(self._events)[2]()

    def run_one(self, end_ms: int) -> bool:
        """Run the next action or deadline up to `end_ms`; return False if there is none."""
        at_ms = self._events[0][0] if self._events else end_ms + 1
        tick_ms, node = self._next_deadline()
        if node is not None and tick_ms < at_ms and tick_ms <= end_ms:
            self.now_ms = max(self.now_ms, tick_ms)
            node.handle(Tick())
            later = node.next_tick_ms()
            assert later is None or later > self.now_ms, f"{node.name} wants ticks without end"
            return True
        if at_ms > end_ms:
            return False
        self.now_ms = max(self.now_ms, at_ms)
        heapq.heappop(self._events)[2]()
        return True

    def run(self, duration_ms: int) -> None:
        """Advance simulated time."""
        end_ms = self.now_ms + duration_ms
        while self.run_one(end_ms):
            pass
        self.now_ms = end_ms

    def run_until(self, predicate: Callable[[], bool], limit_ms: int) -> bool:
        """Advance time until the predicate is true; return False after the limit."""
        end_ms = self.now_ms + limit_ms
        while not predicate():
            if not self.run_one(end_ms):
                self.now_ms = end_ms
                return predicate()
        return True

    def _next_deadline(self) -> tuple[int, SimNode | None]:
        due: tuple[int, SimNode | None] = (0, None)
        for node in self.nodes.values():
            at_ms = node.next_tick_ms()
            if at_ms is not None and (due[1] is None or at_ms < due[0]):
                due = (at_ms, node)
        return due

    # --- members --------------------------------------------------------------------------------

    def change_members(self, size: int) -> None:
        """Stop all nodes and configure the first `size` members; start none of them.

        New members have empty stores. Surplus members are removed, the last ones first.
        """
        for name in self.nodes:
            self.crash(name)
        self.run(_DRAIN_MS)
        voters = names(size)
        for name in self.nodes.keys() - set(voters):
            del self.nodes[name]
        for name in voters:
            known = self.nodes.get(name)
            if known is not None:
                known.config = replace(known.config, voters=voters)
                known.lists = [(NONE, Group(voters))]
                continue
            self.add_node(name, voters)

    def add_node(self, name: NodeId, voters: tuple[NodeId, ...]) -> None:
        """Add a node with an empty store, not started, whose configuration has these voters."""
        config = replace(next(iter(self.nodes.values())).config, self_id=name, voters=voters)
        store = SimStore(Standing.EMPTY)
        node = self.nodes[name] = SimNode(self, config, store, self._jitter(len(self.nodes)))
        # It may be admitted only once it has everything committed before this moment.
        self.invariants.on_forget(node)

    def new_store_id(self) -> str:
        """Return an id that no store has had; "" in a cluster without store ids."""
        self._store_count += 1
        return f"s{self._store_count}" if self.binds else ""

    def restore(self, backup: Machine, voters: tuple[NodeId, ...]) -> None:
        """Stop all nodes, and give these the backup; the history starts again there."""
        for name in self.nodes:
            self.crash(name)
        self.invariants = Invariants(self)
        for name, node in self.nodes.items():
            if name in voters:
                node.restore(backup, voters)
            else:
                self.invariants.on_return(node)

    def lengthen_files(self, voters: tuple[NodeId, ...]) -> None:
        """Do what `addPeer` demands; a node keeps the dLegerPeers of its first day if it may."""
        for node in map(self.nodes.__getitem__, voters):
            if is_no_majority(len(node.config.voters), len(voters)):
                node.configure(tuple(sorted(voters)))

    def start(self, name: NodeId) -> None:
        """Start a process and the connections from and to it."""
        self.nodes[name].start()
        for peer in sorted(self.nodes.keys() - {name}):
            self.network.connect_later(name, peer)
            self.network.connect_later(peer, name)

    def start_all(self) -> None:
        """Start all members that do not run."""
        for name, node in self.nodes.items():
            if node.core is None:
                self.start(name)

    def crash(self, name: NodeId, kept: int | None = None, hint_chance: float = 0.7) -> None:
        """Kill a process and its connections; peers may get a hint that it died.

        Args:
            name: the member.
            kept: number of unsynced entries that survive; by default random.
            hint_chance: chance for each peer to get the hint.
        """
        node = self.nodes[name]
        if node.core is None:
            return
        loose = node.store.last_index - node.store.durable
        node.crash(self._rng.randint(0, loose) if kept is None else kept)
        self.network.forget(name)
        for peer in sorted(self.nodes.keys() - {name}):
            self.network.break_connection(peer, name)
            told = self._rng.random() < hint_chance
            if told and not self.blocked(peer, name):
                delay_ms = self.network.pick(self.conditions.latency_ms)
                self.schedule(delay_ms, partial(self._hint, peer, name))

    def _hint(self, peer: NodeId, dead: NodeId) -> None:
        self.nodes[peer].handle(PeerDied(dead))

    def blocked(self, a: NodeId, b: NodeId) -> bool:
        """Return whether either direction is cut."""
        return bool({(a, b), (b, a)} & self.network.cuts)

    def leader(self) -> SimNode | None:
        """Return the running leader of the highest term."""
        leading = [
            n for n in self.nodes.values() if n.core is not None and n.core.role is Role.LEADER
        ]
        return max(leading, key=lambda n: n.core.term if n.core else 0, default=None)

    def bootstrap(self, name: NodeId) -> None:
        """Let the group continue with the log of a running node, as `--bootstrap` does."""
        self.invariants.bootstrapped.add(name)
        self.nodes[name].bootstrap()

    def bootstrap_if_asked(self) -> None:
        """If a node asks for it, allow a bootstrap; all but the longest log would refuse it."""
        running = [node for node in self.nodes.values() if node.core is not None]
        if any(node.core.needs_operator for node in running):
            ends = {n: (n.store.term_at(n.store.last_index), n.store.last_index) for n in running}
            self.bootstrap(max(running, key=lambda n: (ends[n], n.core.needs_operator)).name)

    def barred_for_ms(self) -> int:
        """Return how long a member with a full disk will still not stand for election."""
        cores = [n.core for n in self.nodes.values() if n.core is not None]
        return max([0, *(c._s.barred_until_ms - self.now_ms for c in cores)])

    def ready_leader(self) -> SimNode | None:
        """Return the leader if it has committed an entry of its own term."""
        node = self.leader()
        if node is None or node.core is None or node.core.commit < node.core.term_first_index:
            return None
        return node

    def converged(self) -> bool:
        """Return whether all voters run, are members, and have committed and synced one log."""
        leader = self.leader()
        voters = [
            self.nodes[v] for v in (leader.group.voters if leader is not None else self.nodes)
        ]
        ends = {
            (n.core.commit, n.store.durable, n.store.last_index, n.store.chain_at(n.core.commit))
            for n in voters
            if n.core is not None
        }
        alive = all(n.core is not None for n in voters)
        members = all(n.store.standing is Standing.MEMBER for n in voters)
        return alive and members and len(ends) == 1 and len({*next(iter(ends))[:3]}) == 1

    def new_entry(self, term: int) -> Entry:
        """Create an entry with a unique value."""
        self._entry_count += 1
        return Entry(term, self._entry_count)

    # --- what network and members call ----------------------------------------------------------

    def after_step(self, node: SimNode) -> None:
        """Check the invariants after a step of a member."""
        self.steps += 1
        self.invariants.after_step(node)
        core = node.core
        if core is not None and self.snapshot_chance > self._rng.random():
            node.applied = max(node.applied, min(core.commit, node.store.durable))

    def deliver(self, packet: Packet) -> None:
        """Deliver a packet; as in `peers.py`, nodes without a list need the same dLegerPeers."""
        source, target = self.nodes[packet.source], self.nodes[packet.target]
        is_unlisted = source.lists[-1][0] == target.lists[-1][0] == NONE
        if is_unlisted and {*source.config.voters} != {*target.config.voters}:
            self.lost(packet)
        elif packet.greeting and packet.greeting.store != target.store_of(packet.source):
            self.lost(packet)  # a node has connections to one store under each id
        else:
            target.greet(packet.source, packet.greeting)
            target.handle(Received(packet.message), packet.entries)

    def lost(self, packet: Packet) -> None:
        """Record a lost packet."""
        self.record(packet.target, Lost(packet.message))

    def life_of(self, node: NodeId) -> int:
        """Return the number of the member's latest process."""
        return self.nodes[node].life

    def greeting_of(self, node: NodeId) -> Greeting | None:
        """Return what the member says about itself; None without store ids."""
        core = self.nodes[node].core
        return core.greeting if self.binds and core is not None else None

    def alive(self, node: NodeId) -> bool:
        """Return whether the member runs."""
        return self.nodes[node].core is not None

    def link_changed(self, source: NodeId, target: NodeId, *, up: bool) -> None:
        """Report the state of a push connection to its owner."""
        if up:
            # Every store may connect, so nothing here depends on `RaftCore.judge`.
            self.nodes[target].greet(source, self.greeting_of(source))
            self.nodes[source].greet(target, self.greeting_of(target))
            listed = self.nodes[target].listed_peers
            (listed.discard if self.nodes[source].lists[-1][0] == NONE else listed.add)(source)
        self.nodes[source].handle(LinkUp(target) if up else LinkDown(target))
        if not up and self.alive(source) and self.alive(target):
            self.network.connect_later(source, target)

    def record(self, name: NodeId, thing: Event | Effect | Lost) -> None:
        """Record an event for the scenario's text or the failure report."""
        self.on_record((self.now_ms, name, thing))

    def story(self) -> str:
        """Describe the latest events."""
        lines = ((at, name, describe(name, thing)) for at, name, thing in self.history)
        return "\n".join(f"{at:>7} ms  {line}" for at, name, line in lines if line)
