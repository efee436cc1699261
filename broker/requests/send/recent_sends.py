"""Detects duplicates: sends that repeat an earlier one whose response was lost.

After a lost connection a client sends its message again, maybe to another node. The broker stores
the message only once if the first response cannot have reached the client. In doubt it stores both,
because a program may send one message object many times, and all copies have the same unique key.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Container, Iterable, Sequence

from ledgermq.base.clock import mono_ms
from ledgermq.broker.delivery.delay_rules import HELD_UNTIL, TIMER_OUT
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.message.properties import PropertyName, decode_properties
from ledgermq.remoting.message.record import MAX_TOPIC_V1_BYTES, RecordPeek, peek_record

from .rules import property_value

# The window: sends of the last 3 to 6 s, at most twice this number. Clients give up after 3 s.
_MAX_SENDS = 8192
_PERIOD_MS = 3000
# A response may be lost if the connection is lost so soon after it.
_DELIVERY_MS = 200
# A leader may notice the loss of a connection to a follower later than the follower does.
_LOSS_DELAY_S = 0.1
# Properties that differ between two attempts to send a delayed message: times, place, queue.
_ATTEMPT_PROPERTIES = frozenset({HELD_UNTIL, TIMER_OUT, PropertyName.REAL_QID})
# A record's fields from the number of deliveries on; body, topic and properties follow.
_TAIL = struct.Struct(">iqi")


class Sent:
    """Messages that were appended together.

    Attributes:
        connection: of the client or of the node that forwarded them; None: an earlier leader has
            appended them and cannot have responded.
        keys: their unique keys.
        clients: the address of each one's client, packed.
        offsets: their physical offsets, once they are committed.
        begin_ms: when they arrived.
        answered_ms: when the responses were sent, also those with an error.
    """

    __slots__ = (
        "_numbers", "answered_ms", "begin_ms", "clients", "connection", "keys", "offsets",
        "waiting",
    )  # fmt: skip

    def __init__(
        self,
        connection: Connection | None,
        keys: Sequence[str | None],
        clients: Sequence[bytes] = (),
    ) -> None:
        self.connection = connection
        self.keys = keys
        self.clients = clients
        self.offsets: Sequence[int] = ()
        self.begin_ms = 0
        self.answered_ms: int | None = None
        self.waiting: asyncio.Event | None = None
        # Key -> number of its message. A new leader has thousands in one object.
        self._numbers: dict[str | None, int] | None = None

    def number_of(self, key: str) -> int:
        """Return the number of the message with this key, from 0."""
        if self._numbers is None:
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

    def __init__(self, read_record: Callable[[int], Awaitable[bytes | None]]) -> None:
        """Start empty; `read_record` returns the visible record at a physical offset."""
        self._read_record = read_record
        # None: several messages have the key, so a further one is not a repeat.
        self._young: dict[str | None, Sent | None] = _new_half()
        self._old: dict[str | None, Sent | None] = {}
        self.keys: tuple[Container[str | None], Container[str | None]] = self._young, self._old
        self._begin_ms = 0
        # When other nodes lost the connections of clients whose sends they forward.
        self._lost_clients: dict[bytes, int] = {}

    def client_lost(self, address: bytes) -> None:
        """Another node has lost the connection of a client."""
        self.rotate()
        self._lost_clients[address] = mono_ms()

    def rotate(self) -> int:
        """Drop the older half of the window when it has expired; return the current time."""
        now_ms = mono_ms()
        size = max(len(self._young), len(self._lost_clients))
        if now_ms - self._begin_ms >= _PERIOD_MS or size >= _MAX_SENDS:
            self._start_half(self._young, now_ms)
            self._lost_clients = {
                address: ms
                for address, ms in self._lost_clients.items()
                if now_ms - ms < _PERIOD_MS and size < _MAX_SENDS
            }
        return now_ms

    def _start_half(self, old: dict[str | None, Sent | None], now_ms: int) -> None:
        self._young, self._old, self._begin_ms = _new_half(), old, now_ms
        self.keys = self._young, old

    def is_reused(self, key: str) -> bool:
        """Whether several messages had a key in `keys`; another one is then no duplicate."""
        if self._get(key) is not None:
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
        young, old = self._young, self._old
        for key in sent.keys:
            if key and (key in young or key in old):
                earlier = self._get(key)
                young[key] = sent if earlier is not None and earlier.is_rejected else None
            elif key:
                young[key] = sent

    def take_over(self, records: Iterable[bytes]) -> None:
        """Start as a new leader, with the records whose responses the old one may not have sent."""
        self._start_half({}, mono_ms())
        peeks = [peek_record(record) for record in records]
        sent = Sent(None, [_unique_key(peek.properties) for peek in peeks])
        sent.settle([peek.physical_offset for peek in peeks])
        self.add(sent)

    def _get(self, key: str) -> Sent | None:
        return self._young[key] if key in self._young else self._old.get(key)

    def find(self, key: str | None) -> Sent | None:
        """Return the earlier send of this key if its response was lost."""
        sent = self._get(key) if key else None
        return sent if key and sent is not None and self._has_lost_response(sent, key) else None

    def _has_lost_response(self, sent: Sent, key: str) -> bool:
        """Whether the response cannot have reached the client."""
        if sent.answered_ms is not None and mono_ms() - sent.answered_ms > 2 * _PERIOD_MS:
            return False  # the client has given up
        connection = sent.connection
        if connection is None:
            return True
        lost_ms = None if connection.unregistered else connection.lost_ms
        if lost_ms is None and self._lost_clients and sent.clients:
            lost_ms = self._lost_clients.get(sent.clients[sent.number_of(key)])
        if lost_ms is None or lost_ms < sent.begin_ms:
            return False
        return sent.answered_ms is None or lost_ms - sent.answered_ms < _DELIVERY_MS

    def claim(self, sent: Sent, *, marked: bool) -> list[Sent]:
        """Replace the earlier sends that `sent` may repeat.

        Args:
            sent: not appended yet.
            marked: the forwarding node has sent it before.

        Returns:
            The earlier send of each message; nothing if this is not a repeat.
        """
        keys = [key for key in sent.keys if key]
        earlier = [found for key in keys if (found := self._get(key)) is not None]
        if len(earlier) < len(sent.keys) or not (marked or any(map(self.find, keys))):
            return []
        sent.begin_ms = self.rotate()
        self._young.update(dict.fromkeys(keys, sent))
        return earlier

    async def stored(
        self, messages: Sequence[OutgoingRecord], earlier: Sequence[Sent]
    ) -> list[RecordPeek]:
        """Return the records of messages that repeat earlier ones.

        Nothing if one of them is not stored, differs, or may have been acknowledged.
        """
        found: list[RecordPeek] = []
        for message, sent in zip(messages, earlier, strict=True):
            record = await self._stored_record(message, sent)
            if record is None:
                return []
            found.append(peek_record(record))
        return found

    async def _stored_record(self, message: OutgoingRecord, sent: Sent) -> bytes | None:
        key = _unique_key(message.properties) or ""
        if sent.connection is not None and not self._has_lost_response(sent, key):
            try:
                async with asyncio.timeout(_LOSS_DELAY_S):
                    await sent.connection.lost.wait()
            except TimeoutError:
                return None
        offset = await sent.offset_of(key) if self._has_lost_response(sent, key) else None
        record = await self._read_record(offset) if offset is not None else None
        return record if record is not None and _is_stored(message, record) else None


def _is_stored(message: OutgoingRecord, record: bytes) -> bool:
    """Whether the record has the topic, body, properties and deliveries of the message."""
    properties = peek_record(record).properties
    topic = message.topic.encode()
    end = b"".join(
        (
            _TAIL.pack(
                message.reconsume_times, message.prepared_transaction_offset, len(message.body)
            ),
            message.body,
            len(topic).to_bytes(1 if len(topic) <= MAX_TOPIC_V1_BYTES else 2),
            topic,
            len(properties).to_bytes(2),
            properties,
        )
    )
    return record.endswith(end) and client_properties(properties) == client_properties(
        message.properties
    )


def client_properties(properties: bytes) -> dict[str, str]:
    """The properties without those by which a delayed message differs in each attempt."""
    found = decode_properties(properties)
    return {name: value for name, value in found.items() if name not in _ATTEMPT_PROPERTIES}


def _unique_key(properties: bytes) -> str | None:
    return property_value(properties.decode(errors="replace"), "UNIQ_KEY")
