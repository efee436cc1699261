"""Decides which broker groups get the queues of a topic."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.names import PERM_WRITE

from .facts import Broker


class Move(NamedTuple):
    """The layout that a topic should get.

    Attributes:
        settings: those of the topic, for groups that do not have it yet.
        queues: the write queues of each ledgermq group that has or gets it; 0 at one that drains.
    """

    settings: TopicConfig
    queues: Mapping[str, int]

    @property
    def topic(self) -> str:
        """The topic's name."""
        return self.settings.topic_name

    def describe(self) -> str:
        """Return the queues as text."""
        return describe_queues(self.queues)


def describe_queues(queues: Mapping[str, int]) -> str:
    """Return write queues as in "RaftNode00 (8 queues), RaftNode01 (8 queues)"."""
    return ", ".join(
        f"{name} ({count} {'queue' if count == 1 else 'queues'})"
        for name, count in sorted(queues.items())
        if count
    )


def open_queues(topic: TopicConfig | None) -> int:
    """Return the number of queues that producers use at a broker."""
    return topic.write_queue_nums if topic and topic.perm & PERM_WRITE else 0


def spread(
    brokers: Sequence[Broker], topic: str, groups: Collection[str], queues: int | None
) -> Move:
    """Return the move after which exactly `groups` accept a topic's messages.

    Without `queues` each group keeps its number, and a new one gets the largest of them.

    Raises:
        AdminError: the topic cannot move there.
    """
    settings, now = _current(brokers, topic)
    if not settings.perm & PERM_WRITE:
        cluster = next(b.cluster for b in brokers if b.topics.get(topic) is settings)
        raise AdminError(
            f"the topic {topic} is read-only; nothing was changed",
            f"Open it first: mqadmin updateTopicPerm -c {cluster} -t {topic} -p 6",
        )
    if settings.has_priorities and queues not in (None, settings.write_queue_nums):
        raise AdminError(
            f"each queue of {topic} is a priority level; nothing was changed",
            "Omit -w. To change the levels: mqadmin updateTopic",
        )
    wanted = {name: queues or now.get(name) or settings.write_queue_nums for name in groups}
    return Move(settings, dict.fromkeys(now, 0) | wanted)


def retire(
    brokers: Sequence[Broker], leaving: Broker, heirs: Sequence[Broker], listed: Collection[str]
) -> list[Move]:
    """Return the moves after which no topic needs the group `leaving`.

    A topic that only this group has goes to one heir, so that it keeps its number of queues.

    Args:
        brokers: all of the cluster.
        leaving: one of them.
        heirs: the groups that may get further topics; at least one.
        listed: the topics whose order configuration names `leaving`.

    Raises:
        AdminError: a topic cannot move.
    """
    load = {heir.name: sum(map(open_queues, heir.topics.values())) for heir in heirs}
    moves = []
    for topic, here in leaving.topics.items():
        others = [b.topics[topic] for b in brokers if b is not leaving and topic in b.topics]
        is_elsewhere = any(other.write_queue_nums for other in others)
        if is_elsewhere and not open_queues(here) and topic not in listed:
            continue
        settings, now = _current(brokers, topic, leaving)
        queues = now | {leaving.name: 0}
        if not any(queues.values()):
            heir = min(load, key=lambda name: (name not in now, load[name], name))
            queues[heir] = settings.write_queue_nums or settings.read_queue_nums
            load[heir] += queues[heir]
        moves.append(Move(settings, queues))
    return moves


def _current(
    brokers: Sequence[Broker], topic: str, leaving: Broker | None = None
) -> tuple[TopicConfig, dict[str, int]]:
    """Return a topic's settings, and the queues that producers use at each ledgermq group.

    Retired groups other than `leaving` are left out: they may stop at any time, and consumer groups
    would wait at a cut that names them.
    """
    brokers = [b for b in brokers if b is leaving or not b.is_retired]
    if java := [b.name for b in brokers if not b.is_own and open_queues(b.topics.get(topic))]:
        raise AdminError(
            f"the Java broker {java[0]} accepts messages of {topic}; nothing was changed",
            f"Migrate the topic first: ledgermq move switch -t {topic}",
        )
    known = {b.name: b.topics[topic] for b in brokers if b.is_own and topic in b.topics}
    if not known:
        raise AdminError(
            f"no broker group has the topic {topic}, or the brokers manage it themselves",
            "List the topics: mqadmin topicList. Create one: mqadmin updateTopic",
        )
    settings = max(known.values(), key=lambda one: (open_queues(one), one.write_queue_nums))
    if settings.is_lite:
        raise AdminError(
            f"{topic} is a lite topic, whose unread names would hold its consumer groups at a cut;"
            " nothing was changed",
            "Create a new topic with the queues that you need, and delete this one",
        )
    if settings.layout and (down := _missing(settings.layout.queues, brokers)):
        raise AdminError(
            f"the broker group {down[0]} has queues of {topic}, but does not run",
            f"Start it. If its disks are lost: mqadmin retireGroup -b {down[0]} --lost",
        )
    return settings, {name: open_queues(one) for name, one in known.items()}


def _missing(queues: Mapping[str, int], brokers: Sequence[Broker]) -> list[str]:
    running = {broker.name for broker in brokers}
    return sorted(name for name, count in queues.items() if count and name not in running)


def check_disks(brokers: Sequence[Broker], move: Move) -> None:
    """Raise AdminError if a move adds a group whose disk is full, or leaves only such groups."""
    used = [broker for broker in brokers if move.queues.get(broker.name)]
    full = [broker for broker in used if broker.is_full]
    for broker in full:
        if len(full) == len(used) or not open_queues(broker.topics.get(move.topic)):
            raise AdminError(
                f"the disk of {broker.name} is full, so it would reject the messages of"
                f" {move.topic}",
                f"Free space at {broker.address}, and repeat the command",
            )


def staged(move: Move, broker: Broker) -> TopicConfig:
    """Return a topic's settings at a group before the move: consumers see the new queues already.

    Producers do not: they are kept away by 0 write queues or, where queues are priority levels, by
    the permission.
    """
    settings, count = move.settings, move.queues[broker.name]
    known = broker.topics.get(move.topic)
    if settings.has_priorities:
        return known or replace(settings, perm=settings.perm & ~PERM_WRITE)
    if known is None:
        return replace(settings, read_queue_nums=count, write_queue_nums=0)
    if count and settings.perm & ~known.perm & PERM_WRITE:
        known = replace(known, write_queue_nums=0, perm=known.perm | PERM_WRITE)
    return replace(known, read_queue_nums=max(known.read_queue_nums, count))
