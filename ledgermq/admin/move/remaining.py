"""Judges whether a broker that producers have left may stop."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ledgermq.remoting.bodies.registration import TopicConfig

from .facts import PERM_WRITE
from .uncounted import Uncounted


@dataclass(frozen=True, slots=True)
class Remaining:
    """What a broker must still deliver.

    Attributes:
        unread: number of messages that each group has not finished, retries included.
        stored: number of messages that it got today; it grows while producers send.
        delayed: delayed messages and retries that are not due.
        transactions: open ones.
        timers: timer messages of RocketMQ 5.
        undelivered: of ledgermq's brokers, instead of the last three: names of what they hold.
        uncounted: kinds of messages that it may hold besides these.
    """

    unread: Mapping[str, int]
    stored: str
    delayed: int = 0
    transactions: int = 0
    timers: int = 0
    undelivered: str = ""
    uncounted: Sequence[Uncounted] = ()

    @property
    def is_empty(self) -> bool:
        """Whether nothing is left."""
        return not self.lines()

    def lines(self) -> list[str]:
        """What is left, a line for each kind."""
        groups = sorted((name, count) for name, count in self.unread.items() if count)
        found = [f"{count} messages are not read by {name}" for name, count in groups]
        for count, what in (
            (self.delayed, "delayed messages and retries are not due"),
            (self.transactions, "transactions are open"),
            (self.timers, "timer messages are not due"),
        ):
            found += [f"{count} {what}"] if count else []
        found += [f"cannot count {kind.subject}. {kind.next_step}" for kind in self.uncounted]
        return found + ([f"it still holds {self.undelivered}"] if self.undelivered else [])


def behind(ends: Mapping[int, tuple[int, int]], done: Mapping[int, int]) -> int:
    """Return how many messages of an internal topic are not processed.

    Args:
        ends: the first and the next offset of each queue.
        done: the offset up to which each queue is processed; none before the first message is.
    """
    return sum(max(end - max(done.get(q, 0), begin), 0) for q, (begin, end) in ends.items())


def homeless(mine: Mapping[str, TopicConfig], others: list[Mapping[str, TopicConfig]]) -> list[str]:
    """Return the topics whose producers would have no broker without this one.

    Args:
        mine: the topics of the broker to drain.
        others: those of all others.
    """
    elsewhere = {name for table in others for name, topic in table.items() if _is_open(topic)}
    return sorted(name for name, topic in mine.items() if _is_open(topic) and name not in elsewhere)


def _is_open(topic: TopicConfig) -> bool:
    return bool(topic.perm & PERM_WRITE)
