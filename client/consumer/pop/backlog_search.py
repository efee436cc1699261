"""The pops of one `receive`, which must not end empty in the middle of a backlog.

A broker limits the time for which a pop reads the disk. On a slow disk, a pop with a filter can
therefore be empty although matching messages follow; the next pop continues from there.
"""

import math
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.tasks import gather
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.message import MessageExt

from .pops import Pops

# A pop that has used up its time for reads has taken longer than this, or than a quarter of its
# invisible time. Only that shows it at brokers of 0.10.0, whose rest omits the last queue read.
_READ_MS: Final = 200
# A search ends after so many pops in a row without progress, as at the limit of leased messages.
_MAX_IDLE_POPS: Final = 3


class BacklogSearch:
    """Remembers the sources whose last pop may have stopped before the end of the backlog."""

    def __init__(self, pops: Pops, max_messages: int, invisible_ms: int) -> None:
        self._pops = pops
        self._max_messages = max_messages
        self._invisible_ms = invisible_ms
        # The rest that each of them has reported.
        self._unfinished: dict[MessageQueue, int] = {}

    async def pop(self, source: MessageQueue, wait_ms: int) -> list[MessageExt]:
        """Pop once."""
        begin_ms = mono_ms()
        found = await self._pops.pop(source, self._max_messages, wait_ms, self._invisible_ms)
        if not found.messages:
            is_slow = mono_ms() - begin_ms >= min(_READ_MS, self._invisible_ms // 4)
            if found.rest or (is_slow and self._pops.has_filter(source.topic)):
                self._unfinished[source] = found.rest
            else:
                self._unfinished.pop(source, None)
        return [message for message, _ in found.messages]

    async def finish(self) -> list[MessageExt]:
        """Return the first messages that further pops find in the unfinished sources."""
        for source in list(self._unfinished):
            if self._pops.has_source(source) and (messages := await self._search(source)):
                return messages
        return []

    async def _search(self, source: MessageQueue) -> list[MessageExt]:
        """Pop while that advances, up to the present ends, so that new messages cannot prolong it.

        Progress shows in the group's offsets; for a group that is ordered by key, in the rest.
        """
        ends: dict[MessageQueue, int] = {}
        least_unread = least_rest = math.inf
        idle_pops = 0
        while idle_pops < _MAX_IDLE_POPS:
            messages = await self.pop(source, 0)
            if messages or source not in self._unfinished:
                return messages
            ends = ends or await self._ends(source)
            unread, rest = await self._unread(ends), self._unfinished[source]
            if not unread:
                break
            idle_pops = 0 if unread < least_unread or rest < least_rest else idle_pops + 1
            least_unread, least_rest = min(unread, least_unread), min(rest, least_rest)
        return []

    async def _ends(self, source: MessageQueue) -> dict[MessageQueue, int]:
        pops, queues = self._pops, self._pops.queues_of(source)
        ends = await gather(*(pops.calls.max_offset(queue, pops.timeout_ms) for queue in queues))
        return dict(zip(queues, ends, strict=True))

    async def _unread(self, ends: dict[MessageQueue, int]) -> int:
        pops = self._pops
        offsets = await gather(*(pops.calls.committed(queue, pops.timeout_ms) for queue in ends))
        pairs = zip(ends.values(), offsets, strict=True)
        return sum(max(end - (offset or 0), 0) for end, offset in pairs)
