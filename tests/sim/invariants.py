"""Invariants, checked after every event. Each has a name and costs O(1) per event or entry."""

from bisect import bisect_left
from typing import TYPE_CHECKING

from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.raft.effects import Role, RoleChanged
from ledgermq.dledger.raft.messages import InstallSnapshot, Message, PushReply, VoteReply

if TYPE_CHECKING:
    from .harness import Cluster
    from .node import SimNode
    from .store import Store


class ViolationError(AssertionError):
    """An invariant does not hold."""

    def __init__(self, name: str, what: str) -> None:
        super().__init__(f"{name}: {what}")
        self.name = name


def require(condition: bool, name: str, what: str) -> None:
    """Raise `ViolationError` for the invariant `name` unless the condition holds."""
    if not condition:
        raise ViolationError(name, what)


def agrees(store: Store, index: int, chain: int) -> bool:
    """Return whether a log has this digest at `index`.

    Entries before its base count as equal: a log may only drop committed entries.
    """
    if index > store.last_index:
        return False
    return index < store.base_index or store.chain_at(index) == chain


class Invariants:
    """Compares the states of all members of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._leaders: dict[int, NodeId] = {}
        # Digest of the log up to each committed index, and the term of the member that committed
        # it first. Invariant: both only grow; terms never decrease.
        self.committed: list[int] = []
        self._commit_terms: list[int] = []
        # (index, term) -> digest up to that entry: logs with the same entry are equal up to it.
        self._chains: dict[tuple[int, int], int] = {}
        self._checked: dict[NodeId, int] = {}
        self._hard_state: dict[NodeId, tuple[int, NodeId | None]] = {}
        # Nodes that lost their stores: the number of entries committed at that time, and the
        # digests of their durable entries, whose acknowledgements may have been counted.
        self._forgot: dict[NodeId, tuple[int, dict[int, int]]] = {}
        self._commit: dict[tuple[NodeId, int], int] = {}
        # Grants by (voter, term).
        self._votes: dict[tuple[NodeId, int], NodeId] = {}
        # False if members may get false hints of deaths: these break leases.
        self.check_leases = True
        # Nodes at which an operator has allowed a bootstrap: acks of any standing count there.
        self.bootstrapped: set[NodeId] = set()

    def has_forgotten(self, name: NodeId) -> bool:
        """Return whether a node has lost entries or votes, and was not admitted since."""
        return name in self._forgot

    # --- hooks ----------------------------------------------------------------------------------

    def on_send(self, node: SimNode, message: Message) -> None:
        """Check acknowledgements and votes that a member sends."""
        if isinstance(message, PushReply) and message.success:
            self._check_ack(node, message)
        elif isinstance(message, VoteReply) and message.granted and not message.pre:
            require(
                node.store.term == message.term and node.store.vote is not None,
                "durable_votes",
                f"{node.name} grants a vote in term {message.term} that is not on its disk",
            )

    def _check_ack(self, node: SimNode, ack: PushReply) -> None:
        require(
            ack.match <= node.store.durable,
            "durable_acks",
            f"{node.name} acks {ack.match}, durable is {node.store.durable}",
        )
        leader = self._leaders.get(ack.term)
        sender = self._cluster.nodes[leader] if leader is not None else None
        if sender is None or sender.core is None or sender.core.term != ack.term:
            return
        known = node.store.base_index <= ack.match <= sender.store.last_index
        if sender.core.role is Role.LEADER and known:
            require(
                agrees(sender.store, ack.match, node.store.chain_at(ack.match)),
                "verified_acks",
                f"{node.name} acks {ack.match} to {sender.name}, whose log differs there",
            )

    def on_truncate(self, node: SimNode, first: int) -> None:
        """Check that a member does not cut entries that it knows as committed."""
        commit = self._commit.get((node.name, node.life), node.applied)
        require(
            first > commit, "committed_stays", f"{node.name} cuts from {first}, commit is {commit}"
        )
        self._checked[node.name] = min(self._checked.get(node.name, -1), first - 1)

    def on_forget(self, node: SimNode) -> None:
        """Record what a member had stored, before its disk is wiped or damaged."""
        store = node.store
        held = {i: store.chain_at(i) for i in range(max(store.base_index, 0), store.durable + 1)}
        self._forgot[node.name] = (len(self.committed), held)
        self._hard_state.pop(node.name, None)
        self._checked.pop(node.name, None)

    def on_return(self, node: SimNode) -> None:
        """Record that a former machine is back; its log may be that of another incarnation."""
        self._checked[node.name] = node.store.last_index

    def on_snapshot_installed(self, node: SimNode, piece: InstallSnapshot, state: int) -> None:
        """Check a snapshot before it replaces the log of a member."""
        for index, chain in ((piece.base_index, piece.base_chain), (piece.snapshot_index, state)):
            require(
                index < len(self.committed) and self.committed[index] == chain,
                "snapshots_are_committed",
                f"{node.name} gets a snapshot of {index}, which is not what was committed",
            )
        self._commit[node.name, node.life] = piece.base_index
        self._checked[node.name] = piece.base_index

    def on_admitted(self, node: SimNode) -> None:
        """Check that a re-admitted member has all entries committed before it lost its store."""
        count, _ = self._forgot.pop(node.name, (0, {}))
        require(
            count == 0 or agrees(node.store, count - 1, self.committed[count - 1]),
            "admission_is_complete",
            f"{node.name} is admitted without entry {count - 1}, committed before it lost its"
            " store",
        )

    def on_role(self, node: SimNode, change: RoleChanged) -> None:
        """Check that a term has one leader, which has all entries committed before."""
        if change.role is not Role.LEADER:
            return
        known = self._leaders.setdefault(change.term, node.name)
        require(
            known == node.name,
            "one_leader_per_term",
            f"{known} and {node.name} both lead term {change.term}",
        )
        last = bisect_left(self._commit_terms, change.term) - 1
        complete = last < 0 or agrees(node.store, last, self.committed[last])
        require(
            complete,
            "leader_completeness",
            f"{node.name} leads term {change.term} without the committed entry {last}",
        )

    def on_commit(self, node: SimNode, index: int) -> None:
        """Check that a commit matches those of other members and is durable on a quorum."""
        assert node.core is not None
        start = self._commit.get((node.name, node.life), node.applied)
        start = max(start, node.store.base_index)
        require(index > start, "commit_rises", f"{node.name} commits {index} after {start}")
        for i in range(start + 1, min(index + 1, len(self.committed))):
            require(
                node.store.chain_at(i) == self.committed[i],
                "committed_never_changes",
                f"{node.name} commits another entry at {i}",
            )
        if index >= len(self.committed):
            self._check_quorum_holds(node, index)
        for i in range(len(self.committed), index + 1):
            self.committed.append(node.store.chain_at(i))
            self._commit_terms.append(node.core.term)
        self._commit[node.name, node.life] = index

    def _check_quorum_holds(self, node: SimNode, index: int) -> None:
        chain = node.store.chain_at(index)
        holders = [
            n.name
            for n in self._cluster.nodes.values()
            if n.store.durable >= index and agrees(n.store, index, chain)
        ]
        voters = {*node.group.voters}
        holders = [n for n in holders if n in voters]
        members = [n for n in holders if self._cluster.nodes[n].store.standing is Standing.MEMBER]
        # Acknowledgements sent before the disk was lost count: the node was a member then.
        gone = [n for n, (_, h) in self._forgot.items() if n in voters and h.get(index) == chain]
        counted = holders if node.name in self.bootstrapped else members
        enough = len({*counted, *gone}) > len(voters) // 2
        require(
            enough or len({*holders, *gone}) == len(voters),
            "commit_needs_quorum",
            f"{node.name} commits {index} of term {node.store.term_at(index)}, which is durable"
            f" on {holders} only, of whom {members} are members",
        )

    def after_step(self, node: SimNode) -> None:
        """Check the member that took a step."""
        core, store = node.core, node.store
        assert core is not None
        term, vote = self._hard_state.get(node.name, (0, None))
        require(store.term >= term, "term_rises", f"{node.name}: {term} -> {store.term}")
        require(
            store.term > term or vote in (None, store.vote),
            "one_vote_per_term",
            f"{node.name} voted for {vote} and {store.vote} in term {term}",
        )
        self._hard_state[node.name] = (store.term, store.vote)
        require(
            store.term == core.term,
            "persisted_term",
            f"{node.name}: core {core.term}, disk {store.term}",
        )
        require(
            store.standing is core.standing,
            "persisted_standing",
            f"{node.name}: core {core.standing}, disk {store.standing}",
        )
        if node.settled:
            require(
                core.log.last_index == store.last_index
                and core.log.last_term == store.term_at(store.last_index),
                "view_is_log",
                f"{node.name}: the core sees {core.log.last_index}, the disk {store.last_index}",
            )
        self._check_log_matching(node)
        if self.check_leases:
            self._check_lease()

    def _check_log_matching(self, node: SimNode) -> None:
        store = node.store
        # A crash may have shortened the log since the last check.
        start = min(self._checked.get(node.name, -1), store.last_index)
        start = max(start, store.base_index)
        for i in range(start + 1, store.last_index + 1):
            chain = store.chain_at(i)
            known = self._chains.setdefault((i, store.term_at(i)), chain)
            require(
                known == chain,
                "log_matching",
                f"{node.name} has another history below {i}@{store.term_at(i)}",
            )
        self._checked[node.name] = store.last_index

    def _check_lease(self) -> None:
        leaders = [
            (n.name, n.core)
            for n in self._cluster.nodes.values()
            if n.core is not None and n.core.role is Role.LEADER
        ]
        if len(leaders) < 2:
            return
        newest = max(core.term for _, core in leaders)
        now_ms = self._cluster.now_ms
        for name, core in leaders:
            require(
                core.term == newest or core.lease_until_ms <= now_ms,
                "lease_is_exclusive",
                f"{name} holds a lease in term {core.term} while term {newest} has a leader",
            )
