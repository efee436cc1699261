"""Raft without I/O: events in, effects out.

The core knows runs of (term, count), not bodies, so a thousand appended entries are one step. It
follows the Raft paper, with pre-vote, check-quorum, leadership transfer and pipelining. Also:

- A follower acknowledges the last durable entry that it has compared with this leader's log, never
  the end of its log. A late or repeated push never truncates identical entries.
- A leader's knowledge of a follower belongs to one connection; responses of an old one are dropped.
- An empty log ends at index -1 and term -1. The first elected term is 1.
"""
