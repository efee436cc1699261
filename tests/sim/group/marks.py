"""Rare situations that the runs must cover; each has to occur in many seeds."""

from collections import Counter
from enum import Enum


class Mark(Enum):
    """A rare situation."""

    TAIL_TRUNCATED = "an uncommitted tail truncated"
    CRASH_BEFORE_SYNC = "a crash between pwrite and fdatasync"
    APPEND_DROPPED = "an unfinished append dropped"
    SYNC_AFTER_CUT = "an fsync that ends after a cut"
    SNAPSHOT_UNDER_WRITES = "a snapshot transfer under writes"
    TOPIC_ACROSS_FAILOVER = "a topic deleted and re-created across a failover"
    AMNESIAC_ADMITTED = "an amnesiac node admitted again"
    TRANSFER_RACES_ELECTION = "a transfer racing an election"
    CANDIDATES_COLLIDE = "hinted candidates colliding"
    LATE_ACK = "a late ack from an old session dropped"
    BATCHED_SEND = "a send on the batched path"
    RELAYED_SEND = "a send that a follower forwards in a batch"
    HELD_SEND = "a delayed or half message on the batched path"
    SIGNED_SEND = "a signed send that a follower forwards in a batch"
    INTRUDER_REFUSED = "a send with a wrong password or without the right"
    PULLED = "a pull that returns messages"
    FILES_EXPIRE = "log files removed under clients"
    CARRIED = "unread messages carried out of an old file"
    CARRIED_AGAIN = "a carried message that is carried again"
    CARRIED_READ = "a read of carried messages at a follower"
    CRASH_WHILE_CARRYING = "a leader's crash between a parcel and the removal"
    TOPIC_REFUSED = "a topic that its unread messages have closed"
    UNCOMMITTED_CARRIED = "messages carried for a poller, or for a topic that only tools read"
    HOLDS_RELEASED = "topics that take sends after an operator's release"
    MINORITY_CROWDED = "other files on one disk while messages are carried"
    STAGED_POP = "a held pop that takes messages before their commit"
    STAGED_KEY = "a key that is leased in the commit of its send"
    POPPED_AGAIN = "a message popped from a retry topic"
    RETRY_INHERITED = "a retry that follows its group from pulls to pops, or back"
    KEYS_LEASED = "a pop of a group that is ordered by key"
    LEASES_RENEWED = "a renewal of all leases of a consumer"
    RECALL_CONFIRMED = "a confirmed recall"
    DEPOSED_LEADER_ASKED = "a request for a deposed leader"
    TRANSACTION_CHECKED = "a transaction check"
    CHECK_OVERRULED = "a commit after the rollback of a check"
    TRANSACTION_RENEWED = "a confirmed renewal of a transaction"
    LATE_UPLOAD = "an upload that arrives after its leader stepped down"
    ARCHIVE_GAP = "a gap in the archive"
    MESSAGES_EXPIRE = "first offsets raised by a retention time"
    OBJECT_EXPIRED = "an expired object deleted from the archive"


# Minimum number of seeds of a CI run in which each must occur.
LEAST_SEEDS = 20
# Each run with clients must have these.
EXPECTED_SENDS = [Mark.BATCHED_SEND]

Marks = Counter[Mark]
