"""The interface of both kinds of broker: a log, and the queues and metadata built from it."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from ledgermq.base.errors import PeerError
from ledgermq.base.latency import Histogram
from ledgermq.base.replaced_stores import Record, Side, StoreAt
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.key_index.index_view import Feed, IndexView
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.log.pending_appends import BeforeWrite, ignore
from ledgermq.broker.log.reader import MessageReader
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.retention.cleaning.cleaner import (
    BeforeRemoval,
    FindUnread,
    hold_nothing,
    keep_nothing,
)
from ledgermq.broker.retention.parcels.history import Parcels
from ledgermq.broker.retention.room.gauge import DiskGauge
from ledgermq.broker.retention.room.holds import Scope
from ledgermq.broker.retention.room.neighbours import Neighbour
from ledgermq.broker.retention.room.policy import Measurements
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.parts.base import Change
from ledgermq.broker.state.stats import BrokerStats
from ledgermq.remoting.bodies.store_reports import StoreKind

BeforeExpiry = Callable[[str, Mapping[int, int]], Awaitable[None]]
NeededOffsets = Callable[[Container[str]], Awaitable[Mapping[QueueKey, int]]]


async def need_nothing(_topics: Container[str]) -> Mapping[QueueKey, int]:
    """Let all messages expire."""
    return {}


async def report_nothing(_topic: str, _first_offsets: Mapping[int, int]) -> None:
    """Let messages expire without a report."""


@dataclass(frozen=True, kw_only=True)
class EngineEvents:
    """Callbacks of an engine.

    Attributes:
        on_ready: the engine accepts messages (True), or no longer does (False).
        on_applied: everything up to this log position is visible. Second argument: the new
            messages by queue; None when any queue may have some.
        on_change: metadata changed.
        on_stop: the broker must stop, for this reason.
        before_removal: is awaited before the log is removed up to a position; messages that must
            be kept can be appended again. With False or an error, the removal waits.
        find_unread: returns the held messages. After a `PeerError`, no file is removed for now.
        needed_offsets: returns the first offset that must not expire, for those queues of some
            topics that have one. It may raise a `PeerError`; then nothing expires for now.
        before_expiry: is awaited before a topic's queues get these first offsets, by queue id.
        promised: returns the most bytes that the deliveries of all delayed and half messages so
            far can add to the log.
        neighbours: returns the logs of other broker groups, by device.
        before_write, on_drop: see `PendingAppends`.
    """

    on_ready: Callable[[bool], None]
    on_applied: Callable[[int, Arrivals | None], None]
    on_change: Callable[[Change], None]
    on_stop: Callable[[Exception], None]
    before_removal: BeforeRemoval = keep_nothing
    find_unread: FindUnread = hold_nothing
    needed_offsets: NeededOffsets = need_nothing
    before_expiry: BeforeExpiry = report_nothing
    promised: Callable[[], int] = lambda: 0
    neighbours: Callable[[], Mapping[int, Neighbour]] = dict
    before_write: BeforeWrite = lambda _staged: None
    on_drop: Callable[[PeerError], None] = ignore


class Engine(ABC):
    """Log, queues and metadata of one broker.

    Attributes:
        metadata: topics, groups, offsets.
        stats: counters.
        node: appends messages and changes metadata.
        reader: reads messages.
        parcels: has the unread messages of removed files.
        index: finds messages by key; None: messageIndexEnable is false.
        gauge: use of the disk.
        commit_latency: seconds from a write to the log until consumers can read it.
        fsync_latency: seconds that an fsync of the log takes.
        is_clean: after `close`: whether the next start needs no recovery.
        lost_unflushed: before this start, the machine went down while it ran with ASYNC_FLUSH.
    """

    metadata: Metadata
    stats: BrokerStats
    node: BrokerNode
    reader: MessageReader
    parcels: Parcels
    index: IndexView | None
    gauge: DiskGauge
    commit_latency: Histogram
    fsync_latency: Histogram
    is_clean: bool
    lost_unflushed: bool

    @property
    @abstractmethod
    def begin_pos(self) -> int:
        """First byte of the log that is kept."""

    @property
    @abstractmethod
    def end_pos(self) -> int:
        """Byte after the last record of the log."""

    @property
    @abstractmethod
    def dispatched_pos(self) -> int:
        """Byte after the last record that consumers can read.

        It is in its queue by then, and stored as flushDiskType says.
        """

    @property
    @abstractmethod
    def wall_ms(self) -> Callable[[], int]:
        """The clock of the log, ms since 1970; in a group that of its majority."""

    @property
    def term(self) -> int:
        """The newest Raft term in which this node knows of a leader; 0 without a group."""
        return 0

    def terms(self) -> tuple[int, int]:
        """Return the terms of the previous leader and of this one; 0 without a group."""
        return 0, 0

    def aside_folders(self) -> dict[Path, int]:
        """Return the folders with log files that a bootstrap has given up, each with its bytes."""
        return {}

    def lost_records(self) -> dict[StoreKind, str]:
        """Return the reports of the damaged messages that a master has recently given up."""
        return {}

    @property
    def store(self) -> StoreAt | None:
        """The store of a group's node; see `Fencing.own_store`."""
        return None

    def fence_if_replaced(self, replaced: Sequence[Record], source: str) -> None:  # noqa: B027
        """Stop for good if `source` reports this store as replaced; only a group replaces any."""

    def lacks_own_record(self) -> bool:
        """Return whether this store is a copy, and the applied records may not show that yet."""
        return False

    def member_addresses(self) -> set[str]:
        """Return where clients reach the members that this node has met."""
        return set()

    def has_store(self, store: str) -> bool:
        """Return whether a store id is in the member list, or is that of a connected member."""
        del store
        return False

    def side_of(self, store: str, records: Sequence[Record]) -> Side:
        """Return on which side the node with this store id and these records is."""
        del store, records
        return Side.UNKNOWN

    @abstractmethod
    def broker_id(self) -> int | None:
        """Return the id to register at the name servers; None: do not register."""

    def members(self) -> Iterable[str]:
        """Return the ids of the group's members; none without a group."""
        return ()

    def is_being_filled(self) -> bool:
        """Whether the metadata may lack anything, because a leader still copies its log here."""
        return False

    def can_commit(self) -> bool:
        """Whether pending appends can be committed."""
        return True

    def unanswered_records(self) -> Iterable[bytes]:
        """Return the records that an earlier leader may not have acknowledged."""
        return ()

    def address_changed(self) -> None:  # noqa: B027 - only a group has peers
        """Send the peers the new address of this machine."""

    @abstractmethod
    def new_feed(self) -> Feed:
        """Return a reader of the visible records, in the order of the log."""

    @abstractmethod
    async def first_store_ms(self) -> int | None:
        """Store time of the log's oldest record, ms since 1970; None: the log is empty."""

    def deleted_topics(self) -> dict[str, int]:
        """Topics that slaves must delete: name -> end of the log at the deletion."""
        return {}

    @abstractmethod
    def retention_outlook(self) -> tuple[Measurements, Scope]:
        """See `Cleaner.outlook`."""

    @abstractmethod
    def remove_expired(self) -> None:
        """Let the next checks of old files remove expired ones at any hour."""

    @abstractmethod
    async def open(self) -> None:
        """Bring queues and metadata up to the end of the log.

        Raises:
            StorageError: the log is damaged, or the disk failed.
        """

    @abstractmethod
    async def join(self) -> None:
        """Join the broker group, or start to accept messages.

        Raises:
            CallerError: the port for the group is taken.
        """

    @abstractmethod
    async def close(self) -> None:
        """Stop. All that was accepted is on disk afterwards, unless the engine failed."""
