"""The rule that finds a slow member by comparing the members with each other (docs/adr/0013).

A member is suspect if one of its delays exceeds a floor plus four times what a majority achieves
without it. So equally slow members are never suspect, and neither is one whose load would slow the
others too. It is slow once it has been suspect for `PROOF_MS` longer than not.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from ledgermq.dledger.ids import NodeId

PROOF_MS = 4400
_FACTOR = 4
# A move helps if the others can get this many times the CPU time that a stalled member gets.
_CPU_FACTOR = 2.5
# A read in a thread or a round trip waits for an event loop about this often.
_LOOP_WAITS = 2
# The delay of a pair without measurements.
_UNKNOWN_MS = 1 << 40


@dataclass(frozen=True, slots=True)
class Vitals:
    """The delays that one member has measured within the last two seconds.

    Attributes:
        lag_ms: how late its event loop runs a timer.
        stall_ms: the part of that lag which its own work does not explain.
        read_ms: a read of its log.
        fsync_ms: an fsync of its log.
        trips_ms: by peer, the part of a probe's round trip that distance and load do not explain.
        rest_ms: the time left in which no slow leader should move, because this member has moved.
        is_active: it needs the others' measurements.
        cpu_share: the share of a core that it uses.
        bytes_per_ms: by peer, the highest rate at which entries and probes have arrived.
        tried_cpu_share, tried_bytes_per_ms: what it has achieved in a recent trial, if any.
    """

    lag_ms: int = 0
    stall_ms: int = 0
    read_ms: int = 0
    fsync_ms: int = 0
    trips_ms: dict[NodeId, int] = field(default_factory=dict)
    rest_ms: int = 0
    is_active: bool = False
    cpu_share: float = 0
    bytes_per_ms: dict[NodeId, int] = field(default_factory=dict)
    tried_cpu_share: float | None = None
    tried_bytes_per_ms: float | None = None

    @property
    def is_calm(self) -> bool:
        """Whether no delay is long enough to make a member suspect."""
        delays = self.stall_ms, self.read_ms, self.fsync_ms, *self.trips_ms.values()
        return max(delays) <= _LOWEST_FLOOR_MS


class Part(Enum):
    """What can be slow: the floor of the rule, and the words for a report."""

    PROCESS = 20, "its process stalls (CPU, swap or disk writes) for"
    READS = 25, "its disk reads take"
    NETWORK = 50, "its network delays entries by"
    FSYNC = 150, "its fsyncs take"

    def __init__(self, floor_ms: int, words: str) -> None:
        self.floor_ms = floor_ms
        self.words = words


_LOWEST_FLOOR_MS = min(part.floor_ms for part in Part)


class Symptom(NamedTuple):
    """A delay of one member, and that of a majority without it."""

    part: Part
    own_ms: int
    others_ms: int

    @property
    def delays_clients(self) -> bool:
        """Whether the member's clients notice it. The others commit without its fsyncs."""
        return self.part is not Part.FSYNC

    def __str__(self) -> str:
        return f"{self.part.words} {self.own_ms} ms, against {self.others_ms} ms at other nodes"


@dataclass(slots=True)
class Suspicion:
    """The evidence against one member.

    Attributes:
        symptom: the latest one.
        since_ms: the time of the first one.
        score_ms: rises to `PROOF_MS` while there is a symptom, and falls while there is none.
        is_slow: the score has reached `PROOF_MS`. That holds until it is 0 again.
    """

    symptom: Symptom
    since_ms: int
    score_ms: int = 0
    is_slow: bool = False

    def update(self, symptom: Symptom | None, elapsed_ms: int) -> None:
        """Count the result of one comparison."""
        self.symptom = symptom or self.symptom
        self.score_ms = min(self.score_ms + (elapsed_ms if symptom else -elapsed_ms), PROOF_MS)
        self.is_slow |= self.is_acute

    @property
    def is_acute(self) -> bool:
        """Whether the member is slow, and is not recovering."""
        return self.score_ms == PROOF_MS


def find_symptom(member: NodeId, vitals: Mapping[NodeId, Vitals], quorum: int) -> Symptom | None:
    """Return why a member is suspect; None also if the other `vitals` are not a majority's."""
    others = {peer: found for peer, found in vitals.items() if peer != member}
    if member not in vitals or len(others) < quorum:
        return None
    own, rest = vitals[member], others.values()
    lag_ms = _nth((v.lag_ms for v in rest), quorum)
    read_ms = _nth((v.read_ms for v in rest), quorum)
    fsync_ms = _nth((v.fsync_ms for v in rest), quorum)
    trip_ms = _trip_to_majority_ms(member, vitals, quorum)
    if not _can_exceed((v.tried_cpu_share for v in rest), _CPU_FACTOR * own.cpu_share, quorum):
        return None  # a lack of CPU time causes all kinds of delay
    sent = sum(v.bytes_per_ms.get(member, 0) for v in rest)
    if not _can_exceed((v.tried_bytes_per_ms for v in rest), _FACTOR * sent, quorum):
        trip_ms = 0
    # Each symptom, with the lag of the event loops that its delay includes.
    for symptom, included_ms in (
        (Symptom(Part.PROCESS, own.stall_ms, lag_ms), 0),
        (Symptom(Part.READS, own.read_ms, read_ms), own.lag_ms),
        (Symptom(Part.NETWORK, trip_ms, best_trip_ms(others, quorum)), own.lag_ms + lag_ms),
        (Symptom(Part.FSYNC, own.fsync_ms, fsync_ms), own.lag_ms),
    ):
        limit_ms = symptom.part.floor_ms + _FACTOR * symptom.others_ms + _LOOP_WAITS * included_ms
        if limit_ms < symptom.own_ms < _UNKNOWN_MS:
            return symptom
    return None


def _can_exceed(tried: Iterable[float | None], needed: float, quorum: int) -> bool:
    """Return False if the trials show that no majority achieves more than `needed`."""
    return sum(found is None or found > needed for found in tried) >= quorum


def best_trip_ms(vitals: Mapping[NodeId, Vitals], quorum: int) -> int:
    """Return the delay with which the best leader among these members would reach a majority."""
    return _nth((_trip_to_majority_ms(member, vitals, quorum) for member in vitals), 1)


def _trip_to_majority_ms(member: NodeId, vitals: Mapping[NodeId, Vitals], quorum: int) -> int:
    own = vitals[member].trips_ms
    pairs = (
        max(own.get(peer, _UNKNOWN_MS), its.trips_ms.get(member, _UNKNOWN_MS))
        for peer, its in vitals.items()
        if peer != member
    )
    return _nth(pairs, quorum - 1)


def _nth(delays: Iterable[int], n: int) -> int:
    """Return the lowest delay that `n` of these achieve."""
    ordered = sorted(delays)
    return ordered[n - 1] if 0 < n <= len(ordered) else _UNKNOWN_MS
