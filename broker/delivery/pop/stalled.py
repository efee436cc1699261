"""Expired pops whose retries find no room on the disks.

Their consumer group pops these messages again from where they are, so a full disk drains without
any copy. Only a copy can count a delivery, so such a repetition uses up no retry.

Its notes need room too. So a group gets one such message every few seconds, and further ones for
each that it acknowledges.
"""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable
from operator import attrgetter
from typing import Final

from ledgermq.base import budget
from ledgermq.broker.interfaces import OnWritten
from ledgermq.broker.state.offset_keys import GroupQueue

from .invisible import Handle, Invisible, InvisibleTable, Popped
from .pop_notes import PopNotes

# Retention has this time to make room for the copies, which move a poison message on.
_STALLED_MS: Final = 3000
_PER_ACK, _MAX_ALLOWED = 4, 4096


class StalledPops:
    """Each round of redeliveries renews the list.

    Attributes:
        by_group: the pop of each message, by consumer group, queue and offset.
        dead: the pop and the offset of messages that have no retry left. They wait for room.
        allowed: how many of these messages each group may pop now.
    """

    def __init__(
        self, invisible: InvisibleTable, notes: PopNotes, leaving: Container[Invisible]
    ) -> None:
        """The pops in `leaving` get their copies now, because their file goes."""
        self._invisible = invisible
        self._notes = notes
        self._leaving = leaving
        self.by_group: dict[str, dict[GroupQueue, dict[int, Invisible]]] = {}
        self.dead: set[tuple[Invisible, int]] = set()
        self.allowed: dict[str, int] = {}
        self._trial_ms = 0

    def clear(self) -> None:
        """Call it when no copy waits for room."""
        self.by_group, self.dead, self.allowed = {}, set(), {}

    def acknowledged(self, acks: Iterable[tuple[Handle, Collection[int]]]) -> None:
        """Allow further messages to the groups whose workers succeed."""
        for handle, offsets in acks:
            if (allowed := self.allowed.get(group := handle.queue.group)) is not None:
                self.allowed[group] = min(allowed + _PER_ACK * len(offsets), _MAX_ALLOWED)

    async def renew(self, refused: Iterable[Invisible], now_ms: int) -> list[GroupQueue]:
        """List the pops that have waited long enough for their copies; return their queues."""
        found = defaultdict[GroupQueue, dict[int, Invisible]](dict)
        self.dead = {(one, offset) for one, offset in self.dead if one in self._invisible}
        # Those that have waited longest are first, so a poison message does not get every trial.
        for one in sorted(refused, key=attrgetter("visible_ms")):
            is_stalled = one.visible_ms <= now_ms - _STALLED_MS and one in self._invisible
            for offset in one.note.offsets if is_stalled else ():
                if (one, offset) not in self.dead:
                    found[one.note.handle.queue][offset] = one
            await budget.pause()
        self.by_group = {}
        for queue, pops in found.items():
            self.by_group.setdefault(queue.group, {})[queue] = pops
        if has_trial := abs(now_ms - self._trial_ms) >= _STALLED_MS:
            self._trial_ms = now_ms
        for group in self.by_group:
            self.allowed[group] = max(self.allowed.get(group, 1), int(has_trial))
        return [queue for queue in found if self.allowed[queue.group]]

    def pop_of(self, queue: GroupQueue, offset: int) -> Invisible | None:
        """Return the pop of a message if it is still stalled."""
        pops = self.by_group.get(queue.group, {}).get(queue)
        one = pops.get(offset) if pops else None
        is_valid = one is not None and one in self._invisible and offset in one.note.offsets
        return one if is_valid and one not in self._leaving else None

    def pop_again(
        self, note: Popped, former: Collection[Invisible], now_ms: int, on_done: OnWritten
    ) -> None:
        """Move messages from their `former` pops to a new one, in a single write.

        The table has them before the commit, so that retention never misses them.
        """
        self.allowed[note.handle.queue.group] -= len(note.offsets)
        ended = [self._invisible.end(one.note.handle, note.offsets) for one in former]
        note_offset, note_pos = min(o.note_offset for o in former), max(o.note_pos for o in former)
        again = self._invisible.add(note, note_offset, note_pos, now_ms)
        self._notes.write([*filter(None, ended), note], on_done, again=[again])
