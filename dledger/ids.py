"""Basic types of the Raft log, and the configuration that all members of a group share."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple, NewType

from .names import NODE_NAMES, Names

NodeId = NewType("NodeId", str)

# "No term" or "no index". The first elected term is 1, the first index is 0.
NONE = -1
# The files have 64 bits for an index.
MAX_INDEX = (1 << 63) - 1
# Earlier than any time of the monotonic clock.
NEVER_MS = -(1 << 60)


class Standing(IntEnum):
    """Whether a member's log and votes can be relied on; stored with term and vote.

    Only the votes and acknowledgements of a MEMBER count in a majority. Other stores count only if
    all voters agree, and become MEMBERs when a leader admits them (docs/adr/0002).
    """

    MEMBER = 0
    # The store is new or was wiped; the two cannot be told apart.
    EMPTY = 1
    # The end of the log may lack entries that this member had acknowledged.
    LOST = 2
    # Entries that were known to be on disk are damaged, or a LOST store lacks a member list.
    DAMAGED = 3

    @property
    def may_lack_everything(self) -> bool:
        """Whether the store may have lost any entry, any list of members, and its term."""
        return self in (Standing.EMPTY, Standing.DAMAGED)


@dataclass(frozen=True, slots=True)
class Binding:
    """The store ids in one member list, with its term and index. A member may have none yet."""

    term: int
    index: int
    stores: Mapping[NodeId, str]


UNBOUND = Binding(NONE, NONE, {})


class Greeting(NamedTuple):
    """What a node says about itself when it connects; see `raft/identity.py`.

    Attributes:
        store: id of its store.
        is_new: it asks to be filled and admitted.
        version: term and index of its newest member list.
        stores: the voters' store ids in that list. If the list names this store or its original,
            even as a learner, both store ids are included.
        originals: its store ids before it was copied; empty once it is admitted.
        election_min_ms: how long it grants no vote after a heartbeat; None in its own greeting.
    """

    store: str = ""
    is_new: bool = False
    version: tuple[int, int] = NONE, NONE
    stores: frozenset[str] = frozenset()
    originals: frozenset[str] = frozenset()
    election_min_ms: int | None = None

    @property
    def is_named(self) -> bool:
        """Whether the node's own list names its store, or the original of that store."""
        return self.store in self.stores


@dataclass(frozen=True, slots=True)
class Timing:
    """Timeouts of a group, in milliseconds.

    Invariant: heartbeat_ms * 3 <= election_min_ms < election_max_ms. Otherwise a short delay on a
    busy machine starts an election.
    """

    heartbeat_ms: int = 150
    election_min_ms: int = 1000
    election_max_ms: int = 2000
    # After a hint that the leader died, a member of rank n waits n times this before it asks for
    # votes.
    hint_rank_ms: int = 40
    hint_retry_min_ms: int = 50
    hint_retry_max_ms: int = 150
    # How long after a start or a hint elections are retried quickly.
    hint_span_ms: int = 5000
    # How long a leader waits without changes in the group before it gives way to a preferred one.
    preferred_calm_ms: int = 10_000


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """One member's configuration of its group.

    Invariant: voters are sorted. Voters and learners change while the group runs; see
    `events.GroupChanged`.
    """

    self_id: NodeId
    voters: tuple[NodeId, ...]
    timing: Timing = Timing()
    preferred: tuple[NodeId, ...] = ()
    # For each follower: bytes sent and not yet acknowledged.
    max_in_flight_bytes: int = 8 << 20
    max_batch_bytes: int = 1 << 20
    # Nodes that receive the log and do not vote.
    learners: tuple[NodeId, ...] = ()
    # Index of the entry with these voters and learners; NONE for those of the configuration.
    list_index: int = NONE
    # Whether a leader that is slower than the others gives leadership up.
    moves_slow_leader: bool = True
    names: Names = field(default=NODE_NAMES, compare=False, repr=False)

    @property
    def quorum(self) -> int:
        """The number of members in a majority."""
        return len(self.voters) // 2 + 1

    @property
    def votes(self) -> bool:
        """Whether this member is a voter, and not a learner or removed."""
        return self.self_id in self.voters

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The other voters."""
        return tuple(v for v in self.voters if v != self.self_id)

    @property
    def receivers(self) -> tuple[NodeId, ...]:
        """The nodes to which a leader sends entries: the other voters, and learners."""
        return *self.peers, *self.learners
