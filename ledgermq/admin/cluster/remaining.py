"""Decides whether a drained broker may stop."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, TopicConfig
from ledgermq.remoting.names import CELERY_BUS, DLQ_PREFIX, RETRY_PREFIX

from .placement import open_queues
from .uncounted import Uncounted

_NAMED_TOPICS = 5


@dataclass(frozen=True, slots=True)
class Remaining:
    """What a broker must still deliver.

    Attributes:
        unread: consumer group -> its backlog, retries included.
        stored: number of messages stored today; it grows while producers send.
        delayed: delayed messages and retries that are not due.
        transactions: open transactions.
        timers: timer messages of RocketMQ 5.
        undelivered: the kinds of pending messages that a ledgermq broker reports in place of
            `delayed`, `transactions` and `timers`.
        uncounted: kinds of messages that the broker may hold, but that cannot be counted.
        topics: consumer group -> the topics of its backlog; only at a ledgermq broker.
        without_reader: topic that no consumer group reads -> its messages; likewise.
    """

    unread: Mapping[str, int]
    stored: int
    delayed: int = 0
    transactions: int = 0
    timers: int = 0
    undelivered: str = ""
    uncounted: Sequence[Uncounted] = ()
    topics: Mapping[str, Sequence[str]] = field(default_factory=dict)
    without_reader: Mapping[str, int] = field(default_factory=dict)

    @property
    def is_empty(self) -> bool:
        """Whether no message is left."""
        return not self.lines()

    def without(self, groups: Collection[str]) -> Remaining:
        """Return a copy without the backlog of these consumer groups."""
        return replace(self, unread={g: n for g, n in self.unread.items() if g not in groups})

    def without_topics(self, topics: Collection[str]) -> Remaining:
        """Return a copy in which these topics need no consumer group."""
        left = {topic: n for topic, n in self.without_reader.items() if topic not in topics}
        return replace(self, without_reader=left)

    def lines(self) -> list[str]:
        """Return a line for each kind of remaining messages."""
        groups = sorted((name, count) for name, count in self.unread.items() if count)
        found = [f"{n} messages are not read by {name}{self._where(name)}" for name, n in groups]
        found += [
            f"{count} messages of {topic} have no consumer group"
            for topic, count in sorted(self.without_reader.items())
        ]
        for count, what in (
            (self.delayed, "delayed messages and retries are not due"),
            (self.transactions, "transactions are open"),
            (self.timers, "timer messages are not due"),
        ):
            found += [f"{count} {what}"] if count else []
        found += [f"cannot count {kind.subject}. {kind.next_step}" for kind in self.uncounted]
        return found + ([f"it still holds {self.undelivered}"] if self.undelivered else [])

    def _where(self, group: str) -> str:
        topics = self.topics.get(group, ())
        more = ", …" if len(topics) > _NAMED_TOPICS else ""
        return f", in {', '.join(topics[:_NAMED_TOPICS])}{more}" if topics else ""


def needs_reader(topic: str) -> bool:
    """Whether a topic's messages are lost if no consumer group reads them.

    Dead letters are copied instead, and processes read Celery's bus without a consumer group.
    """
    return not topic.startswith(DLQ_PREFIX) and not CELERY_BUS.fullmatch(topic)


def behind(ends: Mapping[int, tuple[int, int]], done: Mapping[int, int]) -> int:
    """Return how many messages of an internal topic are not processed.

    Args:
        ends: the first and the next offset of each queue.
        done: the offset up to which each queue is processed; absent if nothing is processed.
    """
    return sum(max(end - max(done.get(q, 0), begin), 0) for q, (begin, end) in ends.items())


def implied_readers(
    topics: Mapping[str, TopicConfig], groups: Collection[str], known: Iterable[tuple[str, str]]
) -> set[tuple[str, str]]:
    """Return the pairs (topic, consumer group) whose messages a broker must deliver.

    A consumer group has no offset in a topic before it has read there, so offsets do not show all.

    Args:
        topics: all topics of the broker, including retry topics.
        groups: the consumer groups of the broker.
        known: the pairs that have offsets or consumers at any broker.
    """
    pairs = set(known)
    pairs |= {(n, g) for n, t in topics.items() if (g := t.attributes.get(KEEP_UNREAD_FOR))}
    pairs |= {(f"{RETRY_PREFIX}{group}_{topic}", group) for topic, group in pairs}
    pairs |= {(RETRY_PREFIX + group, group) for group in groups}
    return {(topic, group) for topic, group in pairs if topic in topics}


def topics_without_other_broker(
    mine: Mapping[str, TopicConfig], others: list[Mapping[str, TopicConfig]]
) -> list[str]:
    """Return the topics whose producers would have no broker without this one.

    Args:
        mine: the topics of the broker to drain.
        others: the topics of each other broker.
    """
    elsewhere = {name for table in others for name, topic in table.items() if open_queues(topic)}
    return sorted(
        name for name, topic in mine.items() if open_queues(topic) and name not in elsewhere
    )
