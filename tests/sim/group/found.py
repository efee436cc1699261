"""Seeds that have broken a rule, and the cause of each failure.

A seed gives the same run only as long as `run_settings`, `nemesis` and `work` draw the same random
numbers. `test_found.py` has step-by-step tests of the same failures.
"""

import sys
from typing import NamedTuple

# The early seeds were found without a limit for the number of faults.
ENOUGH_FAULTS = sys.maxsize


class Found(NamedTuple):
    """A failed seed and its cause."""

    seed: int
    what: str
    has_archive: bool = False


# These seeds are older than retention times, growth, replacements, signed requests and, unless they
# say so, the archive. Their runs lack these features, so that they stay the runs that failed.
EARLY = [
    Found(
        0x1D, "term and vote were loaded although a kill or a failed sync had kept them off disk"
    ),
    Found(0x3, "damage found by dispatch was not saved, so the node stopped after each start"),
    Found(0x118, "after a power loss the leader's idle push connection stayed half open"),
    Found(0x30D, "a follower without room for a snapshot never got it again"),
    Found(0x4E6C, "a topic accepted no messages after its deletion was refused during a hand-over"),
    Found(0xC353, "the mark for damaged queues could not be written, and the node hung"),
    Found(
        0xE5C,
        "simulation: a node killed while it emptied its log was recorded as having emptied it",
    ),
    Found(0x1286, "simulation: damage in a queue file that was not read yet was forgotten"),
    Found(0x13C4, "simulation: an entry damaged before its commit counted as never synced"),
    Found(
        0x2827, "simulation: a sync that began before the repair counted as an error of the node"
    ),
    Found(0x4F8, "simulation: offsets written by an earlier leader counted against a hand-over"),
    Found(0x74AA, "entries refused by a full disk returned after a power loss, next to others"),
    Found(0x53AC, "simulation: a stop had to write offsets during a hand-over that could not end"),
    Found(0x703D, "simulation: a leader was expected while a node of the majority was repaired"),
    Found(0x97B, "a node that installed a snapshot while it closed kept it without queues"),
    Found(0x1F8D, "a cut after a damaged entry accepted the damaged content as valid"),
    Found(0x1FAA, "a leader's snapshot and the node's own were written at once, and it stopped"),
    Found(0x2183, "after a rebuild of the queues a power loss brought their old folder back"),
    Found(0x14A4, "simulation: a snapshot that was not served yet counted as applied"),
    Found(0x388A, "simulation: offsets of a group were expected although its deletion was logged"),
    Found(0x5ED1, "a candidate waited a full timeout because of a request from an old term"),
    Found(0x6D41, "the same, with a third node that was damaged instead of wiped"),
    Found(0x67A, "simulation: a leader was expected while a node of the majority was stopping"),
    Found(0x5C6B, "a group's deletion, refused during a hand-over, dropped its newest offsets"),
    Found(0x6493, "the only electable node, refused once, waited a full timeout"),
    Found(
        0x38592, "after a wiped node's request the old leader and the other member stood at once"
    ),
    Found(0x4A2E1, "a leader rebuilt its queues while other nodes could have served"),
    Found(0x63D7E, "after a failed sync the next one reported queue files as synced"),
    Found(0x9911D, "simulation: a log without its snapshot was not expected to restart at 0"),
    Found(0x25, "SIGTERM during a hand-over lost the consumer offsets of the last 200 ms"),
    Found(0x1F4, "a replaced leader reported an unfinished change of members as complete"),
    Found(0x47C, "a removed member got its uncommitted removal, and had the longest log"),
    Found(0x82BA0A8B7ABC, "a learner that no voter knew of held up the bootstrap", True),
    Found(0x2E3, "simulation: a new retention time overwrote a layout change in progress"),
    Found(0x3F1, "simulation: a cut was expected to cover a queue that had been removed"),
    Found(0x72C, "--bootstrap advised --force against a learner that an entry had made a voter"),
    Found(0x7A4, "simulation: an ack was expected while one of two voters repaired old damage"),
]
# In the runs of these seeds no store is moved.
BEFORE_MOVES = [
    *EARLY,
    Found(0x6B5D, "two nodes that a candidate needed stood at the same moment"),
    Found(0x37F, "copies of a half message delayed its check; a stale offset skipped the archive"),
    Found(0x254, "after a bootstrap the leader had no second clock, and stored its wrong time"),
    Found(0x284, "the same, in another run"),
    Found(0x42A, "a node without a member list took a former machine for a member that had moved"),
    Found(0xC24, "a removed node returned after its group had replaced all stores"),
    Found(0xA8, "simulation: the operator did not empty a left-out store that was damaged too"),
]
# In the runs of these seeds no consumer group is ordered by key.
BEFORE_KEYS = [
    *BEFORE_MOVES,
    Found(0x35, "after all stores had moved, the archive started a new generation"),
    Found(0xCF, "simulation: a restarted node was expected to know what its last process knew"),
    Found(0x1E4, "simulation: an admission after a torn write ended the excuse for older damage"),
    Found(0x180, "the copy of a learner took its own group for another one"),
    Found(0x13F, "a first layout overwrote a new retention time, so the default time applied"),
]
# In the runs of these seeds no consumer group changes between pulls and pops.
BEFORE_SWITCHES = [
    *BEFORE_KEYS,
    Found(0x2A9, "simulation: the `finally` block of a killed process found no event loop"),
    Found(0x3CA, "simulation: a restored machine lost its address to one that no longer ran"),
    Found(0x6F7F6AE41478, "simulation: the operator emptied a left-out store only with a leader"),
]
# The runs of these seeds have the size limits of the product.
BEFORE_LIMITS = [
    *BEFORE_SWITCHES,
    Found(0x185, "simulation: the only store that survived a takeover had a damaged entry"),
    Found(0x15F, "a node that was filled from a snapshot did not index the keys before it"),
    Found(0x378, "simulation: a late repair made a healed link slow again"),
]
# The runs of these seeds have no slow transactions.
BEFORE_SLOW_SENDERS = [
    *BEFORE_LIMITS,
    Found(0x188, "simulation: the operator chose a node by its log before a power loss"),
    Found(0x889, "simulation: files stopped expiring while copies still filled the disks"),
]
# In the runs of these seeds, unread messages keep no log files.
BEFORE_HOLDS = [
    *BEFORE_SLOW_SENDERS,
    Found(0x50, "a follower had no room for the push with a removal, so it stayed full"),
    Found(0xE9, "the same, and the group needed that follower for its majority"),
    Found(0x21E, "simulation: a store with an unread damaged entry was cloned"),
    Found(0x8B5, "simulation: a leader with a timeout of 2.5 s repeats a lost probe only after it"),
    Found(
        0x134668D93FE2, "simulation: a stopping leader's disk was full when it wrote its offsets"
    ),
    Found(0x134668D94059, "simulation: a full disk had no room to reopen a transaction"),
    Found(0x326747E17E4D, "simulation: a store with an unread damaged entry was moved"),
]
# In the runs of these seeds, no fault cuts the first two candidates off from each other.
BEFORE_RIVALS = [
    *BEFORE_HOLDS,
    Found(0x14983B767719, "offsets took the last room of all disks, so no node could lead"),
    Found(0xD1, "simulation: the second survivor of five nodes needs --bootstrap too"),
]
# None of these seeds has the clients of `carrying.py`.
BEFORE_CARRYING = [
    *BEFORE_RIVALS,
]
# None of these seeds has the workers of `failing.py`.
BEFORE_FAILING = [
    *BEFORE_CARRYING,
    Found(0x822, "two full nodes handed over to each other, and each took further sends"),
    Found(0x843, "a new leader took sends into the working room before its first survey"),
    Found(0x8BC, "sends filled the smallest disk during a carry, and the majority then needed it"),
    Found(0x8C7, "a topic's first consumer could not pop the messages that kept the oldest file"),
    Found(0x864, "unread messages were carried without end, because parcels have an overhead"),
    Found(0x885, "a new leader took a dead follower for one with an empty disk"),
    Found(0x838, "copies relied on a wiped follower, and filled the one that the majority needed"),
    Found(0x8B1, "the log outgrew the disk of a learner, which then never caught up"),
    Found(0x8F3, "simulation: the set-up waited for a backlog that the smallest disk refused"),
    Found(0x9C4, "simulation: other files filled the disk of one of only two voters"),
    Found(0xA32, "a burst filled the smallest disk, because only commits caused a measurement"),
    Found(0x9FB, "a burst took the working room; later, a leader counted no follower's disk"),
    Found(0x92A, "the log outgrew the disk of a dead node, of which its new leader had not heard"),
    Found(0xAB6, "the same with a node that was cut off"),
    Found(0xE31, "simulation: the operator did not free a disk that an admission needed"),
    Found(0xBF5, "the same, and that follower removed no file before it had reached its snapshot"),
    Found(0xBEA, "simulation: a leader whose address another machine had was expected to count"),
]
# None of these seeds has the clients of `programs.py`.
BEFORE_POLLERS = [
    *BEFORE_FAILING,
    Found(0x8D2, "before the first parcel, a new leader let retries into the working room"),
    Found(0x8E8, "a new leader appended more overdue retries at once than a disk had room for"),
    Found(0xB87, "the same after a hand-over"),
    Found(0x11D8, "the removal of a member left a majority that needed a full disk"),
    Found(0x15E2, "popped messages stayed, because their retries found no room"),
    Found(0x19F7, "a leader erased the smallest disk's size while a larger one was unheard"),
    Found(0x1ABD, "simulation: a follower whose small disk was full too was expected to lead"),
    Found(0x20ED, "a follower stopped, because the cut of its log wrote zeros into a hole"),
    Found(0x27C2, "retries had no limit once the log had outgrown a silent voter's disk a little"),
    Found(0xEF7, "simulation: a disk with other files and enough room was expected to be full"),
    Found(0x1272, "the log outgrew the disk of a learner just before its promotion"),
    Found(0x3F85, "a leader without the working room stayed; its followers had little more"),
    Found(0x4A2D, "simulation: a node that had reached former machines was not to ask for help"),
    Found(0x6232, "retries took the last working room while other files filled a majority"),
    Found(0x9672, "simulation: a fenced node's stop ended the wait for an election at once"),
    Found(0x41AE89DAE2BB, "a leader that was closing still claimed its lease"),
    Found(0x79, "simulation: a carried message was owed after it had expired in the archive"),
]
# Add a new seed here.
FOUND = [
    *BEFORE_POLLERS,
]
