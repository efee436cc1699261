"""Who holds which messages by docs/retention.md, derived only from what the clients have done.

The model has the holds that are certain. A release counts from its request on, because it may take
effect without a response. A use counts once its leader has had the time to store it.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from tests.sim.invariants import require

from .marks import Mark
from .producer import QUEUES
from .truth import Place

if TYPE_CHECKING:
    from .group import Group
    from .member import Member

# A use is stored with the buffered offsets, so its leader must work for so many calls of `look`.
SETTLING_LOOKS = 4
_FIRST_READER = "its first consumer group"


class Use(NamedTuple):
    """A program's consumer group in a topic."""

    group: str
    topic: str


@dataclass
class Claim:
    """A request that uses a topic; the leader of `term` must store that use."""

    use: Use
    term: int
    leaves: int
    looks: int = 0


class Holds:
    """Checks each removal and each skip in the topics of `await_reader`.

    Attributes:
        is_calm: there are no faults, so a follower's report of a pull reaches the leader.
    """

    def __init__(self, group: Group) -> None:
        self.is_calm = True
        self._group, self._truth = group, group.truth
        # By topic and queue id: the offset after the last message that any leader has removed.
        self._removed: dict[tuple[str, int], int] = {}
        self._unread, self._marked, self._exempt = set[str](), set[str](), set[str]()
        self._holding: dict[Use, None] = {}
        self._claims: dict[Use, Claim] = {}
        # By queue id: the highest offset of any commit, and where the first certain use has begun.
        self._committed = defaultdict[Use, list[int]](lambda: [0] * QUEUES)
        self._starts: dict[Use, list[int]] = {}
        # The requests to leave a topic, and those of them that may still take effect.
        self._leaves, self._open_leaves = Counter[Use](), Counter[Use]()
        self._acknowledged = 0

    # --- what programs do ---------------------------------------------------------------------

    def await_reader(self, topic: str) -> None:
        """Watch a new topic."""
        self._unread.add(topic)
        self._removed |= {(topic, queue_id): 0 for queue_id in range(QUEUES)}

    def claim(self, use: Use, node: str) -> Claim | None:
        """Call it before a heartbeat, a pull or a pop; None: that request may change nothing."""
        leader = self._group.leader()
        if leader is None or self._open_leaves[use]:
            return None
        is_heard = self.is_calm or node == leader.config.address
        return Claim(use, _term(leader), self._leaves[use]) if is_heard else None

    def confirm(self, claim: Claim | None) -> None:
        """The request of a claim has succeeded."""
        if claim is not None and claim.use not in self._holding:
            self._claims.setdefault(claim.use, claim)

    def commit(self, use: Use, queue_id: int, offset: int) -> None:
        """Call it before a request with a commit."""
        self._committed[use][queue_id] = max(offset, self._committed[use][queue_id])
        if offset:
            self._unread.discard(use.topic)

    def look(self) -> None:
        """Begin the holds whose leader has stored further messages for long enough."""
        leader, before = self._group.leader(), self._acknowledged
        self._acknowledged = self._group.promises.acknowledged
        for use, claim in list(self._claims.items()):
            if leader is None or (claim.term, claim.leaves) != (_term(leader), self._leaves[use]):
                del self._claims[use]
            elif leader.machine.disk.room is not None:
                claim.looks = 0
            else:
                claim.looks += self.is_calm or self._acknowledged > before
                if claim.looks > SETTLING_LOOKS:
                    self._begin(self._claims.pop(use).use)

    def _begin(self, use: Use) -> None:
        """A new consumer group does not hold the messages that have been read before."""
        self._holding[use] = None
        others = [at for one, at in self._committed.items() if one.topic == use.topic]
        if use.topic in self._marked:
            others.append([len(self._queue(use.topic, n)) for n in range(QUEUES)])
        self._starts.setdefault(use, [*map(max, zip([0] * QUEUES, *others, strict=True))])

    # --- what an operator does; call each before its request ----------------------------------

    def leave(self, use: Use) -> None:
        """No use counts again before `left`."""
        self._holding.pop(use, None)
        self._leaves[use] += 1
        self._open_leaves[use] += 1

    def left(self, use: Use) -> None:
        """The broker has accepted or rejected a request to leave."""
        self._open_leaves[use] -= 1

    def mark_read(self, topic: str) -> None:
        """The topic waits for no first consumer group."""
        self._unread.discard(topic)
        self._marked.add(topic)

    def exempt(self, group: str) -> None:
        """A consumer group gets `hold.unread=false`."""
        self._exempt.add(group)

    # --- rules --------------------------------------------------------------------------------

    def removes(self, leader: Member, index: int) -> None:
        """Check that each held message before `index` has a later copy."""
        if not self._removed or _term(leader) < self._truth.terms[-1]:
            return  # a deposed leader's removal is never committed
        for (topic, queue_id), first in self._removed.items():
            places = self._queue(topic, queue_id)[first:]
            gone = [place for place in places if self._truth.last_index(place) < index]
            if gone:
                self._check(f"{leader.name} removes", topic, queue_id, gone[-1].queue_offset + 1)
                self._removed[topic, queue_id] = gone[-1].queue_offset + 1
            elif places and places[0].index < index and any(self._firsts(topic, queue_id)):
                self._group.marks[Mark.UNCOMMITTED_CARRIED] += 1

    def skipped(self, node: str, topic: str, queue_id: int, following: int) -> None:
        """Check a node's response that a queue begins at an offset."""
        if (topic, queue_id) in self._removed:
            self._check(f"{node} skips", topic, queue_id, following)

    def _check(self, what: str, topic: str, queue_id: int, following: int) -> None:
        for holder, first in self._firsts(topic, queue_id):
            text = f"{what} {topic}/{queue_id} before {following}; {holder} holds it from {first}"
            require(following <= first, "unread_messages_stay", text)

    def held_bytes(self, topic: str) -> int:
        """Return the size of the held messages of a topic."""
        size = 0
        for queue_id in range(QUEUES):
            places = self._queue(topic, queue_id)
            first = min((first for _, first in self._firsts(topic, queue_id)), default=len(places))
            size += sum(len(place.record) for place in places[first:])
        return size

    def _firsts(self, topic: str, queue_id: int) -> Iterator[tuple[str, int]]:
        """Yield each holder of a queue, with the offset of its first message."""
        stored = self._removed[topic, queue_id]
        if topic in self._unread:
            yield _FIRST_READER, stored
        for use in self._holding:
            if use.topic == topic and use.group not in self._exempt:
                start, committed = self._starts[use][queue_id], self._committed[use][queue_id]
                yield use.group, max(stored, start, committed)

    def _queue(self, topic: str, queue_id: int) -> list[Place]:
        return self._truth.queue(topic, self._truth.metadata.creation_index(topic), queue_id)


def _term(leader: Member) -> int:
    return leader.witness.hard_state[0]
