"""Decides which topics and consumer groups a new broker needs, and which it has already.

A new topic is read-only at first, so that consumers find its queues before producers do. A
broadcasting consumer starts at the end of a new queue, and would lose earlier messages.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

import msgspec

from ledgermq.admin.cluster.facts import Broker
from ledgermq.base.errors import PeerError
from ledgermq.client.admin.failover import is_failover
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import RESERVE_TIME, TopicConfig
from ledgermq.remoting.names import PERM_WRITE

from .findings import missing_feature


@dataclass(slots=True)
class Plan:
    """What to do at one new broker.

    Attributes:
        groups: consumer groups to create.
        topics: topics to create read-only.
        to_open: topics that get their real permission when consumers know them.
        users: names of the users that were created.
        held: names of ordered topics that stay read-only.
        different: names of topics, groups and users that exist with other settings.
        rejected: names of the topics, groups and users that the broker rejected, with the reason.
    """

    groups: list[SubscriptionGroupConfig] = field(default_factory=list)
    topics: list[TopicConfig] = field(default_factory=list)
    to_open: list[TopicConfig] = field(default_factory=list)
    users: set[str] = field(default_factory=set)
    held: list[str] = field(default_factory=list)
    different: list[str] = field(default_factory=list)
    rejected: dict[str, str] = field(default_factory=dict)

    @contextmanager
    def recording_rejection(self, what: str) -> Iterator[None]:
        """Record a broker's rejection, so that other topics, groups and users are still copied."""
        try:
            yield
        except AdminError as e:
            if not isinstance(e.__cause__, PeerError) or is_failover(e):
                raise
            self.rejected[what] = str(e.__cause__)


def wanted_topics(brokers: Iterable[Broker]) -> tuple[dict[str, TopicConfig], dict[str, str]]:
    """Return the brokers' topics by name, and the missing feature of each unsupported topic.

    A topic on several brokers gets the largest of their queue counts. No topic gets its
    `reserve.time`: see `findings.retention_times`.
    """
    found: dict[str, TopicConfig] = {}
    left_out: dict[str, str] = {}
    for broker in brokers:
        for name, topic in broker.topics.items():
            if feature := missing_feature(broker, topic):
                left_out[name] = feature
            elif (known := found.get(name)) is None or topic.write_queue_nums > (
                known.write_queue_nums
            ):
                found[name] = without_reserve_time(topic)
    return {name: topic for name, topic in found.items() if name not in left_out}, left_out


def without_reserve_time(topic: TopicConfig) -> TopicConfig:
    """Return a copy of the topic without a retention time of its own."""
    kept = {name: value for name, value in topic.attributes.items() if name != RESERVE_TIME}
    return msgspec.structs.replace(topic, attributes=kept)


def read_only(topic: TopicConfig) -> TopicConfig:
    """Return a read-only copy of the topic."""
    return msgspec.structs.replace(topic, perm=topic.perm & ~PERM_WRITE)


def plan(
    topics: Mapping[str, TopicConfig],
    groups: Mapping[str, SubscriptionGroupConfig],
    to: Broker,
    ordered: Container[str] = (),
) -> Plan:
    """Compare what a broker should have with what it has; a repeated copy finds less to do.

    Args:
        topics: the topics that the broker should have, by name.
        groups: the consumer groups that it should have, by name.
        to: the broker.
        ordered: topics that producers may use only when the old queues are empty.
    """
    found = Plan()
    for name, group in groups.items():
        there = to.groups.get(name)
        # A consumer that connected before the copy has created the group with default settings.
        if there is None or _same(there, SubscriptionGroupConfig(group_name=name)):
            found.groups += [] if there and _same(there, group) else [group]
        elif not _same(there, group):
            found.different.append(f"group {name}")
    for name, topic in topics.items():
        existing = to.topics.get(name)
        if existing is None:
            found.topics.append(read_only(topic))
        elif _shape(existing) != _shape(topic):
            found.different.append(f"topic {name}")
            continue
        # Never reduce a permission: `switch` leaves a topic read-only at the old brokers.
        if existing is None or topic.perm & ~existing.perm:
            if name in ordered:
                found.held.append(name)
            else:
                found.to_open.append(topic)
    return found


def _same(one: SubscriptionGroupConfig, other: SubscriptionGroupConfig) -> bool:
    return _settings(one) == _settings(other)


def _settings(group: SubscriptionGroupConfig) -> SubscriptionGroupConfig:
    """The settings without an empty retry policy, which Java writes and ledgermq does not."""
    policy = group.group_retry_policy
    is_empty = policy and not (policy.exponential_retry_policy or policy.customized_retry_policy)
    return msgspec.structs.replace(group, group_retry_policy=None) if is_empty else group


def _shape(topic: TopicConfig) -> tuple[int, int, bool]:
    return topic.read_queue_nums, topic.write_queue_nums, topic.has_priorities
