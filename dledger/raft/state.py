"""The state of one member, used by the modules for the roles."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NEVER_MS, NONE, UNBOUND, Greeting, NodeId, RaftConfig, Standing

from .disks import DiskReport
from .effects import Commit, Effect, PersistHardState, Role, RoleChanged, Send
from .events import DiskMeasured
from .log_view import LogView
from .messages import Message
from .progress import Progress
from .quorum import Grant, group_value, quorum_value
from .returns import Returns

if TYPE_CHECKING:
    from random import Random

    from .comparison import Suspicion

# A follower that hears its leader grants no votes for the minimum election timeout. A lease lasts
# this share of it, because clocks run at different speeds.
LEASE_SHARE = 0.9


class RaftState:
    """The state of one member, and the effects of the current step.

    Invariants, checked where they could break: term and commit never decrease; at most one vote in
    each term; commit <= last index; a committed entry is never cut.
    """

    def __init__(
        self,
        config: RaftConfig,
        rng: Random,
        now_ms: int,
        *,
        term: int,
        vote: NodeId | None,
        log: LogView,
        commit: int,
        standing: Standing,
    ) -> None:
        self.config = config
        self.rng = rng
        self.now_ms = now_ms
        self.log = log
        self.role = Role.FOLLOWER
        self.leader: NodeId | None = None
        self.term = term
        self.vote = vote
        self.standing = standing
        # This member's store and its originals, whether it may bind stores, the stores in its
        # newest list, and the last greeting under each id; see `identity`.
        self.store = ""
        self.originals: frozenset[str] = frozenset()
        self.can_bind = False
        self.binding = UNBOUND
        self.greetings: dict[NodeId, Greeting] = {}
        # The store that got this process's last vote.
        self.voted_store = ""
        # See `ListKnown` and `Bootstrap`.
        self.knows_list = self.bootstraps = False
        # Highest index known to be committed.
        self.commit = commit
        # Highest index on this member's disk. The shell syncs a recovered log before it starts.
        self.durable = log.last_index
        # Up to this index the log is known to be equal to that of the current term's leader.
        self.verified = NONE
        # Session of that leader's pushes; acks have the same value.
        self.push_session = NONE
        # Pushes up to this session are ignored, because one of them could not be written.
        self.failed_session = NONE
        # Highest commit index that a leader has sent, and the last one in a heartbeat. They differ
        # after a bootstrap.
        self.leader_commit = self.heartbeat_commit = NONE
        self.leader_heard_ms = NEVER_MS
        # Until then a lease may rest on the longer election timeout of the previous process.
        self.promised_until_ms = NEVER_MS
        self.hinted_until_ms = now_ms + config.timing.hint_span_ms
        # `timeout_ms` is the election timeout that was drawn last.
        self.deadline_ms, self.timeout_ms = now_ms, config.timing.election_max_ms
        # Candidate: whether it asks for pre-votes, and the pre-votes granted.
        self.pre_voting = False
        self.pre_granted: dict[NodeId, Grant] = {}
        # The pre-votes of the previous attempt: a missing reply may only be late.
        self.pre_granted_before: dict[NodeId, Grant] = {}
        # Votes for this member in `term`; empty unless this process asked for votes in `term`. A
        # retry keeps them, because the log has not changed, so late votes count.
        self.granted: dict[NodeId, Grant] = {}
        # The candidates that this member has refused for their logs since it last heard a leader.
        self.refused: set[NodeId] = set()
        self.disk = DiskMeasured(DiskReport())
        # Until then this member does not ask for votes, because it had no space for entries.
        self.barred_until_ms = NEVER_MS
        # When this member voted for another one; NEVER_MS once there is a leader or that one died.
        self.voted_ms = NEVER_MS
        # The last term in which this member has left an election to an equal candidate.
        self.gave_way_term = NONE
        self.returns = Returns()
        self._init_leader()
        self._init_slowness()
        self._effects: list[Effect] = []
        self._persisted = (term, vote, standing)

    def _init_leader(self) -> None:
        self.progress: dict[NodeId, Progress] = {}
        self.session_counter = self.token_counter = self.heartbeat_seq = 0
        self.linked: set[NodeId] = set()
        self.term_first_index = 0
        # An `AppendNoop` was sent to the shell and is not reported by `Appended` yet.
        self.noop_requested = False
        self.heartbeat_due_ms = self.transfer_deadline_ms = NEVER_MS
        self.heartbeat_sent: dict[int, int] = {}
        self.transfer_target: NodeId | None = None
        self.transfer_sent = False
        # By target: heartbeat seq and time of a TimeoutNow that the target may still obey. The
        # lease is void until the target has replied to a later heartbeat or has died.
        self.unsettled_transfers: dict[NodeId, tuple[int, int]] = {}
        self.calm_since_ms = self.now_ms

    def _init_slowness(self) -> None:
        self.suspicions: dict[NodeId, Suspicion] = {}
        self.compared_ms = self.now_ms
        # Leader: its commit index, and since when later entries have waited.
        self.last_commit = NONE, self.now_ms
        # When this member last tried to give leadership up because it was slow.
        self.moved_term, self.moved_ms = NONE, NEVER_MS
        # By member: the end of the rest after its move.
        self.rests: dict[NodeId, int] = {}
        # Until then it stays barred even if it has the longest log: the others do not need it.
        self.resigned_until_ms = NEVER_MS

    # --- effects ------------------------------------------------------------------------------

    def emit(self, effect: Effect) -> None:
        """Add an effect to the current step."""
        self._effects.append(effect)

    def send(self, peer: NodeId, message: Message) -> None:
        """Send on the control connection."""
        self._effects.append(Send(peer, message))

    def take_effects(self) -> tuple[Effect, ...]:
        """End the step; return its effects, with the hard state first if it changed."""
        effects = self._effects
        self._effects = []
        now = (self.term, self.vote, self.standing)
        if now != self._persisted:
            self._persisted = now
            effects.insert(0, PersistHardState(*now))
        return tuple(effects)

    # --- shared transitions -------------------------------------------------------------------

    def set_term(self, term: int, vote: NodeId | None) -> None:
        """Enter a higher term, or record a vote in the current one."""
        if term < self.term or (term == self.term and self.vote not in (None, vote)):
            raise InvariantError(
                f"term {self.term} vote {self.vote} cannot become term {term} vote {vote}"
            )
        if term > self.term:
            self.verified = NONE
            self.push_session = NONE
            self.failed_session = NONE
            self.voted_ms = NEVER_MS
        self.term = term
        self.vote = vote

    def change_role(self, role: Role, leader: NodeId | None) -> None:
        """Change the role and report it to the shell."""
        self.role = role
        self.leader = leader
        if leader is not None:
            self.voted_ms = NEVER_MS
            self.returns.on_leader(leader, self.now_ms)
        self.emit(RoleChanged(role, self.term, leader))

    @property
    def counted(self) -> dict[NodeId, Progress]:
        """Leader: the followers whose acks count, without learners."""
        return {peer: p for peer, p in self.progress.items() if peer in self.config.voters}

    @property
    def first_to_commit(self) -> int:
        """Leader: earlier entries are committed only together with this one.

        So each voter that counts has an entry of this term, and the list by which it counts.
        """
        return max(self.term_first_index, self.config.list_index, self.binding.index)

    def follow(self, term: int, leader: NodeId | None) -> None:
        """Become a follower in `term` (>= the current one), of `leader` if known."""
        changed = self.role is not Role.FOLLOWER or self.term != term or self.leader != leader
        if term > self.term:
            self.set_term(term, None)
        if self.role is Role.LEADER:
            self.progress.clear()
            self.heartbeat_sent.clear()
            self.transfer_target = None
        if changed:
            self.pre_voting = False
            self.pre_granted = {}
            self.granted = {}
            self.change_role(Role.FOLLOWER, leader)
            self.reset_election_deadline()

    def advance_commit(self, index: int) -> None:
        """Commit up to `index`; do nothing if that is committed already."""
        if index <= self.commit:
            return
        if index > self.log.last_index:
            raise InvariantError(f"commit {index} past the end {self.log.last_index}")
        self.commit = index
        self.emit(Commit(index))

    # --- time ---------------------------------------------------------------------------------

    @property
    def hinted(self) -> bool:
        """Whether elections are retried quickly, after a start or a hint that the leader died."""
        return self.now_ms < self.hinted_until_ms

    @property
    def is_promised(self) -> bool:
        """Whether another member's lease may rely on the timeout of an earlier process."""
        return self.now_ms < self.promised_until_ms and bool(self.config.peers)

    def hears_leader(self) -> bool:
        """Return whether a message of the leader arrived within the minimum election timeout."""
        silent_ms = self.now_ms - self.leader_heard_ms
        return self.is_promised or silent_ms < self.config.timing.election_min_ms

    def reset_election_deadline(self) -> None:
        """Set the next election to a full random timeout from now."""
        t = self.config.timing
        self.timeout_ms = self.rng.randint(t.election_min_ms, t.election_max_ms)
        self.deadline_ms = self.now_ms + self.timeout_ms

    def set_retry_deadline(self) -> None:
        """Set the next attempt: soon while `hinted`, else after a full timeout."""
        if self.hinted:
            self.deadline_ms = self.soon_ms()
        else:
            self.reset_election_deadline()

    def soon_ms(self) -> int:
        """Return the time of a quick retry."""
        t = self.config.timing
        return self.now_ms + self.rng.randint(t.hint_retry_min_ms, t.hint_retry_max_ms)

    def bar(self) -> None:
        """Ask for no votes for a while: this member has no space for entries, others may have."""
        if self.config.peers:
            self.barred_until_ms = self.now_ms + 2 * self.config.timing.election_max_ms

    @property
    def grant(self) -> Grant:
        """This member's vote, for itself or another.

        The exceptions for EMPTY stores are for a new group, which has no list of members (R5).
        """
        is_wiped = self.standing is Standing.EMPTY and self.knows_list
        return Grant(Standing.DAMAGED if is_wiped else self.standing, self.log.last_index != NONE)

    def reached(self, own: int, value_of: Callable[[Progress], int]) -> int:
        """Leader: return the highest value that enough voters have reached (R2)."""
        claims = [(self.standing, own), *((p.standing, value_of(p)) for p in self.counted.values())]
        if self.bootstraps:
            return quorum_value((value for _, value in claims), self.config.quorum)
        return group_value(claims, self.config.quorum)

    def held_by_quorum(self) -> int:
        """Leader: return the highest index that a quorum has on disk."""
        return self.reached(self.durable, lambda p: p.match)

    @property
    def barred(self) -> bool:
        """Whether this member must leave leadership to others; see `bar`."""
        return self.now_ms < self.barred_until_ms

    @property
    def is_resting(self) -> bool:
        """Whether a slow leader has moved lately, and may only have been overloaded."""
        return any(self.now_ms < end_ms for end_ms in self.rests.values())

    def suspicion_of(self, member: NodeId) -> Suspicion | None:
        """Return the evidence against a member; None also if it may only be reported."""
        return self.suspicions.get(member) if self.config.moves_slow_leader else None

    def rank(self) -> int:
        """Return this member's position among the voters without the last leader.

        After a hint that the leader died, members ask for votes in this order.
        """
        others = [v for v in self.config.voters if v != self.leader]
        return others.index(self.config.self_id) if self.config.votes else len(others)
