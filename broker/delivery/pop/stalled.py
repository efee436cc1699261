"""Expired pops whose retries find no room on the disks.

Their consumer group pops these messages again from where they are, so a full disk drains without
any copy. Only a copy can count a delivery, so such a repetition uses up no retry.
"""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable
from typing import Final

from sortedcontainers import SortedDict

from ledgermq.base import budget
from ledgermq.broker.interfaces import OnWritten
from ledgermq.broker.state.offset_keys import GroupQueue

from .invisible import Invisible, InvisibleTable, Popped
from .pop_notes import PopNotes

# Retention has this time to make room for the copies, which move a poison message on.
_STALLED_MS: Final = 3000


class StalledPops:
    """Each round of redeliveries renews the list.

    Attributes:
        by_group: the pop of each message, by consumer group, queue and offset.
        dead: the pop and the offset of messages that have no retry left. They wait for room.
    """

    def __init__(
        self, invisible: InvisibleTable, notes: PopNotes, leaving: Container[Invisible]
    ) -> None:
        """The pops in `leaving` get their copies now, because their file goes."""
        self._invisible = invisible
        self._notes = notes
        self._leaving = leaving
        self.by_group: dict[str, dict[GroupQueue, SortedDict[int, Invisible]]] = {}
        self.dead: set[tuple[Invisible, int]] = set()

    def clear(self) -> None:
        """Call it when no copy waits for room."""
        self.by_group, self.dead = {}, set()

    async def renew(self, refused: Iterable[Invisible], now_ms: int) -> list[GroupQueue]:
        """List the pops that have waited long enough for their copies; return their queues."""
        found = defaultdict[GroupQueue, dict[int, Invisible]](dict)
        self.dead = {(one, offset) for one, offset in self.dead if one in self._invisible}
        for one in (one for one in refused if one.visible_ms <= now_ms - _STALLED_MS):
            for offset in one.note.offsets if one in self._invisible else ():
                if (one, offset) not in self.dead:
                    found[one.note.handle.queue][offset] = one
            await budget.pause()
        self.by_group = {}
        for queue, pops in found.items():
            self.by_group.setdefault(queue.group, {})[queue] = SortedDict(pops)
        return list(found)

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
        ended = [self._invisible.end(one.note.handle, note.offsets) for one in former]
        note_offset, note_pos = min(o.note_offset for o in former), max(o.note_pos for o in former)
        again = self._invisible.add(note, note_offset, note_pos, now_ms)
        self._notes.write([*filter(None, ended), note], on_done, again=[again])
