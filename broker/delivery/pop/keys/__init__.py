"""Order by key: a consumer group leases single keys of a queue, so a stuck key delays no other.

For each consumer group and queue, the leader keeps a *cursor*, and a *row* for each key with
unfinished messages before it. A message before the cursor is finished, unless its key has a row and
its offset is at least that row's `first`. So a finished key has no state, and a key with a million
waiting messages has one row. In a lite consumer group with many rows, those of names without a
subscriber are *parked*: they mean the same, but take little memory (`parked.py`).

The group's stored offset is the lowest `first`, or the cursor. Whatever knows only that offset,
such as a cut or a restore, may repeat messages but skips none.
"""
