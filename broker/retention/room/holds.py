"""The unread messages as the policy sees them, and the texts of its refusals. No I/O.

`consumers/health/unread/survey.py` finds them.
"""

import math
import shlex
from collections.abc import Collection, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from ledgermq.remoting.names import (
    CHECK_MAX_TIME_TOPIC,
    DLQ_PREFIX,
    HALF_TOPIC,
    HOLD_UNREAD,
    RETRY_PREFIX,
    SCHEDULE_TOPIC,
    TOOLS_GROUP,
    WHEEL_TOPIC,
)

from .limits import bytes_text

# Delayed messages and open transactions wait in these topics, and count as one topic: the first.
WAITING_TOPICS: Final = (WHEEL_TOPIC, SCHEDULE_TOPIC, HALF_TOPIC)
# A text has the commands for at most so many holders.
_NAMED_HOLDERS: Final = 3


class Strength(IntEnum):
    """How firmly messages are held."""

    # Read messages that a new consumer group or a reset asks for again. They stay only while the
    # disk has room.
    AGAIN = 0
    # Dead letters, and a topic that no program has read yet. When the disk needs room, a node that
    # carries keeps them, and other nodes remove them.
    UNCLAIMED = 1
    # A consumer group's backlog. A node that cannot carry keeps its files, and refuses sends.
    BACKLOG = 2
    # The messages of a topic with `keep.unread.for`. They stay at any age.
    KEPT = 3


class WayOut(NamedTuple):
    """How an operator ends a hold.

    Attributes:
        command: the arguments of `mqadmin` that give the messages up.
        reason: why the hold lasts; "" for a worker that is only stopped or slow.
        remedy: what ends the hold without a loss.
        key: the stuck key, if there is one.
        commits: the command moves the group's offsets, so the topic then counts as read.
    """

    command: str
    reason: str = ""
    remedy: str = "Let its consumers work"
    key: str | None = None
    commits: bool = False


class Hold(NamedTuple):
    """The messages of a topic that are held with one strength.

    Attributes:
        pos: the log position of the oldest one, or of its parcel.
        young_pos: the position of the oldest one that must stay when a disk needs room.
        number: how many they are.
        groups: the unread messages of each consumer group that holds some.
        ways_out: that of each of these groups.
    """

    topic: str
    strength: Strength
    pos: float
    young_pos: float
    number: int = 1
    groups: Mapping[str, int] = {}
    ways_out: Mapping[str, WayOut] = {}


class WaitingShare(NamedTuple):
    """The estimated bytes of a topic's delayed messages, or of a producer group's transactions.

    Attributes:
        is_system: it is a system topic, so `deleteTopic` ends only these messages.
    """

    topic: str
    producer_group: str | None
    size: int
    is_system: bool = False


class Sample(NamedTuple):
    """What a sample of the waiting messages shows.

    Attributes:
        size: the bytes from which it is drawn: `Waiting.size` without future end markers.
        discarded, largest: see `Waiting`.
    """

    size: int
    discarded: int
    largest: WaitingShare | None


class Waiting(NamedTuple):
    """Delayed messages and open transactions, which their services copy out of old files.

    Attributes:
        size: their bytes in the log, after such a copy.
        deliveries: the bytes of the copies that bring them to their topics.
        discarded: the estimated bytes of further delayed messages, which a deletion or a skip has
            given up. Unless it is 0, such messages get no copy when the disk needs room.
        largest: the topic that has most of the bytes.
        growth: the part of `size` that the log gets only with the first copies of half messages.
        sample: a survey fills only this field; `decide` takes `discarded` and `largest` from it.
    """

    number: int = 0
    size: int = 0
    deliveries: int = 0
    discarded: int = 0
    largest: WaitingShare | None = None
    growth: int = 0
    sample: Sample | None = None

    def is_mostly_of(self, topic: str) -> bool:
        """Whether a refusal would name this topic."""
        return self.largest is not None and self.largest.topic == topic


class Unread(NamedTuple):
    """The result of a survey.

    Attributes:
        sizes: by topic, the bytes of the held messages that must outlast their files.
        firsts: by topic and queue id, the offset of the first of them.
        unkept_pos: the local messages before this position need no parcel; see `Scope`.
        helpers: the consumer groups that hold messages in the oldest file. An `Action` has them
            only while that file is blocked.
        overdue: by queue, the offset after the popped messages whose retries have found no room.
            When their file is removed, they are copied to their retry topic instead of a parcel.
        unheld_bytes: the size of the popped messages that hold nothing. They get such copies too.
        unheld: by queue, the offset of the first of those messages if a parcel has it.
        growth: the part of `sizes` that the log gets only when the messages are first carried.
    """

    holds: Sequence[Hold] = ()
    sizes: Mapping[str, int] = {}
    firsts: Mapping[tuple[str, int], int] = {}
    waiting: Waiting = Waiting()
    unkept_pos: int = 0
    helpers: Collection[str] = ()
    overdue: Mapping[tuple[str, int], int] = {}
    unheld_bytes: int = 0
    unheld: Mapping[tuple[str, int], int] = {}
    growth: int = 0

    def largest(self, topics: Collection[str]) -> str:
        """Return the one of these topics that has the most unread bytes; "" without any."""
        return max(sorted(topics), key=lambda topic: self.sizes.get(topic, 0), default="")


class Scope(NamedTuple):
    """What a survey looks for. It follows from measurements, never from a decision.

    Attributes:
        unkept_pos: the archive has the local messages before this position.
        young_pos, old_ms: messages before this position, or with a store time up to this one, may
            go when a disk needs room.
        oldest_pos: the end of the oldest file.
        room: the least room that the log can have. Waiting messages that are far from filling it
            need no sample.
    """

    unkept_pos: int = 0
    young_pos: int = 0
    old_ms: float = -math.inf
    oldest_pos: int = 0
    room: float = 0


def held_text(unread: Unread, hold: Hold, number: int) -> str:
    """Describe so many messages of a hold."""
    size = held_bytes(unread, hold, number)
    return f"{number} unread messages of {hold.topic} ({bytes_text(size)})"


def held_bytes(unread: Unread, hold: Hold, number: int) -> int:
    """Estimate the bytes of so many messages of a hold."""
    return unread.sizes.get(hold.topic, 0) * min(number, hold.number) // max(hold.number, 1)


def refusal_text(unread: Unread, topic: str, cluster: str, closed: Collection[str] = ()) -> str:
    """Return why a topic takes no sends; see `holders_text`.

    The ways out are those of another `closed` topic if that has taken the room: it is twice as
    large, or it is larger and has the dead letters of a holder, which then cannot reject messages.
    The retries of its holders are only named, because its own commands cover them.
    """
    text = holders_text(unread, topic, cluster)
    sizes = {**unread.sizes, **dict.fromkeys(WAITING_TOPICS, unread.waiting.size)}
    groups = {group for hold in unread.holds if hold.topic == topic for group in hold.groups}
    letters = {DLQ_PREFIX + group for group in groups}
    retries = {f"{RETRY_PREFIX}{group}{end}" for group in groups for end in ("", f"_{topic}")}
    own = sizes.get(topic, 0)
    larger = [n for n in closed if sizes.get(n, 0) > (own if n in letters else 2 * own)]
    if largest := max(sorted(larger), key=lambda n: (n not in retries, sizes[n]), default=""):
        other = holders_text(unread, largest, cluster)
        first, last = (other, text) if largest in retries else (text, other)
        text = f"{first.partition('. ')[0]}, and {last}"
    return f"the broker's disk needs room, but {text}"


def holders_text(unread: Unread, topic: str, cluster: str) -> str:
    """Return who holds a topic's messages, and the ways out.

    The last words are commands, one for each large holder. None exposes another consumer group.
    """
    if topic in WAITING_TOPICS:
        return _waiting_text(unread.waiting, cluster)
    holds = [h for h in unread.holds if h.topic == topic and h.young_pos < math.inf]
    # The holder of a hold without consumer groups is "".
    holders = [(n, h, group) for h in holds for group, n in (h.groups or {"": h.number}).items()]
    (most, hold, first), *rest = sorted(holders, key=lambda one: (-one[0], -one[1].strength))
    # A group that keeps up needs no command.
    named = {first: hold} | {g: h for n, h, g in rest if n > most / 4 or g in unread.helpers}
    ways = {
        g: h.ways_out[g] if g else way_out_of_unclaimed(topic, cluster) for g, h in named.items()
    }
    if ways[first].commits:
        ways.pop("", None)
    held, (way, *others) = held_text(unread, hold, most), ways.values()
    cause = f"consumer group {first} holds {held}" if first else f"{held} {way.reason}"
    cause += f"; {way.reason}" * bool(first and way.reason)
    if further := [group or "the topic itself" for group in ways][1:]:
        more = len(ways) - _NAMED_HOLDERS
        cause += f"; further holders: {', '.join(further[: _NAMED_HOLDERS - 1])}"
        cause += f" and {more} more" * (more > 0)
    commands = [one.command for one in (way, *others)[:_NAMED_HOLDERS]]
    return f"{cause}. {advice_text(way.remedy, commands)}"


def advice_text(remedy: str, commands: Sequence[str]) -> str:
    """Return a sentence with the ways out of a refusal."""
    typed = " && ".join(f"mqadmin {command}" for command in commands)
    return f"{remedy}, enlarge the disk, or give these messages up: {typed}"


def way_out_of_unclaimed(topic: str, cluster: str) -> WayOut:
    """Return how an operator ends a hold that no consumer group has."""
    if topic.startswith(DLQ_PREFIX):
        command = ["updateTopic", "-c", cluster, "-t", topic, "-a", f"+{HOLD_UNREAD}=false"]
        reason = f"are dead letters of consumer group {topic.removeprefix(DLQ_PREFIX)}"
        return WayOut(shlex.join(command), reason, "Replay them")
    if topic == CHECK_MAX_TIME_TOPIC:  # only the broker may change a system topic
        skip = f"skipAccumulatedMessage -g {TOOLS_GROUP} -t {topic}"
        return WayOut(skip, "are abandoned transactions", "Consume them")
    mark = shlex.join(["markTopicRead", "-t", topic])
    return WayOut(mark, "wait for the topic's first consumer", "Start one")


def _waiting_text(waiting: Waiting, cluster: str) -> str:
    cause = f"{waiting.number} messages ({bytes_text(waiting.size)}) are delayed or in open"
    cause += " transactions"
    if waiting.largest is None:  # the next survey reads the sample
        return f"{cause}. Wait until they are delivered, enlarge the disk, or run: mqadmin doctor"
    topic, producers, size, is_system = waiting.largest
    holder, remedy = f"delayed messages of {topic}", "Wait until they are due"
    loss = f"delete the topic {topic} with these and all its other messages"
    command = ["deleteTopic", "-c", cluster, "-t", topic]
    if producers is not None:
        holder = f"open transactions of producer group {producers} in {topic}"
        remedy = "Let a producer of that group end them"
    elif topic.startswith(RETRY_PREFIX):
        group = topic.removeprefix(RETRY_PREFIX)
        holder, loss = f"delayed retries of consumer group {group}", "give all its retries up"
        command = ["skipAccumulatedMessage", "-g", group, "-t", topic]
    cause += f"; about {bytes_text(size)} are {holder}"
    loss = "give these messages up" if is_system else loss
    return f"{cause}. {remedy}, enlarge the disk, or {loss}: mqadmin {shlex.join(command)}"
