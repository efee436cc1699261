"""Counts the messages of a load. No I/O."""

from typing import NamedTuple

from ledgermq.client.result import MessageQueue

# A failed send may still arrive; older ones than these then count as repeated.
_MAX_UNSURE = 100_000


class Counts(NamedTuple):
    """The figures of a load.

    Attributes:
        received: the acknowledged messages that have arrived.
        repeated: the further arrivals of messages that had arrived before.
        lost: the acknowledged messages that a working broker group could not deliver.
        failed: the sends that were not acknowledged.
    """

    acknowledged: int = 0
    received: int = 0
    repeated: int = 0
    lost: int = 0
    failed: int = 0

    @property
    def awaited(self) -> int:
        """The acknowledged messages that have neither arrived nor are known to be lost."""
        return self.acknowledged - self.received - self.lost


class Place(NamedTuple):
    """Where and when a broker group has acknowledged a message."""

    queue: MessageQueue
    offset: int
    at_s: float


class Tally:
    """Follows each message, by its number, from its send to its arrival.

    Attributes:
        awaited: the acknowledged messages that have not arrived, the oldest first.
    """

    def __init__(self) -> None:
        self.awaited: dict[int, Place] = {}
        # Whether a send without an acknowledgement has arrived.
        self._unsure: dict[int, bool] = {}
        self._lost: set[int] = set()
        self._acknowledged = self._received = self._repeated = self._failed = 0

    @property
    def counts(self) -> Counts:
        """The present figures."""
        lost = len(self._lost)
        return Counts(self._acknowledged, self._received, self._repeated, lost, self._failed)

    def begin(self, number: int) -> None:
        """Note a send; its message can arrive before its acknowledgement."""
        self._unsure[number] = False
        if len(self._unsure) > _MAX_UNSURE:
            del self._unsure[next(iter(self._unsure))]

    def fail(self) -> None:
        """Note that a send was not acknowledged."""
        self._failed += 1

    def acknowledge(self, number: int, place: Place) -> None:
        """Note an acknowledgement."""
        self._acknowledged += 1
        if self._unsure.pop(number, False):
            self._received += 1
        else:
            self.awaited[number] = place

    def receive(self, number: int) -> bool:
        """Note an arrival; return whether it is the first one of this message."""
        if self.awaited.pop(number, None) or number in self._lost:
            self._lost.discard(number)
            self._received += 1
        elif self._unsure.get(number) is False:
            self._unsure[number] = True
        else:
            self._repeated += 1
            return False
        return True

    def lose(self, number: int) -> None:
        """Note that a working broker group does not have an acknowledged message."""
        if self.awaited.pop(number, None):
            self._lost.add(number)
