"""What each member's store must contain: the entries it wrote and what it acknowledged."""

from dataclasses import dataclass, field

from ledgermq.dledger.ids import NONE, NodeId, Standing
from ledgermq.dledger.store import entry


class Written:
    """An entry as it was first written by any member.

    Invariant: there is one instance per (index, term). `chain` covers all earlier entries, so two
    logs are equal up to an entry if they have the same instance.
    """

    __slots__ = ("chain", "data", "index", "pos", "rest", "term")

    def __init__(self, header: entry.EntryHeader, data: bytes) -> None:
        self.index = header.log_index
        self.term = header.term
        self.chain = header.chain_crc
        self.pos = header.pos
        # The number of entries that follow in its append.
        self.rest = header.channel
        # Header and record.
        self.data = data

    @property
    def record(self) -> bytes:
        """The commitlog record."""
        return self.data[entry.HEADER_BYTES :]


class HeldLog:
    """The entries of one store, from index `base` on."""

    __slots__ = ("base", "entries")

    def __init__(self, base: int = 0) -> None:
        self.base = base
        self.entries: list[Written] = []

    @property
    def end(self) -> int:
        """Last index, `base - 1` if there are no entries."""
        return self.base + len(self.entries) - 1

    def at(self, index: int) -> Written | None:
        """Return the entry at `index`, or None if the store does not have it."""
        at = index - self.base
        return self.entries[at] if 0 <= at < len(self.entries) else None

    def cut(self, first: int) -> list[Written]:
        """Remove and return the entries from `first` on."""
        at = max(first - self.base, 0)
        dropped = self.entries[at:]
        del self.entries[at:]
        return dropped


@dataclass
class Witness:
    """What one member's store must contain, derived from its writes and messages.

    Attributes:
        name: of the machine.
        id: of the member.
        stores: ids of the stores that the machine has had.
        store_life: number of times the store was wiped.
        claim: highest index that the member has reported as durable.
        counted: highest index whose commit may have relied on this store.
        lost_log: log and `claim` before the store was wiped or damaged; acknowledgements sent
            before that may still arrive.
        hard_state: persisted term and vote.
        commit: commit index of the present process.
        applied: applied index of the present process.
        emptying: new first index while the log is being replaced. After a crash the store has the
            old log or the new one.
    """

    name: NodeId
    id: str = ""
    stores: set[str] = field(default_factory=set)
    held: HeldLog = field(default_factory=HeldLog)
    store_life: int = 0
    claim: int = NONE
    counted: int = NONE
    lost_log: tuple[HeldLog, int] | None = None
    hard_state: tuple[int, NodeId | None] = (0, None)
    standing: Standing = Standing.MEMBER
    commit: int = NONE
    applied: int = NONE
    emptying: int | None = None

    def wiped(self) -> None:
        """The store was replaced by an empty one."""
        self.store_life += 1
        self.lost_log = (self.held, self.claim)
        self.held = HeldLog()
        self.claim = self.counted = NONE
        self.emptying = None
        self.hard_state = (0, None)

    def held_durably(self, written: Written) -> bool:
        """Return whether the member reported this entry as durable, even if it lost it later."""
        index = written.index
        if self.claim >= index and self.held.at(index) is written:
            return True
        if self.lost_log is None:
            return False
        held, claim = self.lost_log
        return claim >= index and held.at(index) is written

    def new_life(self) -> None:
        """A new process was started."""
        self.commit = self.applied = NONE
