"""Rules for logs, votes and commits, checked after every step of every member.

Each rule has a name; each check costs O(1) per step or per entry.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from ledgermq.dledger.ids import NONE, NodeId, Standing
from ledgermq.dledger.raft.effects import Role, RoleChanged
from ledgermq.dledger.raft.messages import Message, PushReply, VoteReply
from ledgermq.dledger.store import entry
from tests.sim.invariants import ViolationError

from .knowledge import HeldLog, Witness, Written
from .truth import Truth

if TYPE_CHECKING:
    from ledgermq.dledger.raft.core import RaftCore

# (name of a member, entry) -> whether the entry is on its simulated disk.
OnDisk = Callable[[NodeId, Written], bool]


class Rules:
    """Compares the states of all members.

    Attributes:
        leaders: term -> its leader.
        elections: (term, leader) in the order of the elections.
    """

    def __init__(self, witnesses: Iterable[Witness], truth: Truth, on_disk: OnDisk) -> None:
        self.witnesses = {w.name: w for w in witnesses}
        self.truth = truth
        self.leaders: dict[int, NodeId] = {}
        self.elections: list[tuple[int, NodeId]] = []
        # A majority lost power under ASYNC_FLUSH: the log of the next leader counts as committed.
        self.void = False
        # Some members run a release that tears appends.
        # Term and record of the entries that are not the last of their append.
        self._continued: set[tuple[int, bytes]] = set()
        self._on_disk = on_disk
        self._written: dict[tuple[int, int], Written] = {}
        # Grants by (voter, life of its store, term).
        self._votes: dict[tuple[NodeId, int, int], NodeId] = {}

    # --- the log ------------------------------------------------------------------------------

    def staged(self, term: int, records: Sequence[bytes]) -> None:
        """Record an append of a leader, whatever the headers of its entries will say."""
        self._continued.update((term, record) for record in records[:-1])

    def is_open(self, written: Written) -> bool:
        """Return whether a log that ends with this entry has a torn append."""
        return written.rest > 0 or (written.term, written.record) in self._continued

    def wrote(self, w: Witness, data: bytes) -> None:
        """Record entries that a member wrote to its log, synced or not."""
        held = w.held
        for at, header in entry.walk(data):
            index = header.log_index
            if index != held.end + 1:
                raise ViolationError(
                    "log_is_contiguous", f"{w.name} writes {index} behind {held.end}"
                )
            held.entries.append(self._intern(w, header, data, at))

    def _intern(self, w: Witness, header: entry.EntryHeader, data: bytes, at: int) -> Written:
        """Check log matching: index and term identify an entry and all entries before it."""
        key = (header.log_index, header.term)
        known = self._written.get(key)
        if known is None:
            known = self._written[key] = Written(header, data[at : at + header.size])
        elif known.chain != header.chain_crc or known.pos != header.pos:
            raise ViolationError(
                "log_matching",
                f"{w.name} has another entry, or another history, at {key[0]}@{key[1]}",
            )
        return known

    def cut(self, w: Witness, first: int) -> None:
        """Check a member that removes the entries from `first` on."""
        if first <= w.commit:
            raise ViolationError(
                "committed_stays", f"{w.name} cuts from {first}, its commit is {w.commit}"
            )
        for written in w.held.cut(first):
            if self._is_committed(written):
                raise ViolationError(
                    "committed_stays",
                    f"{w.name} cuts {written.index}@{written.term}, which is committed",
                )
        w.claim, w.counted = min(w.claim, first - 1), min(w.counted, first - 1)

    def _is_committed(self, written: Written) -> bool:
        entries = self.truth.entries
        return not self.void and written.index < len(entries) and entries[written.index] is written

    def empties(self, w: Witness, base: int) -> None:
        """Check a member before a snapshot replaces its log, which will begin at `base`."""
        for index in range(base, w.held.end + 1):
            written = w.held.at(index)
            if written is not None and self._is_committed(written) and w.claim >= index:
                raise ViolationError(
                    "committed_stays", f"{w.name} empties its log at {base}, it holds {index}"
                )
        if base - 1 > self.truth.end:
            raise ViolationError("snapshot_is_committed", f"{w.name} begins at {base}")
        w.emptying = base

    def emptied(self, w: Witness) -> None:
        """Record that the log was replaced and its new begin is synced."""
        if w.emptying is not None:
            w.held = HeldLog(w.emptying)
            w.claim = w.emptying - 1
            w.emptying = None

    def durable(self, w: Witness, index: int) -> None:
        """Check a member that reports its log as durable up to `index`."""
        index = min(index, w.held.end)
        if index <= w.claim:
            return
        w.claim = index
        written = w.held.at(index)
        if written is not None and not self._on_disk(w.name, written):
            raise ViolationError(
                "durable_is_on_disk", f"{w.name} calls {index} durable, its disk does not have it"
            )

    def recovered(self, w: Witness, begin: int, end: int, chain: int, *, excused: bool) -> None:
        """Check after a start that all entries reported as durable are still there.

        `excused`: the simulation damaged the store, and the node knows that entries are missing.
        """
        if end < w.counted and not excused:
            raise ViolationError(
                "counted_stays", f"{w.name} comes back with {end}, a commit counted {w.counted}"
            )
        w.counted = min(w.counted, end)
        if end < w.claim and not excused:
            raise ViolationError(
                "durable_stays", f"{w.name} comes back with {end}, {w.claim} was durable"
            )
        if end < w.claim:
            before = HeldLog(w.held.base)
            before.entries = list(w.held.entries)
            w.lost_log = (before, w.claim)
        w.held.cut(end + 1)
        if excused and not w.held.base <= begin <= w.held.end + 1:
            # The damaged snapshot had the begin of the log. Either the node has emptied the log, or
            # it got a leader's snapshot and was killed before it removed the old files.
            w.held = HeldLog(begin)
        last = w.held.at(end)
        if last is not None and last.chain != chain:
            raise ViolationError("durable_stays", f"{w.name} comes back with another entry {end}")
        # Recovery has synced all entries.
        w.claim = end

    # --- votes and terms ----------------------------------------------------------------------

    def persisted(self, w: Witness, term: int, vote: NodeId | None, standing: Standing) -> None:
        """Check term and vote that a member has synced."""
        known_term, known_vote = w.hard_state
        if term < known_term:
            raise ViolationError("term_rises", f"{w.name}: {known_term} -> {term}")
        if term == known_term and known_vote not in (None, vote):
            raise ViolationError(
                "one_vote_per_term", f"{w.name} voted for {known_vote} and {vote} in term {term}"
            )
        w.hard_state = (term, vote)
        w.standing = standing
        if standing is Standing.MEMBER:
            w.lost_log = None

    def sent(self, w: Witness, peer: NodeId, message: Message) -> None:
        """Check a message that a member sends."""
        if message.term > w.hard_state[0]:
            raise ViolationError(
                "persisted_term",
                f"{w.name} speaks in term {message.term}, its disk knows {w.hard_state[0]}",
            )
        kind = type(message)
        if kind is PushReply:
            self._check_ack(w, message)  # type: ignore[arg-type]
        elif kind is VoteReply:
            self._check_grant(w, peer, message)  # type: ignore[arg-type]

    def _check_ack(self, w: Witness, ack: PushReply) -> None:
        if not ack.success or ack.match == NONE:
            return
        if ack.match > w.claim:
            raise ViolationError(
                "durable_acks", f"{w.name} acks {ack.match}, {w.claim} is durable there"
            )
        leader = self.leaders.get(ack.term)
        if leader is None or leader == w.name:
            return
        theirs = self.witnesses[leader]
        ours, other = w.held.at(ack.match), theirs.held.at(ack.match)
        if theirs.hard_state[0] == ack.term and ours and other and ours is not other:
            raise ViolationError(
                "verified_acks", f"{w.name} acks {ack.match}, leader {leader} has another one"
            )

    def _check_grant(self, w: Witness, peer: NodeId, reply: VoteReply) -> None:
        if not reply.granted or reply.pre:
            return
        if w.hard_state != (reply.for_term, peer):
            raise ViolationError(
                "durable_votes",
                f"{w.name} votes for {peer} in term {reply.for_term}; its disk says {w.hard_state}",
            )
        key = (w.name, w.store_life, reply.for_term)
        known = self._votes.setdefault(key, peer)
        if known != peer:
            raise ViolationError("one_vote_per_term", f"{w.name} votes for {known} and {peer}")

    def led(self, w: Witness, change: RoleChanged) -> None:
        """Check that a term has one leader, which has all entries committed before."""
        if change.role is not Role.LEADER:
            return
        known = self.leaders.setdefault(change.term, w.name)
        if known != w.name:
            raise ViolationError(
                "one_leader_per_term", f"{known} and {w.name} both lead term {change.term}"
            )
        self.elections.append((change.term, w.name))
        if self.void:
            self._settle_void(w)
        last = self.truth.last_before_term(change.term)
        if last >= w.held.base and w.held.at(last) is not self.truth.entries[last]:
            raise ViolationError(
                "leader_completeness",
                f"{w.name} leads term {change.term} without the committed entry {last}",
            )

    def _settle_void(self, w: Witness) -> None:
        """After a power loss of a majority, accept the log of the first leader as committed."""
        self.void = False
        last = min(self.truth.end, w.held.end)
        while last >= w.held.base and w.held.at(last) is not self.truth.entries[last]:
            last -= 1
        if last < self.truth.end:
            self.truth.cut(last + 1)

    # --- commits ------------------------------------------------------------------------------

    def committed(self, w: Witness, index: int, core: RaftCore) -> None:
        """Check that a commit matches those of other members and is durable on a quorum."""
        if index <= w.commit:
            raise ViolationError("commit_rises", f"{w.name} commits {index} after {w.commit}")
        truth = self.truth
        if index > truth.end and not self.void:
            self._check_quorum_holds(w, index, core)
        for i in range(max(w.commit + 1, w.held.base), index + 1):
            written = w.held.at(i)
            if written is None:
                raise ViolationError("commit_is_held", f"{w.name} commits {i}, it ends before")
            if i <= truth.end:
                if truth.entries[i] is not written:
                    raise ViolationError(
                        "committed_never_changes", f"{w.name} commits another entry at {i}"
                    )
            elif not self.void:
                if i and truth.entries[-1].term != written.term and self.is_open(truth.entries[-1]):
                    raise ViolationError("appends_are_whole", f"entry {i - 1} lacks its successor")
                truth.commit(written, core.term)
        w.commit = index

    def _check_quorum_holds(self, w: Witness, index: int, core: RaftCore) -> None:
        """Each voter counts once, with the machine whose store the list names."""
        voters, named = core.group[0], core._s.binding.stores
        if core.bootstraps:
            named = {}  # the operator has accepted the connected stores
        written, quorum = w.held.at(index), len(voters) // 2 + 1
        by_id = {
            other.id: other.name
            for other in self.witnesses.values()
            if other.id in voters and (other.id not in named or named[other.id] in other.stores)
            if written is not None and other.held_durably(written)
        }
        holders = list(by_id.values())
        if len(holders) < quorum:
            raise ViolationError(
                "commit_needs_quorum", f"{w.name} commits {index}, durable on {holders} only"
            )
        assert written is not None
        if written.rest:
            raise ViolationError("commits_end_appends", f"{w.name} commits only up to {index}")
        for holder in map(self.witnesses.__getitem__, holders):
            if holder.claim >= index and holder.held.at(index) is written:
                holder.counted = index
        on_disk = [
            name
            for name in holders
            if self.witnesses[name].lost_log is not None or self._on_disk(name, written)
        ]
        if len(on_disk) < quorum:
            raise ViolationError(
                "commit_needs_disks",
                f"{w.name} commits {index}, called durable by {holders}, on the disks of {on_disk}",
            )
