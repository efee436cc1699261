"""Keeps what an ordered member has finished in a queue for the queue's next holder. No I/O.

The notes are only in the leader's memory. Without one, the next holder repeats these messages.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, assert_never

from ledgermq.remoting.bodies.consumer import Finished

from .group_events import (
    GroupDeleted,
    GroupEvent,
    LeadershipChanged,
    MemberJoined,
    MemberLeft,
    OffsetsReset,
    TopicChanged,
    TopicDeleted,
)

# The oldest notes are dropped above this number of messages; each note adds `_OVERHEAD`.
MAX_MESSAGES: Final = 250_000
_OVERHEAD: Final = 8
# Replaces a note from a reset until the next lock or renewal: an older one may be under way.
_RESET: Final = Finished()

# Consumer group, topic and queue id.
_Key = tuple[str, str, int]


class FinishedNotes:
    """The last note of each queue, until its consumer offset is moved or reset."""

    def __init__(self) -> None:
        # A plain dictionary finds its first key slowly after many removals.
        self._notes = OrderedDict[_Key, Finished]()
        self._keys: dict[str, dict[_Key, None]] = {}  # those of `_notes`, by consumer group
        # The client that has got a note, and has not unlocked since.
        self._readers: dict[_Key, str] = {}
        self._size = 0

    def put(self, key: _Key, note: Finished) -> None:
        """Keep the note of a holder that unlocks."""
        if self._notes.get(key) is not _RESET:
            self._drop(key)
            self._notes[key] = note
            self._keys.setdefault(key[0], {})[key] = None
            self._size += len(note.messages) + _OVERHEAD
        while self._size > MAX_MESSAGES:
            self._drop(next(iter(self._notes)))

    def locked(self, key: _Key, client: str) -> Finished | None:
        """Return the note for a queue's holder. It is kept, because the response may be lost.

        A holder that has vanished may have repeated a part of a key's messages, so its note goes.
        """
        note = self._notes.get(key)
        if note is _RESET or (note and self._readers.setdefault(key, client) != client):
            self._drop(key)
        return self._notes.get(key)

    def unlocked(self, key: _Key, client: str) -> None:
        """Record that a holder has left; it has replaced its note if that is outdated."""
        if self._readers.get(key) == client:
            del self._readers[key]

    def committed(self, key: _Key, offset: int) -> None:
        """Drop the note of another offset: a consumer that returns to it wants all messages."""
        if (note := self._notes.get(key, _RESET)) is not _RESET and note.offset != offset:
            self._drop(key)

    def ignored(self, key: _Key) -> None:
        """Drop a note that a reader lacks. After its repeats, the later ones must follow."""
        self.committed(key, -1)

    def apply(self, event: GroupEvent) -> None:
        """A note outlasts its member, but no reset, and no reader that cannot use it."""
        match event:
            case MemberJoined(group, member):
                if member.polls and not member.is_idle:
                    for key in [k for k in self._keys.get(group, ()) if k[1] in member.topics]:
                        self.ignored(key)
            case OffsetsReset(offsets):
                self._reset(offsets)
            case GroupDeleted(group):
                self._reset(list(self._keys.get(group, ())))
            case TopicDeleted(topic):
                self._reset([key for key in self._notes if key[1] == topic])
            case LeadershipChanged():
                # Another leader may reset the offsets.
                self._notes, self._keys, self._readers, self._size = OrderedDict(), {}, {}, 0
            case MemberLeft() | TopicChanged():
                pass
            case _:
                assert_never(event)

    def _reset(self, keys: Iterable[_Key]) -> None:
        for key in keys:
            self.put(key, _RESET)

    def _drop(self, key: _Key) -> None:
        self._readers.pop(key, None)
        if note := self._notes.pop(key, None):
            self._size -= len(note.messages) + _OVERHEAD
            del self._keys[key[0]][key]
            if not self._keys[key[0]]:
                del self._keys[key[0]]
