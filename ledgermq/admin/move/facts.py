"""What the servers of a cluster have answered: all that the decisions about a move know."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig, TopicConfigSerializeWrapper

PERM_WRITE = 2
# In the version that a broker of ledgermq tells.
_OWN_VERSION = "ledgermq"


class TopicTable(TopicConfigSerializeWrapper):
    """Reply of 21, with the static topics of RocketMQ 5, which ledgermq does not have."""

    topic_queue_mapping_detail_map: dict[str, object] | None = None


@dataclass(frozen=True, slots=True)
class Members:
    """The connected consumers of a group.

    Attributes:
        count: how many there are.
        broadcasting: whether each gets all messages.
        orderly: whether they process each queue in order.
        topics: what they subscribe.
    """

    count: int
    broadcasting: bool = False
    orderly: bool = False
    topics: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Broker:
    """A broker that leads, or a master.

    Attributes:
        name: its brokerName.
        cluster: its cluster.
        address: host:port.
        config: its configuration (26).
        figures: its runtime information (28).
        topics: those that programs use (21).
        static_topics: names of those whose queues are numbered across brokers.
        groups: the consumer groups of programs (201).
        unread: number of messages that a group has not finished (317).
        has_accounts: whether it has users of ACL 2.0 (3005).
    """

    name: str
    cluster: str
    address: str
    config: Mapping[str, str] = field(default_factory=dict)
    figures: Mapping[str, str] = field(default_factory=dict)
    topics: Mapping[str, TopicConfig] = field(default_factory=dict)
    static_topics: frozenset[str] = frozenset()
    groups: Mapping[str, SubscriptionGroupConfig] = field(default_factory=dict)
    unread: Mapping[str, int] = field(default_factory=dict)
    has_accounts: bool = False

    @property
    def is_own(self) -> bool:
        """Whether it is a broker of ledgermq."""
        return self.figures.get("brokerVersionDesc", "").startswith(_OWN_VERSION)

    def is_on(self, *keys: str) -> bool:
        """Whether one of these keys of the configuration is true."""
        return any(self.config.get(key, "").strip().lower() == "true" for key in keys)


@dataclass(frozen=True, slots=True)
class Cluster:
    """Everything that one list of name servers knows.

    Attributes:
        name_servers: the configuration of each (319), by address.
        brokers: those of one side that lead, Java's or ledgermq's.
        members: of each group that has any (203, 307).
        order_values: the queues of ordered topics (219).
    """

    name_servers: Mapping[str, Mapping[str, str]]
    brokers: tuple[Broker, ...]
    members: Mapping[str, Members] = field(default_factory=dict)
    order_values: Mapping[str, str] = field(default_factory=dict)

    def ordered_topics(self) -> set[str]:
        """Topics whose messages with the same key should stay in order, as far as servers know."""
        names = {n for b in self.brokers for n, topic in b.topics.items() if _is_ordered(topic)}
        names |= self.order_values.keys()
        return names.union(*(m.topics for m in self.members.values() if m.orderly))


def _is_ordered(topic: TopicConfig) -> bool:
    return topic.order or topic.attributes.get("message.type") == "FIFO"
