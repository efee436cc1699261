"""Rare situations that the runs must cover; each has to occur in many seeds."""

from collections import Counter
from enum import Enum

from ledgermq.compiled import IS_COMPILED


class Mark(Enum):
    """A rare situation."""

    TAIL_TRUNCATED = "an uncommitted tail truncated"
    CRASH_BEFORE_SYNC = "a crash between pwrite and fdatasync"
    SYNC_AFTER_CUT = "an fsync that ends after a cut"
    SNAPSHOT_UNDER_WRITES = "a snapshot transfer under writes"
    TOPIC_ACROSS_FAILOVER = "a topic deleted and re-created across a failover"
    AMNESIAC_ADMITTED = "an amnesiac node admitted again"
    TRANSFER_RACES_ELECTION = "a transfer racing an election"
    CANDIDATES_COLLIDE = "hinted candidates colliding"
    LATE_ACK = "a late ack from an old session dropped"
    FAST_SEND = "a send on the fast path"
    COMPILED_SEND = "a send on the compiled path"
    FILES_EXPIRE = "log files removed under clients"
    POPPED_AGAIN = "a message popped from a retry topic"
    RECALL_CONFIRMED = "a confirmed recall"
    TRANSACTION_CHECKED = "a transaction check"


# Minimum number of seeds of a CI run in which each must occur.
LEAST_SEEDS = 20
# Those that this build can reach.
POSSIBLE = [mark for mark in Mark if IS_COMPILED or mark is not Mark.COMPILED_SEND]
# Each run with clients must have these.
EXPECTED_SENDS = [mark for mark in (Mark.FAST_SEND, Mark.COMPILED_SEND) if mark in POSSIBLE]

Marks = Counter[Mark]
