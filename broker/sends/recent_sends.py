"""The window of recent sends, in which a leader finds the earlier attempt of a send by its key.

`repeat_rules.py` decides what is a repeat.
"""

import asyncio
from collections.abc import Container, Iterable, Sequence

from ledgermq.base.clock import mono_ms
from ledgermq.base.last_entries import LastEntries
from ledgermq.remoting.message.record import peek_record

from .rules import property_value

# The window: sends of the last 3 to 6 s, at most twice this number. Clients give up after 3 s.
_MAX_SENDS = 8192
_PERIOD_MS = 3000
# The keys of so many repeats stay in the window, because a first attempt may arrive after them.
_MAX_REPEATS = 2048


class Sent:
    """Messages that were appended together.

    Attributes:
        keys: their unique keys.
        offsets: their physical offsets, once they are committed.
        begin_ms: when they arrived.
        answered_ms: when the responses were sent, also those with an error.
    """

    __slots__ = ("_numbers", "answered_ms", "begin_ms", "keys", "offsets", "waiting")

    def __init__(self, keys: Sequence[str | None]) -> None:
        self.keys = keys
        self.offsets: Sequence[int] = ()
        self.begin_ms = 0
        self.answered_ms: int | None = None
        self.waiting: asyncio.Event | None = None
        # Key -> number of its message. A new leader has thousands in one object.
        self._numbers: dict[str | None, int] | None = None

    def number_of(self, key: str) -> int:
        """Return the number of the message with this key, from 0."""
        if self._numbers is None or key not in self._numbers:  # a large batch grows in steps
            self._numbers = {known: number for number, known in enumerate(self.keys)}
        return self._numbers[key]

    def settle(self, offsets: Sequence[int]) -> int:
        """Record the outcome, which is now sent to the client; no offsets mean an error.

        Returns:
            The milliseconds since the arrival.
        """
        self.offsets = offsets
        self.answered_ms = mono_ms()
        if self.waiting is not None:
            self.waiting.set()
        return self.answered_ms - self.begin_ms

    @property
    def is_rejected(self) -> bool:
        """Whether the client got an error."""
        return self.answered_ms is not None and not self.offsets

    async def offset_of(self, key: str) -> int | None:
        """Wait until the messages are committed; return the offset of one, None if not stored."""
        if self.answered_ms is None:
            self.waiting = self.waiting or asyncio.Event()
            await self.waiting.wait()
        return self.offsets[self.number_of(key)] if self.offsets else None


def _new_half() -> dict[str | None, Sent | None]:
    """Return a half of the window without sends; its key None is a dummy.

    With one key that is not a string, CPython stores the hashes in the dictionary's table. Else it
    reads them from the strings, which are not in the CPU cache.
    """
    return {None: None}


class RecentSends:
    """The window of recent sends, by unique key.

    Attributes:
        keys: the unique keys in the two halves of the window; for reading only.
    """

    def __init__(self) -> None:
        # None: several messages have the key, so a further one is not a repeat.
        self._young: dict[str | None, Sent | None] = _new_half()
        self._old: dict[str | None, Sent | None] = {}
        self.keys: tuple[Container[str | None], Container[str | None]] = self._young, self._old
        self._begin_ms = 0
        self._newest_old: Sent | None = None
        self._repeats = LastEntries[str, None](_MAX_REPEATS)

    def rotate(self) -> int:
        """Drop the older half of the window when it has expired; return the current time."""
        now_ms = mono_ms()
        is_due = now_ms - self._begin_ms >= _PERIOD_MS or len(self._young) >= _MAX_SENDS
        # The key index has a send only after its commit.
        if is_due and (self._newest_old is None or self._newest_old.answered_ms is not None):
            self._start_half(self._young, now_ms)
        return now_ms

    def _start_half(self, old: dict[str | None, Sent | None], now_ms: int) -> None:
        self._young, self._old, self._begin_ms = _new_half(), old, now_ms
        self.keys = self._young, old
        self._newest_old = next(reversed(old.values()), None)
        without_offsets = Sent(())
        without_offsets.settle(())
        for key in self._repeats:
            old.setdefault(key, without_offsets)

    def is_reused(self, key: str) -> bool:
        """Whether several messages had a key in `keys`; another one is then no duplicate."""
        if self.get(key) is not None:
            return False
        self._young[key] = None
        return True

    def add_new(self, sent: Sent, begin_ms: int) -> None:
        """A faster `add` for messages whose keys are distinct and not in `keys`.

        The caller gets `begin_ms` from `rotate`, once for a whole batch.
        """
        sent.begin_ms = begin_ms
        young = self._young
        for key in sent.keys:
            young[key] = sent

    def add(self, sent: Sent) -> None:
        """Add messages that were appended."""
        sent.begin_ms = self.rotate()
        self.add_keys(sent, sent.keys)

    def add_keys(self, sent: Sent, keys: Iterable[str | None]) -> None:
        """Add some of their keys."""
        young, old = self._young, self._old
        for key in keys:
            if key and (key in young or key in old):
                earlier = self.get(key)
                young[key] = sent if earlier is not None and earlier.is_rejected else None
            elif key:
                young[key] = sent

    def take_over(self, records: Iterable[bytes]) -> None:
        """Start as a new leader, with the records whose responses the old one may not have sent."""
        self._start_half({}, mono_ms())
        peeks = [peek_record(record) for record in records]
        sent = Sent([unique_key(peek.properties) for peek in peeks])
        sent.settle([peek.physical_offset for peek in peeks])
        self.add(sent)

    def add_repeat(self, key: str, sent: Sent) -> None:
        """Replace the earlier attempts of a send, whose first message has this key."""
        sent.begin_ms = self.rotate()
        self._young[key] = sent
        self._repeats.put(key, None)

    def get(self, key: str) -> Sent | None:
        """Return the send with this key, unless there are several."""
        return self._young[key] if key in self._young else self._old.get(key)


def unique_key(properties: bytes) -> str | None:
    """Return the id that the client has given a message."""
    return property_value(properties.decode(errors="replace"), "UNIQ_KEY")
