"""Rejects messages that no correct member sends, before they reach the core.

In the core, a broken invariant stops the node. A message that no member of this version can have
sent only ends its connection, and the group continues. Messages that prove lost data (a cut below
the commit index) are left to the core, which stops the node.
"""

from ledgermq.base.errors import FrameError
from ledgermq.dledger.ids import NONE, NodeId
from ledgermq.dledger.raft.core import RaftCore
from ledgermq.dledger.raft.disks import MAX_DISK_CODE
from ledgermq.dledger.raft.effects import Role
from ledgermq.dledger.raft.messages import (
    FROM_LEADERS,
    Admit,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    Push,
    PushReply,
    VoteReply,
    VoteRequest,
)
from ledgermq.dledger.store.entry_batch import EntryBatch

from . import codec
from .codec import Frame

# A group cannot have held this many elections, each of which adds one to the term. Without a limit,
# a single message could use up all terms.
MAX_TERM_STEP = 1 << 32
MAX_TERM = 1 << 62
_VOTES = VoteRequest, VoteReply
_WITH_SESSION = Push, PushReply, Admit, InstallSnapshot, InstallSnapshotReply
_HEARTBEATS = Heartbeat, HeartbeatReply


def checked_message(
    core: RaftCore, peer: NodeId, frame: Frame
) -> tuple[Message, EntryBatch | None]:
    """Return the message in a frame from `peer`, and the entries if it is a push.

    Raises:
        FrameError: no correct member sends this message to the member that `core` runs.
    """
    message = codec.message_of(frame)
    if message.sender != peer:
        raise FrameError(f"{peer} sent a message of {message.sender}")
    check_plausible(core, message)
    if isinstance(message, Push):
        return message, codec.check_push(message, frame.payload)
    if isinstance(message, InstallSnapshot):
        codec.check_install_snapshot(message, frame.payload)
    return message, None


def check_plausible(core: RaftCore, message: Message) -> None:
    """Check that a correct member can send this message to the member that `core` runs.

    Raises:
        FrameError: it cannot.
    """
    problem = (
        _term_problem(core, message) or _field_problem(message) or _leader_problem(core, message)
    )
    if problem:
        raise FrameError(f"{type(message).__name__} of {message.sender}: {problem}")


def _term_problem(core: RaftCore, m: Message) -> str | None:
    if m.term == core.term and not isinstance(m, _VOTES):
        return None
    highest = max(m.term, m.for_term) if isinstance(m, _VOTES) else m.term
    if m.term < 0:
        return f"term {m.term}"
    if highest > min(core.term + MAX_TERM_STEP, MAX_TERM):
        return f"term {highest} is too far above this node's {core.term}"
    return None


def _field_problem(m: Message) -> str | None:
    if isinstance(m, _WITH_SESSION):
        if m.session < 1:
            return f"session {m.session}"
        if isinstance(m, PushReply) and max(m.conflict_term, NONE) > m.term:
            return f"conflict of term {m.conflict_term} in term {m.term}"
    elif isinstance(m, VoteRequest):
        return _vote_request_problem(m)
    elif isinstance(m, VoteReply):
        # A pre-vote is granted for a future term, a vote for the sender's current term.
        right = m.for_term > m.term if m.pre else m.for_term == m.term
        return f"granted for term {m.for_term} in {m.term}" if m.granted and not right else None
    elif isinstance(m, _HEARTBEATS):
        if m.seq < 1:
            return f"number {m.seq}"
        if isinstance(m, HeartbeatReply) and not 0 <= m.disk_percent <= MAX_DISK_CODE:
            return f"the disk is {m.disk_percent} % full"
    return None


def _vote_request_problem(m: VoteRequest) -> str | None:
    if m.for_term != m.term + m.pre:
        return f"asks for term {m.for_term} in {m.term}"
    if m.pre and m.forced:
        return "a forced pre-vote"
    if m.last_term > m.term or (m.last_index == NONE) != (m.last_term == NONE):
        return f"a log that ends at index {m.last_index}, term {m.last_term}, in term {m.term}"
    return None


def _leader_problem(core: RaftCore, m: Message) -> str | None:
    """Return a problem if the sender claims to lead in a term that has another leader."""
    if not isinstance(m, FROM_LEADERS):
        return None
    if m.term < 1:
        return f"leads in term {m.term}"
    if m.term == core.term and core.role is Role.LEADER:
        return f"leads in term {m.term}, as this node does"
    if m.term == core.term and core.leader not in (None, m.sender):
        return f"leads in term {m.term}, as {core.leader} does"
    return None
